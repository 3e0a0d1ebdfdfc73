"""The actor host of one node: registered types, activations, their quota and idle deactivation.

One client's quota of activations is half of the actor slots that other actors are not using. For example, a client may
activate 500 actors on an empty node with 1,000 slots. The client then has as many active actors as the node has free
slots, and so has reached its quota. Once a client has reached its quota, each further activation evicts one of that
client's idle actors. If none is idle, the node still accepts the activation, until the client has twice as many actors
as there are free slots. The node then rejects that client's activations.
"""

from __future__ import annotations

import logging
from collections import OrderedDict, deque
from contextvars import ContextVar
from functools import partial
from itertools import islice
from math import inf
from typing import TYPE_CHECKING, Any, Final, Self, cast

import anyio
import anyio.lowlevel

from orbit_net._actors.actor_stats import emit_rejection
from orbit_net._actors.actor_type import ActorType, is_typed, name_of
from orbit_net._actors.quarantine import Quarantine
from orbit_net._base.aio.closing import Caller, run_close, working_task
from orbit_net._base.aio.lifecycle import Openable
from orbit_net._base.aio.tasks import Signal, TaskOwner
from orbit_net._base.observe.topics import observed
from orbit_net._base.public import set_module
from orbit_net._orbit_node.hosting.activation import Activation, Phase
from orbit_net._orbit_node.hosting.mailbox import Turn
from orbit_net._orbit_node.hosting.runner import PlainRunner
from orbit_net._orbit_node.settings import ActorSettings
from orbit_net._rpc.call_variables import adopt, capture, handled_call
from orbit_net._transports.streams.chain import calling, comes_back, detach_decimal_context, free
from orbit_net._transports.streams.failure import refusal
from orbit_net._transports.streams.inbound_request import Received
from orbit_net._transports.streams.reply_to import LOST
from orbit_net.errors import ConfigurationError
from orbit_net.model import Failure

if TYPE_CHECKING:
    from collections.abc import Awaitable, Callable
    from typing import TypeAlias

    from orbit_net._orbit_node.hosting.runner import Runner
    from orbit_net._transports.streams.reply_to import ReplyTo
    from orbit_net.directory import ActorClaim
    from orbit_net.model import AddressableReference, Invocation, InvocationFailure

    Factory: TypeAlias = Callable[[AddressableReference], Any]
    Hosted: TypeAlias = tuple[ActorType, Callable[[Activation], Runner]]

_log: Final = logging.getLogger("orbit_net.messaging")


_SEEN: Final = 16
"""Activations examined per eviction, which bounds the work regardless of their total number."""

_SPARE: Final = 8
"""When less than 1/8 of a node's capacity is free, clients' idle activations are evicted."""


class ActivationQuota:
    """A per-client quota on activations, so that one client cannot fill a node.

    A client may hold as many activations as there is free capacity. Beyond that, each new one evicts an idle one of
    that client, and at twice the free capacity it is rejected. ``has_room(n)`` returns whether the node can hold more
    than ``n``. Activations requested by nodes are not counted.
    """

    def __init__(self, has_room: Callable[[int], bool]) -> None:
        self._has_room = has_room
        self._of: dict[str, OrderedDict[Activation, None]] = {}

    def admit(self, client: str | None, active: int) -> bool:
        """Return whether a client, or a node (None), may add an activation to the ``active`` ones."""
        mine = self._of.get(client) if client is not None else None
        if mine is not None and not self._has_room(active + len(mine)):
            _dismiss(mine)
            return self._has_room(active + len(mine) // 2)
        if self._of and not self._has_room(active + active // _SPARE):
            _dismiss(max(self._of.values(), key=len))
        return True

    def enter(self, client: str, activation: Activation) -> None:
        """Charge an activation to a client."""
        self._of.setdefault(client, OrderedDict())[activation] = None

    def leave(self, client: str, activation: Activation) -> None:
        """Release a client's activation."""
        mine = self._of[client]
        del mine[activation]
        if not mine:
            del self._of[client]

    def count(self, client: str) -> int:
        """Return the number of activations charged to a client."""
        return len(self._of.get(client, ()))

    def __repr__(self) -> str:
        return f"<ActivationQuota: {sum(map(len, self._of.values()))} actors of {len(self._of)} clients>"


def _dismiss(activations: OrderedDict[Activation, None]) -> None:
    """Deactivate the longest-idle activation among the oldest few, if any of them is idle."""
    seen = list(islice(activations, _SEEN))
    for activation in seen:
        activations.move_to_end(activation)  # examine others next time
    quiet = [(activation.quiet_since, index) for index, activation in enumerate(seen) if activation.is_quiet]
    if quiet:
        seen[min(quiet)[1]].close()


_PART: Final = 2_048
"""Activations that the idle sweep examines per event loop iteration, which takes about 0.1 ms."""
_LEAVING: Final = 128
"""The cost of one deactivation in those units, so that there are 16 per iteration."""

serving_node: Final[ContextVar[Any]] = ContextVar("orbit_net_node", default=None)
"""The ``OrbitNode`` that runs the current handler or actor, or None."""


class _WithCallVariables:
    """An application's own ``ReplyTo``, with the variables of the server call in which it was submitted."""

    def __init__(self, reply_to: ReplyTo) -> None:
        self._reply_to = reply_to
        self.call_variables = capture()

    def __getattr__(self, name: str) -> Any:
        return getattr(self._reply_to, name)


class LocalActors:
    """The part of an :class:`ActorServer` that it shares with its node."""

    def __init__(self) -> None:
        self.activations: dict[AddressableReference, Activation] = {}
        self.tasks = TaskOwner("an actor server")
        self.host_typed: Callable[[type, str, Factory | None], Hosted] | None = None
        """Prepares a subclass of ``Actor``. It is set by the node."""
        self.reentrant: set[tuple[str, str]] = set()
        """The known re-entrant methods, as actor type and method name."""

    def caller(self, grace: float = 30.0) -> Caller | None:
        """Return the running method or hook of a local actor that the current task works for, if there is one."""
        turn = calling.get()
        if turn is None or turn.over or turn.reference not in self.activations:
            return None
        task = self.tasks.caller()
        is_direct = (task is not None and task.is_direct) or working_task.get() == anyio.get_current_task().id
        return Caller(lambda: not turn.over, is_direct, grace=grace)

    def hand_over(self, reference: AddressableReference) -> None:
        """Deactivate an actor after its running turn. Its queued invocations are then routed again."""
        activation = self.activations.get(reference)
        if activation is not None:
            activation.defer_queued()


@set_module("orbit_net.actors")
class ActorServer(Openable):
    """Hosts actors: activates each on its first invocation, and runs its invocations one at a time.

    Different actors run concurrently. An actor is **not re-entrant**: while one of its methods awaits, its next
    invocation waits. A call chain that returns to a waiting actor would deadlock, so it is rejected immediately.
    Methods marked :func:`reentrant` are exempt from both rules.

    Use it with ``async with``. Exiting cancels the actors' tasks; call :meth:`drain` first to let them finish.

    Args:
        settings: Limits and timeouts.
        release: Awaited after an actor's deactivation, before it can be activated again.
        redeliver: Called with the invocations that arrived while their actor was deactivating, to route them again.
        has_room: An additional capacity check, called with the number of active actors.
    """

    def __init__(
        self,
        *,
        settings: ActorSettings | None = None,
        release: Callable[[AddressableReference], Awaitable[None]] | None = None,
        redeliver: Callable[[Invocation, ReplyTo], None] | None = None,
        has_room: Callable[[int], bool] | None = None,
    ) -> None:
        self.settings = settings or ActorSettings()
        self._release = release or _nothing
        self._redeliver = redeliver or self.submit
        self._types: dict[str, ActorType] = {}
        self._local = LocalActors()
        self._activations, self._tasks = self._local.activations, self._local.tasks
        self._running: dict[Activation, tuple[str, float]] = {}
        self._quarantine = Quarantine()
        self._emptied = Signal()
        self._leaving = Signal()
        self._all_leave = False
        self._runners: dict[str, Callable[[Activation], Runner]] = {}
        self._may_have = has_room
        self._quota = ActivationQuota(self._has_room)

    def register(
        self,
        actor_class: type,
        *,
        name: str | None = None,
        factory: Callable[[AddressableReference], Any] | None = None,
    ) -> None:
        """Register an actor class under ``name``, by default the class name or that of :func:`stored_as`.

        ``factory`` is called with the actor's reference. By default it is the class, which may also take no arguments.
        An optional parameter of an :class:`Actor` keeps its default, unless it is annotated or named as the reference.
        The optional hooks ``async def on_activate(self)`` and ``on_deactivate(self)`` run around each activation.
        Raises :class:`ConfigurationError` if the name is taken.
        """
        name = name_of(actor_class) if name is None else name
        if name in self._types:
            raise ConfigurationError(f"the actor type {name!r} is already registered")
        if not is_typed(actor_class):
            self._types[name], self._runners[name] = ActorType(actor_class, name, factory), PlainRunner
        elif self._local.host_typed is None:
            raise ConfigurationError(f"{name} is an Actor, which needs a node: register it with an ActorNode")
        else:
            self._types[name], self._runners[name] = self._local.host_typed(actor_class, name, factory)
        self._local.reentrant.update((name, method) for method in self._types[name].reentrant)

    @property
    def addressable_types(self) -> tuple[str, ...]:
        """The names of the registered actor types."""
        return tuple(self._types)

    @property
    def active(self) -> tuple[AddressableReference, ...]:
        """The identities (type and key) of the currently active actors."""
        return tuple(self._activations)

    def __len__(self) -> int:
        return len(self._activations)

    @property
    def full(self) -> bool:
        """Whether the number of active actors has reached the limit ``ActorSettings.max_actors``."""
        return len(self._activations) >= self.settings.max_actors

    def _has_room(self, active: int) -> bool:
        return active < self.settings.max_actors and (self._may_have is None or self._may_have(active))

    def hosts(self, reference: AddressableReference) -> bool:
        """Return whether an actor is active here, or being deactivated."""
        return reference in self._activations

    # --- lifecycle -------------------------------------------------------------------------------

    async def open(self) -> Self:
        """Start accepting actor invocations."""
        self._bind_loop()
        await self._tasks.open()
        self._tasks.start_soon(self._sweep)
        self._tasks.start_soon(self._watch_turns)
        return self

    async def aclose(self) -> None:
        """Cancel all actors immediately, and fail the invocations that have not started."""
        self._check_loop("an actor server")
        await run_close(self._aclose, self._local.caller() or self._tasks.caller())

    async def _aclose(self) -> None:
        try:
            await self._tasks.close()
        finally:
            for activation in self._activations.values():  # a task that is cancelled before it starts never runs
                activation.abandon()

    async def drain(self) -> None:
        """Let every actor finish its mailbox, and deactivate it. Cancelling the wait does not stop the deactivation.

        In an actor's method or hook, this only starts the drain: other actors may be waiting for that one.
        """
        self._tasks.check_home()
        await run_close(self._drain, self._local.caller())

    async def _drain(self) -> None:
        # Loop, because an invocation that arrives during a deactivation can activate the actor again.
        while self._activations:
            self.deactivate_all()
            await self._emptied.wait()

    def deactivate_all(self) -> None:
        """Start deactivating every actor once its mailbox is empty.

        If the node has lost the membership lease under which an actor runs, its queued invocations do not run here.
        """
        if self._tasks.hand_over(self.deactivate_all):
            return
        # Close busy actors now, since they may have lost their lease. The sweep closes the idle ones in batches.
        for activation in self._activations.values():
            if activation.quiet_since is None:
                activation.close()
        self._all_leave = True
        self._leaving.set()

    def deactivate(self, reference: AddressableReference) -> None:
        """Start deactivating one actor once its mailbox is empty. Does nothing if it is not active."""
        if self._tasks.hand_over(partial(self.deactivate, reference)):
            return
        activation = self._activations.get(reference)
        if activation is not None:
            activation.close()

    async def _sweep(self) -> None:
        """Deactivate idle actors, checking four times per idle period."""
        idle = self.settings.idle
        while True:
            with anyio.move_on_after(idle / 4):
                while not self._all_leave:
                    await self._leaving.wait()
            before = inf if self._all_leave else anyio.current_time() - idle
            self._all_leave = False
            await self._dismiss(before)

    async def _dismiss(self, before: float) -> None:
        """Deactivate the actors that are idle since ``before``, or with infinity all, yielding between batches."""
        # Deactivating 20,000 actors in one iteration would block the event loop for half a second.
        work, left = 0, deque(self._activations.values())
        while left:
            # Pop each one, so that they are not all freed together with the list.
            activation = left.popleft()
            work += 1
            quiet_since = activation.quiet_since
            if before == inf or (quiet_since is not None and quiet_since <= before):
                activation.close()
                work += _LEAVING
            if work >= _PART:
                work = 0
                await anyio.lowlevel.checkpoint()

    # --- turns that take too long ----------------------------------------------------------------

    def slow_turns(self) -> list[tuple[AddressableReference, str, float]]:
        """Return the actor invocations that have been running for ``ActorSettings.slow_turn`` or longer.

        Each item has the actor, the method name and the elapsed seconds. The oldest comes first.
        """
        return [(one.reference, method, age) for one, method, age in self._older_than(self.settings.slow_turn)]

    def _older_than(self, seconds: float) -> list[tuple[Activation, str, float]]:
        now, found = anyio.current_time(), []
        for activation, (method, started) in self._running.items():
            if now - started < seconds:
                break
            found.append((activation, method, now - started))
        return found

    async def _watch_turns(self) -> None:
        """Log each slow turn once, and cancel turns at ``max_turn``; either is at most a quarter late."""
        slow, limit = self.settings.slow_turn, self.settings.max_turn or inf
        logged: set[tuple[Activation, tuple[str, float]]] = set()
        while True:
            await anyio.sleep(min(slow, limit) / 4)
            previous, logged = logged, set()
            for activation, method, age in self._older_than(min(slow, limit)):
                name, extra = f"{activation.reference}.{method}", {"actor": str(activation.reference)}
                turn = activation, self._running[activation]
                logged.add(turn)
                reason = f"{name} was cancelled after running for more than {limit:g} s (actors.max_turn)"
                if age >= limit and not activation.is_held and activation.cancel_turn(refusal(reason)):
                    _log.warning("%s was cancelled: it exceeded actors.max_turn, %g s", name, limit, extra=extra)
                elif turn not in previous:
                    text = "slow turn: %s has been running for %.1f s, and %d invocations are queued behind it"
                    _log.warning(text, name, age, activation.size, extra=extra)

    async def evict(self, grace: float) -> None:
        """Force the deactivation of all actors, when a graceful :meth:`drain` takes too long.

        Queued invocations do not run here; they are routed again once their actor is deactivated. Methods that still
        run after ``grace`` seconds are cancelled, and the actor's ``on_deactivate`` hook then runs as usual.
        """
        self._tasks.check_home()
        for activation in self._activations.values():
            activation.defer_queued()
        with anyio.move_on_after(grace):
            await self.drain()
        for activation, method, age in self._older_than(0):
            reference = activation.reference
            reason = f"{reference}.{method} was cancelled after {age:.1f} s: its node is shutting down"
            if activation.cancel_turn(refusal(reason, LOST)):
                text, extra = "%s.%s was cancelled after %.1f s: the node is shutting down", {"actor": str(reference)}
                _log.warning(text, reference, method, age, extra=extra)
        for reference, activation in self._activations.items():
            reason = f"a re-entrant method of {reference} was cancelled: its node is shutting down"
            if activation.cancel_reentrant(refusal(reason, LOST)):
                text = "the re-entrant methods of %s were cancelled: the node is shutting down"
                _log.warning(text, reference, extra={"actor": str(reference)})
        await self.drain()

    # --- invocations -----------------------------------------------------------------------------

    def submit(self, invocation: Invocation, reply_to: ReplyTo, claim: ActorClaim | None = None) -> None:
        """Queue an invocation for a local actor, and activate the actor if needed. Never blocks.

        ``claim`` is this node's right to run the actor, as granted by the actor directory.

        ``reply_to`` gets the result. A permanent error (unknown type or method, invalid arguments, a re-entrant call)
        is an :class:`InvocationFailure`; a retryable rejection for lack of capacity is a :class:`Failure`.
        """
        reference = invocation.reference
        actor_type = self._types.get(reference.addressable_type)
        if actor_type is None:
            reason = f"the actor type {reference.addressable_type!r} is not registered on this node"
            _refuse(invocation, reply_to, refusal(reason))
            return
        if invocation.method not in actor_type.invocable:
            _refuse(invocation, reply_to, refusal(actor_type.lacks(invocation.method)))
            return
        if reference in invocation.callers and invocation.method not in actor_type.reentrant:
            _refuse(invocation, reply_to, refusal(comes_back(reference)))
            return
        activation = self._activations.get(reference) or self._activate(reference, actor_type, reply_to, claim)
        if isinstance(activation, Failure):
            _refuse(invocation, reply_to, activation)
            return
        limit = self.settings.max_mailbox
        if activation.size >= limit:
            activation.sweep()
            if activation.size >= limit:
                reason = f"the mailbox of {reference} is full ({activation.size} invocations, actors.max_mailbox)"
                _refuse(invocation, reply_to, Failure(reason, full=True))
                return
        if not hasattr(reply_to, "call_variables") and handled_call.get() is not None:
            reply_to = cast("ReplyTo", _WithCallVariables(reply_to))
        activation.add(Turn(invocation, reply_to, None, False, activation.clock()))

    def _activate(
        self, reference: AddressableReference, actor_type: ActorType, reply_to: ReplyTo, claim: ActorClaim | None
    ) -> Activation | Failure:
        """Start an activation, or return why that is not possible."""
        if not self._tasks.opened:
            raise ConfigurationError("the actor server is not running: use it inside 'async with'")
        if not self._tasks.running or self._tasks.interrupted:
            return Failure("the actor server has stopped")
        client = reply_to.client if isinstance(reply_to, Received) else None
        admitted = self._quota.admit(client, len(self._activations))
        if self.full or not admitted:
            of = "" if admitted else f", {self._quota.count(client or '')} of them for {client}"
            reason = f"no capacity for another actor: {len(self._activations)} are active{of}"
            return Failure(reason, full=True)
        runner = self._runners[actor_type.name]
        activation = Activation(reference, actor_type, runner, self.settings, claim, self._running, self._quarantine)
        self._activations[reference] = activation
        if client is not None:
            self._quota.enter(client, activation)
        # The actor serves many callers, so it must not inherit the context variables of the first.
        self._tasks.context.copy().run(self._start_activation, activation, client)
        return activation

    def _start_activation(self, activation: Activation, client: str | None) -> None:
        with free():  # the node may have been opened in a handler or an actor
            self._tasks.start_soon(self._run_activation, activation, client)

    async def _run_activation(self, activation: Activation, client: str | None) -> None:
        detach_decimal_context()
        try:
            await activation.run(self._release)
        finally:
            if client is not None:
                self._quota.leave(client, activation)
            del self._activations[activation.reference]
            if not self._activations:
                self._emptied.set()
        adopt(None)
        # Only after the release, so that this or another node can activate the actor again.
        for turn in activation.late:
            self._redeliver(turn.invocation, turn.reply_to)

    def __repr__(self) -> str:
        closing = sum(activation.phase is not Phase.ALIVE for activation in self._activations.values())
        return f"<ActorServer of {len(self._types)} types, {len(self._activations)} active, {closing} closing>"


async def _nothing(reference: AddressableReference) -> None:
    """The default ``release`` hook, which does nothing."""


def _refuse(invocation: Invocation, reply_to: ReplyTo, answer: Failure | InvocationFailure) -> None:
    reply_to.answer(answer)
    if observed.actors is not None:
        emit_rejection(invocation, answer)
