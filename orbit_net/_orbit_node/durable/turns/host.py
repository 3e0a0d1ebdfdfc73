"""The services that a node provides to its ``Actor`` activations and proxies."""

from __future__ import annotations

import logging
from contextlib import suppress
from functools import partial
from secrets import token_urlsafe
from typing import TYPE_CHECKING, Any, Final, NamedTuple, TypeVar

import anyio

from orbit_net._actors.classes.schema.guard import Incompatible, SchemaGuard, cause_of
from orbit_net._actors.classes.schema.pending import PendingChecks
from orbit_net._actors.classes.schema.renamed_types import check_new_type
from orbit_net._actors.client.typed_caller import TypedCaller
from orbit_net._actors.state.ids import reference_of
from orbit_net._base.log.rate_limit import OUTAGE, LogRateLimiter
from orbit_net._base.strict_json import write_json
from orbit_net._orbit_node.durable.turns.transaction import NOT_COMMITTED
from orbit_net._transports.common.model.message import RELEASE, DurableInvocation
from orbit_net._transports.streams.chain import free
from orbit_net._transports.streams.failure import refusal
from orbit_net.errors import ConfigurationError, OrbitError
from orbit_net.model import Failure, InvocationFailure

if TYPE_CHECKING:
    from collections.abc import Callable, Coroutine, Iterable
    from random import Random

    from orbit_net._actors.client.reference import Sender
    from orbit_net._actors.state.store import StateStore
    from orbit_net._base.aio.tasks import TaskOwner
    from orbit_net._orbit_node.durable.turns.transaction import Transaction
    from orbit_net._rpc.transport.timers import Timers
    from orbit_net._transports.streams.reply_to import ReplyTo
    from orbit_net._transports.streams.settings import LinkSettings
    from orbit_net.model import AddressableReference, Invocation, NodeInfo

_log: Final = logging.getLogger("orbit_net.messaging")

_RELEASE_TIMEOUT: Final = 2.0
_START_TIMEOUT: Final = 3.0
"""Seconds for which a node that starts waits for its store."""


Other = TypeVar("Other")


class _Callback(NamedTuple):
    expire: Callable[[], None]


class NodeAccess(NamedTuple):
    """The parts of a node that its ``Actor`` classes use. They are functions where the node's value can change.

    Attributes:
        sender: Sends invocations.
        new_proxy: ``ActorNode.actor``.
        settings: Returns the timeouts and the backoff of invocations.
        store: Returns the state store, if the node has one.
        is_active: Returns whether the node is neither draining nor stopped.
        hosts: Returns whether an actor is active on this node.
        nodes: Returns the nodes that the directory lists.
        is_placed: Returns whether an actor's owner is known without a request to the directory.
    """

    sender: Sender
    new_proxy: Callable[..., Any]
    settings: Callable[[], LinkSettings]
    store: Callable[[], StateStore | None]
    is_active: Callable[[], bool]
    hosts: Callable[[AddressableReference], bool]
    nodes: Callable[[], Iterable[NodeInfo]]
    is_placed: Callable[[AddressableReference], bool]


class Host(TypedCaller):
    """The store and the timers of one node. ``redeliver`` routes an invocation again."""

    def __init__(
        self,
        node: NodeAccess,
        tasks: TaskOwner,
        timers: Timers,
        random: Random,
        redeliver: Callable[[Invocation, ReplyTo], None],
    ) -> None:
        super().__init__(node.sender, node.settings, random)
        self.node = node
        self.redeliver = redeliver
        self.is_placed = node.is_placed
        self.classes: dict[str, type] = {}
        """The registered classes, by the name of their type."""
        self.durable_types: set[str] = set()
        self.schemas = SchemaGuard()
        self.uncalled = PendingChecks()
        """The types with state that this node has not activated yet, and that may be renamed ones."""
        self.expect_reminder: Callable[[int], None] = lambda _: None
        """Takes the time at which a reminder that was just saved is due."""
        self.note_scheduling: Callable[[int], None] = lambda _: None
        """Takes the time from which that due time was computed."""
        self._tasks = tasks
        self.timers = timers
        """Its ``now`` is the event loop's clock, several times faster than anyio's."""
        self._gate = LogRateLimiter(OUTAGE)

    @property
    def store(self) -> StateStore:
        """The node's state store. Raises :class:`ConfigurationError` if it has none."""
        if (store := self.node.store()) is None:
            raise ConfigurationError(
                f"the durable actor types {', '.join(sorted(self.durable_types))} need a state store: "
                "run them on an OrbitNode, or pass 'store' to the ActorNode"
            )
        return store

    def check(self) -> None:
        """Raise :class:`ConfigurationError` if the node has durable types and no store."""
        if self.durable_types:
            _ = self.store

    async def check_schemas(self) -> None:
        """Raise :class:`ConfigurationError` if a class would misread stored state. A store that is down is no error."""
        if self.schemas.pending:
            with anyio.move_on_after(_START_TIMEOUT):
                await self.schemas.admit_all(self.store)

    def is_admitted(self, name: str) -> bool:
        """Return whether a type's actors need not wait for :meth:`admit`."""
        return name not in self.schemas.pending and name not in self.uncalled

    async def admit(self, reference: AddressableReference) -> Failure | InvocationFailure | None:
        """Check an actor's class against the stored schemas, or return the response for a turn that cannot start."""
        name = reference.addressable_type
        try:
            await self.schemas.admit(self.store, name)
            await self.uncalled.settle(name, partial(self._check_new_type, name))
        except Incompatible as error:
            return refusal(str(error))
        except Exception as error:  # noqa: BLE001 - the store may be a user's
            self.log_store_failure("load", reference, cause_of(error))
            return Failure(f"failed to load the state of {reference}: {cause_of(error)}")
        return None

    async def _check_new_type(self, name: str) -> None:
        await check_new_type(self.store, name, self.schemas.schemas[name], self._is_hosted)

    def _is_hosted(self, name: str) -> bool:
        return name in self.classes or any(name in node.capabilities.addressable_types for node in self.node.nodes())

    def start_soon(self, task: Callable[..., Coroutine[Any, Any, Any]], *args: Any) -> None:
        """Start a task outside the current call chain, unless the node has stopped."""
        if self._tasks.running:
            with free():
                self._tasks.start_soon(task, *args)

    def call_later(self, delay: float, function: Callable[[], None]) -> Callable[[], None]:
        """Call ``function`` after ``delay`` seconds; return a function that cancels this."""
        return partial(self.timers.cancel, self.timers.add(self.timers.now() + delay, _Callback(function)))

    def new_id(self) -> str:
        """Return an ID that is unique in the cluster."""
        return token_urlsafe(12)

    def release_participants(self, transaction: Transaction) -> None:
        """Report a transaction's outcome to its participants, once. The lock of one that is not reached expires."""
        outcomes, transaction.outcomes = transaction.outcomes, None
        if outcomes is not None:
            for entry in transaction.entries.values():
                if entry.lock:
                    arguments = write_json([entry.lock, entry.turns, outcomes.get(entry.actor, NOT_COMMITTED)])
                    reference = reference_of(entry.actor)
                    self.start_soon(self._release, DurableInvocation(reference, RELEASE, arguments, header="[]"))

    async def _release(self, invocation: Invocation) -> None:
        with suppress(OrbitError):
            await self.node.sender.invoke(invocation, timeout=_RELEASE_TIMEOUT, idempotent=True)

    def log_store_failure(self, operation: str, reference: AddressableReference, reason: str) -> None:
        """Log a failed load or save. During an outage, only one a minute is a warning."""
        level, extra = self._gate.level(anyio.current_time()), {"actor": str(reference)}
        _log.log(level, "failed to %s the state of %s: %s", operation, reference, reason, extra=extra)
