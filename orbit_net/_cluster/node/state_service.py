"""``orbit.node.StateService``: lists, shows and repairs the stored state of durable actors."""

from __future__ import annotations

import logging
from contextlib import contextmanager
from typing import TYPE_CHECKING, Final

from grpclib.const import Status
from grpclib.exceptions import GRPCError

from orbit_net._base.strict_json import read_json
from orbit_net._cluster.model.message import REPAIR
from orbit_net._cluster.state.ids import actor_of
from orbit_net._cluster.state.listing import MAX_PAGE, list_actors
from orbit_net._cluster.state.store import MAX_ID
from orbit_net.errors import ConfigurationError, InvocationFailed, OrbitError, StorageError
from orbit_net.proto.orbit.node import (
    GetStateRequest,
    GetStateResponse,
    ListActorsRequest,
    ListActorsResponse,
    ListedActor,
    RepairStateRequest,
    RepairStateResponse,
)
from orbit_net.proto.orbit.node.services import StateServiceBase
from orbit_net.server import current_call

if TYPE_CHECKING:
    from collections.abc import Iterator

    from orbit_net._cluster.actors.durable.repair import Outcome, Repair
    from orbit_net._cluster.node.operator_service import OperatorService
    from orbit_net._cluster.node.parts import NodeParts
    from orbit_net._cluster.state.store import StateStore
    from orbit_net.model import AddressableReference

_log: Final = logging.getLogger("orbit_net.node")


class StateService(StateServiceBase):
    """Reads go to the store, and need no class. Repairs go to the actor's mailbox, if a node hosts its type.

    The package of durable actors is imported on first use, since plain actors need none.
    """

    def __init__(self, parts: NodeParts, operators: OperatorService) -> None:
        self._parts = parts
        self._operators = operators

    def _store(self) -> StateStore:
        """Check that the caller is an operator, and return the store."""
        self._operators.check(changes=True)
        if self._parts.actors.store is None:
            raise GRPCError(Status.FAILED_PRECONDITION, f"{self._parts.node_id} has no state store")
        return self._parts.actors.store

    async def _is_unused(self) -> bool:
        """Return whether this node needs no store and none exists, in which case a read would create it."""
        store, needs_store = self._parts.store, self._parts.actors._durable().host.durable_types  # noqa: SLF001 - not public
        return not needs_store and store.database is not None and await store.existing() is None

    async def list_actors(self, request: ListActorsRequest) -> ListActorsResponse:
        """Return a page of actors."""
        store, limit = self._store(), min(request.page_size or MAX_PAGE, MAX_PAGE)
        if request.prefix and not request.type:
            raise GRPCError(Status.INVALID_ARGUMENT, "a key prefix needs an actor type")
        with _reading():
            if await self._is_unused():
                return ListActorsResponse()
            found, after = await list_actors(store, request.type, request.prefix, request.page_token, limit)
        actors = [ListedActor(id=one.actor, version=one.version, size=one.size, due=one.due) for one in found]
        return ListActorsResponse(actors=actors, next_page_token=after)

    async def get_state(self, request: GetStateRequest) -> GetStateResponse:
        """Return an actor's record, which may be a tombstone."""
        store = self._store()
        _reference(request.id)
        from orbit_net._cluster.actors.durable.inspection import describe  # noqa: PLC0415 - see the class

        with _reading():
            record = None if await self._is_unused() else await store.load(request.id)
            if record is None:
                raise GRPCError(Status.NOT_FOUND, f"{request.id} has no stored state or reminders")
            return GetStateResponse(version=record.version, json=await describe(store, record))

    async def repair_state(self, request: RepairStateRequest) -> RepairStateResponse:
        """Change an actor's record, and log who did."""
        store, reference = self._store(), _reference(request.id)
        from orbit_net._cluster.actors.durable.repair import Repair, apply  # noqa: PLC0415 - see the class

        if request.put is not None:
            repair = Repair("put", request.put.json, request.put.schema, request.if_version)
        elif request.cancel_reminder is not None:
            repair = Repair("cancel", request.cancel_reminder, 0, request.if_version)
        elif request.delete:
            repair = Repair("delete", "", 0, request.if_version)
        else:
            raise GRPCError(Status.INVALID_ARGUMENT, "the request has no change")
        if self._has_mailbox(reference.addressable_type):
            outcome = await self._send(reference, repair)
        else:
            with _reading():
                if await self._is_unused():
                    text = f"{request.id} was not changed: no node hosts its type, and it has no stored state"
                    raise GRPCError(Status.NOT_FOUND, text)
            # Should a node activate the actor meanwhile, the record's version keeps either from overwriting the other.
            outcome = await apply(store, request.id, repair, None, None)
        if outcome.status != Status.OK.name:
            raise GRPCError(Status[outcome.status], outcome.reason)
        what = f"cancel the reminder {repair.argument!r}" if repair.action == "cancel" else f"{repair.action} the state"
        line = "an operator at %s has repaired %s (%s); its record now has version %d"
        _log.warning(line, current_call().peer, request.id, what, outcome.version, extra={"actor": str(reference)})
        return RepairStateResponse(version=outcome.version, discarded=list(outcome.discarded))

    def _has_mailbox(self, actor_type: str) -> bool:
        """Return whether a node may activate the actors of a type with their records."""
        actors, directory = self._parts.actors, self._parts.directory
        if directory.trouble:
            raise GRPCError(Status.UNAVAILABLE, f"nothing was changed: {directory.trouble}")
        if actor_type in actors.actors.addressable_types:  # a plain class may have taken over the name
            return actor_type in actors._durable().classes  # noqa: SLF001 - not public
        return any(actor_type in node.capabilities.addressable_types for node in directory.nodes)

    async def _send(self, reference: AddressableReference, repair: Repair) -> Outcome:
        """Have the actor's node apply a repair. One that may have arrived is not sent again."""
        from orbit_net._cluster.actors.durable.repair import Outcome  # noqa: PLC0415 - see the class
        from orbit_net._cluster.actors.durable.repair_turns import invocation_of  # noqa: PLC0415 - see the class

        try:
            return Outcome(*read_json(await self._parts.actors.invoke(invocation_of(reference, repair))))
        except InvocationFailed as error:
            reason = error.reason
            if f"no method {REPAIR!r}" in reason:
                reason = "its node runs orbit_net 0.2.0 or earlier, or has a plain class for it; upgrade that node"
            raise GRPCError(Status.FAILED_PRECONDITION, f"{reference} was not changed: {reason}") from error
        except ConfigurationError as error:  # too large for a message
            raise GRPCError(Status.INVALID_ARGUMENT, f"{reference} was not changed: {error}") from error
        except OrbitError as error:
            text = f"{reference} may or may not have been changed; check with 'state show': {error}"
            raise GRPCError(Status.UNAVAILABLE, text) from error


def _reference(actor: str) -> AddressableReference:
    if len(actor) > MAX_ID:
        raise GRPCError(Status.INVALID_ARGUMENT, f"the actor's ID takes {len(actor)} bytes; the limit is {MAX_ID}")
    reference = actor_of(actor)
    if reference is None:
        raise GRPCError(Status.INVALID_ARGUMENT, f"{actor!r} is not the ID of an actor")
    return reference


@contextmanager
def _reading() -> Iterator[None]:
    try:
        yield
    except StorageError as error:
        raise GRPCError(Status.UNAVAILABLE, f"failed to read the state store: {error}") from error
