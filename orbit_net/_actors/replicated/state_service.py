"""``orbit.node.StateService`` on a member of a Raft group, which also serves watches."""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

import anyio
from grpclib.const import Status
from grpclib.exceptions import GRPCError

from orbit_net._actors.replicated.store import ACCEPT_OPTION
from orbit_net._actors.state.ids import id_of
from orbit_net._actors.state_service import StateAccess, StateService, reading
from orbit_net.server import current_call

if TYPE_CHECKING:
    from collections.abc import Mapping, Sequence

    from orbit_net._actors.classes.records.queries import Query
    from orbit_net._actors.classes.repair import Outcome, Repair
    from orbit_net._actors.classes.schema.guard import SchemaGuard
    from orbit_net._actors.client.pages import Page, Pages
    from orbit_net._actors.replicated.engine import GroupActors
    from orbit_net._actors.replicated.states import GroupStates
    from orbit_net._actors.state.listing import Listed
    from orbit_net._actors.state.loads import Batch, Loaded
    from orbit_net._actors.state.store import Record, StateStore
    from orbit_net.model import AddressableReference

_IDLE: Final = 4.0
"""Seconds after which an idle watch gets an empty page, or ends if its node has no leader."""


class GroupStateKeeper:
    """The ``StateKeeper`` of a member. ``actors`` is None if it has only participants.

    It imports the package of actor classes on first use.
    """

    accept_option = ACCEPT_OPTION

    def __init__(self, states: GroupStates, actors: GroupActors | None) -> None:
        self.node_id = states.view.node.node_id
        self._states = states
        self._actors = actors

    def store(self) -> StateStore:
        """Return the actors' rows."""
        return self._states.store

    def states(self) -> GroupStates:
        """Return what runs queries."""
        return self._states

    async def is_unused(self) -> bool:
        """Return False, since the table always exists."""
        return False

    def classes(self) -> Mapping[str, type]:
        """Return this node's classes."""
        classes = {} if self._actors is None else self._actors.classes
        return {name: each.definition.actor_class for name, each in classes.items()}

    def schemas(self) -> SchemaGuard:
        """Return their schemas."""
        if self._actors is None:
            raise GRPCError(Status.FAILED_PRECONDITION, f"{self.node_id} has no actor classes")
        return self._actors.schemas

    def is_hosted(self, actor_type: str) -> bool:
        """Return whether any voter has a class."""
        return self._actors is not None and bool(self._actors.voters.of_type(actor_type))

    async def other_writers(self, actor_type: str, schema: str) -> list[str]:
        """Return a message for each voter that has last started with another schema."""
        codes = {} if self._actors is None else self._actors.voters.of_type(actor_type)
        return [f"{voter} runs another version of the class" for voter, code in codes.items() if code.schema != schema]

    async def repair(self, reference: AddressableReference, repair: Repair) -> Outcome:
        """Apply a repair."""
        from orbit_net._actors.classes.repair import Outcome, apply  # noqa: PLC0415 - see the class

        name = reference.addressable_type
        if (participants := self._states.participants(name)) is not None:
            with reading():
                return Outcome(Status.OK.name, version=await participants.repair(reference, repair))
        definition = None
        # A class that is not admitted may not fit the stored states, and must not judge a repair.
        if self._actors is not None and self._actors.is_admitted and name in self._actors.classes:
            definition = self._actors.classes[name].definition
        return await apply(self._states.store, id_of(reference), repair, definition, None)

    async def load(self, batch: Batch) -> Loaded:
        """Store a batch of actors."""
        if self._actors is None:
            raise GRPCError(Status.UNIMPLEMENTED, f"{self.node_id} has no actor classes")
        return await self._actors.loader.load(batch)


class GroupStateService(StateService):
    """Lists and watches a group's actors, and those that take part in transactions."""

    def __init__(self, states: GroupStates, actors: GroupActors | None, access: StateAccess) -> None:
        super().__init__(GroupStateKeeper(states, actors), access)
        self._states = states

    async def _list(self, actor_type: str, prefix: str, after: str, limit: int) -> tuple[Sequence[Listed], str]:
        return await self._states.page(actor_type, prefix, after, limit)

    async def _load(self, reference: AddressableReference) -> Record | None:
        participants = self._states.participants(reference.addressable_type)
        if participants is None:
            return await super()._load(reference)
        return await participants.load(reference)

    async def _is_known(self, actor_type: str) -> bool:
        return self._states.participants(actor_type) is not None or await super()._is_known(actor_type)

    async def _watch(self, query: Query) -> Pages:
        return _Followed(await self._states.watch(query), self._states)


class _Followed:
    """The pages of the current call's watch, which ends when its node drains or is cut off."""

    def __init__(self, pages: Pages, states: GroupStates) -> None:
        self._pages = pages
        self._states = states
        self._waiting: anyio.CancelScope | None = None
        self._is_draining = False
        current_call().on_drain(self._drain)

    def _drain(self) -> None:
        self._is_draining = True
        if self._waiting is not None:
            self._waiting.cancel()

    async def next_page(self) -> Page:
        if not self._is_draining:
            with anyio.move_on_after(_IDLE) as self._waiting:
                return await self._pages.next_page()
        if self._is_draining:
            raise GRPCError(Status.UNAVAILABLE, "the node is shutting down")
        if self._states.view.node.get_leader() is None:
            raise GRPCError(Status.UNAVAILABLE, "the node has no Raft leader")
        return [], False
