"""The actors of one ``EmbeddedNode``: assembles their parts, admits their classes, and removes old rows."""

from __future__ import annotations

import logging
import time
from contextlib import suppress
from functools import cached_property
from math import inf
from typing import TYPE_CHECKING, Any, Final, NamedTuple

import anyio

from orbit_net._actors.actor_type import is_typed, name_of
from orbit_net._actors.classes.definition import ActorDefinition
from orbit_net._actors.classes.encoding.unknown_fields import DroppedFields
from orbit_net._actors.classes.schema.guard import Incompatible, SchemaGuard, record_of
from orbit_net._actors.classes.schema.renamed_types import check_new_type
from orbit_net._actors.client.proxy import ActorProxy
from orbit_net._actors.client.reference import ActorRef
from orbit_net._actors.replicated.calls import Calls
from orbit_net._actors.replicated.documents import Documents
from orbit_net._actors.replicated.executor import CallExecutor
from orbit_net._actors.replicated.firing import Firing
from orbit_net._actors.replicated.holds import Holds
from orbit_net._actors.replicated.protocol import LaneRow
from orbit_net._actors.replicated.reference import GroupRef, OwnSender
from orbit_net._actors.replicated.reminders import Reminders
from orbit_net._actors.replicated.rows import LANE
from orbit_net._actors.replicated.store import ACCEPT_OPTION, ReplicaStore
from orbit_net._actors.replicated.voters import VoterCode
from orbit_net._base.aio.slices import for_each
from orbit_net._base.log.rate_limit import LogRateLimiter
from orbit_net._base.sorted_keys import end_of
from orbit_net._base.strict_json import read_own_json
from orbit_net._transports.common.idempotency import DEFAULT_TTL
from orbit_net._transports.common.model.reference import reference_for
from orbit_net._transports.group.swap import version_of
from orbit_net._transports.streams.chain import detach_decimal_context
from orbit_net._transports.transactions.replicated.rows import state_row
from orbit_net.errors import ConfigurationError, RaftError, StorageError

if TYPE_CHECKING:
    from collections.abc import Callable, Mapping
    from contextvars import Context
    from uuid import UUID

    from orbit_net._actors.classes.actor_class import ActorClass
    from orbit_net._actors.classes.loader import Loader
    from orbit_net._actors.replicated.states import GroupStates
    from orbit_net._actors.replicated.worker import Worker
    from orbit_net._base.aio.tasks import TaskOwner
    from orbit_net._base.validation import Timeout
    from orbit_net.model import Key

_log: Final = logging.getLogger("orbit_net.messaging")

_MEANWHILE: Final = ". That command needs a majority: meanwhile run the previous release on this node, or actors=[]"
_PAUSE: Final = 0.1
"""Seconds between two attempts to admit the classes."""
_SWEEP_INTERVAL: Final = 3_600.0
_SWEEP_ROWS: Final = 100
"""Idle lanes that one entry removes. If one of them is in use again, all wait for the next sweep."""


class Timing(NamedTuple):
    """The times of an engine, in seconds.

    Attributes:
        reminder_timeout: After which a reminder's method is cancelled.
        clock: Returns the time since the epoch.
        interval: Between two looks of an idle node at its clock, and at the schemas of the types that were written.
    """

    reminder_timeout: float = 60.0
    clock: Callable[[], float] = lambda: time.time()
    interval: float = 1.0


def _definition_of(actor_class: Any) -> ActorDefinition:
    if not (isinstance(actor_class, type) and is_typed(actor_class)):
        raise ConfigurationError(f"actor() needs a subclass of Actor, not {actor_class!r:.100}: for a name, use ref()")
    return ActorDefinition.of(actor_class)


class GroupActors:
    """The ``classes`` of the member that has ``states``. Its evaluations run on ``worker``, and all in ``tasks``.

    Attributes:
        is_admitted: Whether the group has recorded the schemas of the classes.
        obstacle: Why that has failed, although there is a leader.
    """

    def __init__(
        self,
        classes: Mapping[str, ActorClass],
        states: GroupStates,
        worker: Worker,
        tasks: TaskOwner,
        check_open: Callable[[], object],
        timing: Timing,
    ) -> None:
        node = states.view.node
        group = states.group
        self.classes = classes
        kinds = [each.definition.actor_class for each in classes.values()]
        self._definitions = {kind: ActorDefinition.of(kind) for kind in kinds}
        self.clock = timing.clock
        self.documents = Documents()
        self.holds = Holds()
        self.store = states.store
        self.schemas = SchemaGuard(ACCEPT_OPTION)
        for name, each in classes.items():
            self.schemas.add(name, each.definition)
        self._node = node
        self._group = group
        self._view = states.view
        self._indexes = states.indexes
        self._tasks = tasks
        self._timing = timing
        self.voters = VoterCode(node, classes, tasks)
        self.calls = Calls(states.view, group, classes, self.voters, self.holds)
        self._executor = CallExecutor(self, worker, group.key_time, node.config.election_timeout[0])
        node.requests.add(self._executor.routes())
        self._sender = OwnSender(self.calls, check_open, self)
        self._dropped = DroppedFields()
        self.is_admitted = False
        self.obstacle: str | None = None

    # --- for the program and its actors ----------------------------------------------------------

    def ref(self, actor_type: type | str, key: Key | str | int | UUID | None, timeout: Timeout) -> ActorRef:
        """Return a handle that invokes methods by name."""
        name = actor_type if isinstance(actor_type, str) else name_of(actor_type)
        return ActorRef(self._sender, reference_for(name, key), timeout=timeout)

    def proxy(
        self, actor_class: type, key: Key | str | int | UUID | None, timeout: Timeout, idempotency_key: str | None
    ) -> Any:
        """Return a typed proxy."""
        try:
            definition = self._definitions[actor_class]
        except (KeyError, TypeError):  # only another voter may have the class, or it is none
            definition = _definition_of(actor_class)
        ref = GroupRef(self._sender, definition, reference_for(definition.name, key), self._dropped, timeout)
        if idempotency_key is not None:
            ref.use_key(idempotency_key)
        return ActorProxy(actor_class, ref)

    @cached_property
    def loader(self) -> Loader:
        """The part that stores the batches of a load."""
        from orbit_net._actors.replicated.loader import GroupLoader  # noqa: PLC0415 - only if used

        return GroupLoader(self, self._view)

    def new_context(self) -> Context:
        """Return the context variables for one turn."""
        context = self._context.copy()
        context.run(detach_decimal_context)
        return context

    @cached_property
    def _context(self) -> Context:
        context = self._tasks.context.copy()
        context.run(detach_decimal_context)  # so that no turn has to create one from the defaults
        return context

    # --- in the background -----------------------------------------------------------------------

    async def admit(self) -> None:
        """Wait until the group has recorded the classes, and start running them. Raises :class:`ConfigurationError`."""
        await self._record_classes()
        self._executor.start()
        self.is_admitted = True
        self._tasks.start_soon(self._lead)
        self._tasks.start_soon(self._keep_house)
        for index in self._indexes:
            self._tasks.start_soon(index.run)

    async def _keep_house(self) -> None:
        sweep_at = anyio.current_time()
        while True:
            await anyio.sleep(self._timing.interval)
            await self.schemas.refresh(self.store, only_written=True)
            if self._node.is_leader() and anyio.current_time() >= sweep_at:
                sweep_at = anyio.current_time() + _SWEEP_INTERVAL
                await self._sweep_lanes()

    async def _lead(self) -> None:
        """Fire the reminders in each of this node's terms."""
        with suppress(RaftError):  # the node has stopped
            while True:
                await self._node.wait_until(self._node.is_leader, inf)
                await self._lead_term(self._node.get_current_term())

    async def _lead_term(self, term: int) -> None:
        node = self._node
        timing = self._timing

        def is_leader() -> bool:
            return node.is_leader() and node.get_current_term() == term

        firing = Firing(self, self._group, self.store, self.voters, is_leader, timing.reminder_timeout)
        async with anyio.create_task_group() as tasks:
            tasks.start_soon(Reminders(self._view, self.store, firing, self._tasks, self.clock, timing.interval).run)
            with suppress(RaftError):
                await node.wait_until(lambda: not is_leader(), inf)
            tasks.cancel_scope.cancel()
        self.holds.clear()

    async def _record_classes(self) -> None:
        warnings = LogRateLimiter.for_connections()
        while True:
            try:
                await self._check_and_record()
            except Incompatible as error:
                raise Incompatible(f"{error}{_MEANWHILE}") from None
            except StorageError as error:
                reason = f"it cannot record its actor classes: {error}"
                self.obstacle = reason if self._group.is_usable else None  # Raft reports a missing leader
                if self.obstacle and warnings.count(anyio.current_time()):
                    _log.warning("%s is not ready: %s", self._node.node_id, reason)
                await anyio.sleep(_PAUSE)
            else:
                self.obstacle = None
                return

    async def _check_and_record(self) -> None:
        # One round for all reads: on a busy follower, each round waits for the entries that it has yet to apply.
        await self.store.catch_up()
        store = ReplicaStore(self._group, self._view)
        schemas = self.schemas
        await schemas.check(store)
        for name in sorted(schemas.pending):
            if await store.load(record_of(name)) is None:
                await self._check_not_participant(name)
                await check_new_type(
                    store, name, schemas.schemas[name], self._has_class, ACCEPT_OPTION, self._was_deployed_last
                )
        for name in sorted(schemas.pending):
            await schemas.admit(store, name)
        await self.voters.publish(store, schemas.digests)

    def _was_deployed_last(self, name: str) -> bool:
        return bool(self.voters.of_type(name))

    def _has_class(self, name: str) -> bool:
        return name in self.classes

    async def _check_not_participant(self, name: str) -> None:
        prefix = state_row(name, "")
        if await self._view.between(prefix, end_of(prefix), 1):
            raise ConfigurationError(
                f"the actor class {name} would start empty, although the Raft group has states of a participant of "
                "that name: rename the class, and copy the states with a program"
            )

    async def _sweep_lanes(self) -> None:
        """Remove the rows of the lanes that have been idle for a day, as those of a client that has ended."""
        table = self._group.table
        before = self._group.key_time() - DEFAULT_TTL
        old: list[tuple[str, int]] = []

        def note(row: str) -> None:
            text = table.get(row)  # entries are applied between the slices
            if text is not None and LaneRow(*read_own_json(text)).key_time < before:
                old.append((row, version_of(text)))

        await for_each(await self._view.keys(LANE), note)
        for start in range(0, len(old), _SWEEP_ROWS):
            versions = dict(old[start : start + _SWEEP_ROWS])
            with suppress(StorageError):  # one is in use again, and the next sweep gets the others
                await self.store.swap(versions, dict.fromkeys(versions))
