"""An ``OrbitNode``'s part of the state service. Repairs go to the actor's mailbox, if a node hosts its type."""

from __future__ import annotations

from typing import TYPE_CHECKING

from grpclib.const import Status
from grpclib.exceptions import GRPCError

from orbit_net._actors.state.ids import id_of
from orbit_net._actors.state_service import reading
from orbit_net._base.strict_json import read_json
from orbit_net._orbit_node.node.schemas import other_writers
from orbit_net._transports.common.model.message import REPAIR
from orbit_net.errors import ConfigurationError, InvocationFailed, OrbitError

if TYPE_CHECKING:
    from collections.abc import Mapping

    from orbit_net._actors.classes.repair import Outcome, Repair
    from orbit_net._actors.classes.schema.guard import SchemaGuard
    from orbit_net._actors.client.pages import StateSource
    from orbit_net._actors.state.loads import Batch, Loaded
    from orbit_net._actors.state.store import StateStore
    from orbit_net._orbit_node.node.parts import NodeParts
    from orbit_net.model import AddressableReference


class NodeStateKeeper:
    """The ``StateKeeper`` of a node. It imports the package of durable actors on first use."""

    accept_option = "--config FILE"

    def __init__(self, parts: NodeParts) -> None:
        self.node_id = parts.node_id
        self._parts = parts

    def store(self) -> StateStore:
        """Return the store."""
        if self._parts.actors.store is None:
            raise GRPCError(Status.FAILED_PRECONDITION, f"{self.node_id} has no state store")
        return self._parts.actors.store

    def states(self) -> StateSource:
        """Return what runs queries on the store."""
        return self._parts.actor_parts.states()

    async def is_unused(self) -> bool:
        """Return whether this node needs no store and none exists, in which case a read would create it."""
        store, needs_store = self._parts.store, self._parts.actor_parts.durable().durable_types
        return not needs_store and store.database is not None and await store.existing() is None

    def classes(self) -> Mapping[str, type]:
        """Return this node's classes."""
        return self._parts.actor_parts.durable().classes

    def schemas(self) -> SchemaGuard:
        """Return their schemas."""
        return self._parts.actor_parts.durable().schemas

    def is_hosted(self, actor_type: str) -> bool:
        """Return whether any node hosts a type."""
        return any(actor_type in node.capabilities.addressable_types for node in self._parts.directory.nodes)

    async def other_writers(self, actor_type: str, schema: str) -> list[str]:
        """Return a message for each peer that may save the type in another schema."""
        if self._parts.directory.trouble:
            raise GRPCError(Status.UNAVAILABLE, f"cannot migrate {actor_type}: {self._parts.directory.trouble}")
        return await other_writers(self._parts, actor_type, schema)

    async def repair(self, reference: AddressableReference, repair: Repair) -> Outcome:
        """Apply a repair."""
        from orbit_net._actors.classes.repair import apply  # noqa: PLC0415 - see the class

        if repair.action == "migrate" or self._has_mailbox(reference.addressable_type):
            return await self._send(reference, repair)
        with reading():
            if await self.is_unused():
                text = f"{id_of(reference)} was not changed: no node hosts its type, and it has no stored state"
                raise GRPCError(Status.NOT_FOUND, text)
        # Should a node activate the actor meanwhile, the record's version keeps either from overwriting the other.
        return await apply(self.store(), id_of(reference), repair, None, None)

    async def load(self, batch: Batch) -> Loaded:
        """Store a batch of actors."""
        from orbit_net._orbit_node.durable.loader import StoreLoader  # noqa: PLC0415 - see the class

        return await StoreLoader(self._parts.actor_parts.durable()).load(batch)

    def _has_mailbox(self, actor_type: str) -> bool:
        """Return whether a node may activate the actors of a type with their records."""
        actors, directory = self._parts.actors, self._parts.directory
        if directory.trouble:
            raise GRPCError(Status.UNAVAILABLE, f"nothing was changed: {directory.trouble}")
        if actor_type in actors.actors.addressable_types:  # a plain class may have taken over the name
            return actor_type in self.classes()
        return self.is_hosted(actor_type)

    async def _send(self, reference: AddressableReference, repair: Repair) -> Outcome:
        """Have the actor's node apply a repair. One that may have arrived is not sent again."""
        from orbit_net._actors.classes.repair import Outcome  # noqa: PLC0415 - see the class
        from orbit_net._orbit_node.durable.turns.repair_turns import invocation_of  # noqa: PLC0415 - see the class

        try:
            return Outcome(*read_json(await self._parts.actors.invoke(invocation_of(reference, repair))))
        except InvocationFailed as error:
            reason = error.reason
            if f"no method {REPAIR!r}" in reason:
                reason = "its node has a plain class for it; deploy the durable class there"
            raise GRPCError(Status.FAILED_PRECONDITION, f"{reference} was not changed: {reason}") from error
        except ConfigurationError as error:  # too large for a message
            raise GRPCError(Status.INVALID_ARGUMENT, f"{reference} was not changed: {error}") from error
        except OrbitError as error:
            text = f"{reference} may or may not have been changed; check with 'state show': {error}"
            raise GRPCError(Status.UNAVAILABLE, text) from error
