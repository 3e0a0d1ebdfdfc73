"""The actors of one node: types, activations, and the end of those that nobody calls."""

from __future__ import annotations

import logging
from collections import OrderedDict, deque
from itertools import islice
from math import inf
from typing import TYPE_CHECKING, Any, Final, Self

import anyio
import anyio.lowlevel

from orbit_net._base.aio.tasks import Openable, Signal, TaskOwner
from orbit_net._base.deprecation import MISSING, take_renamed
from orbit_net._base.observe.topics import observed
from orbit_net._base.public import set_module
from orbit_net._cluster.actors.activation import Activation, Phase
from orbit_net._cluster.actors.actor_type import ActorType
from orbit_net._cluster.actors.chain import comes_back, free
from orbit_net._cluster.actors.failure import refusal
from orbit_net._cluster.actors.inbound_request import Received
from orbit_net._cluster.actors.mailbox import Turn
from orbit_net._cluster.actors.reply_to import LOST
from orbit_net._cluster.actors.settings import ActorSettings
from orbit_net.errors import ConfigurationError
from orbit_net.model import Failure

if TYPE_CHECKING:
    from collections.abc import Awaitable, Callable

    from orbit_net._cluster.actors.reply_to import ReplyTo
    from orbit_net.directory import ActorClaim
    from orbit_net.model import AddressableReference, Invocation, InvocationFailure

_log: Final = logging.getLogger("orbit_net.messaging")


_SEEN: Final = 16
"""Actors that are looked at for one that is quiet: enough to find one, and no more work however many there are."""

_SPARE: Final = 8
"""When less than this part of a node's actors is free, the clients' quiet ones make room for everybody's."""


class ActivationQuota:
    """Counts them by client. Nobody may fill a node by calling one actor after the other.

    A client may have as many as there is room for others beside them. From then on its quiet ones go for its new ones,
    and with twice as many as there is room for it gets none. ``has_room`` says whether the node may have another one
    beside so many. What nodes ask for themselves is not counted.
    """

    def __init__(self, has_room: Callable[[int], bool]) -> None:
        self._has_room = has_room
        self._of: dict[str, OrderedDict[Activation, None]] = {}

    def admit(self, client: str | None, active: int) -> bool:
        """Whether an actor may be activated for a client, or a node (None), beside the ``active`` ones."""
        mine = self._of.get(client) if client is not None else None
        if mine is not None and not self._has_room(active + len(mine)):
            _dismiss(mine)
            return self._has_room(active + len(mine) // 2)
        if self._of and not self._has_room(active + active // _SPARE):
            _dismiss(max(self._of.values(), key=len))
        return True

    def enter(self, client: str, activation: Activation) -> None:
        """Count an actor that was activated for a client."""
        self._of.setdefault(client, OrderedDict())[activation] = None

    def leave(self, client: str, activation: Activation) -> None:
        """Count one less."""
        mine = self._of[client]
        del mine[activation]
        if not mine:
            del self._of[client]

    def count(self, client: str) -> int:
        """Return how many actors live because of a client."""
        return len(self._of.get(client, ()))

    def __repr__(self) -> str:
        return f"<Guests: {sum(map(len, self._of.values()))} actors of {len(self._of)} clients>"


def _dismiss(guests: OrderedDict[Activation, None]) -> None:
    """Deactivate the one of the oldest few that was not called for longest, if one of them is quiet."""
    seen = list(islice(guests, _SEEN))
    for activation in seen:
        guests.move_to_end(activation)  # others are looked at next time
    quiet = [(activation.quiet_since, index) for index, activation in enumerate(seen) if activation.is_quiet]
    if quiet:
        seen[min(quiet)[1]].close()


_PART: Final = 2_048
"""Actors that are looked at in one turn of the event loop, to see whether they are idle: 0.1 ms."""
_LEAVING: Final = 128
"""For so many of them counts one that leaves, which takes 25 µs: 16 in one turn."""


@set_module("orbit_net.messaging")
class ActorServer(Openable):
    """Runs the actors of registered types: activated at their first invocation, one invocation of one actor at a time.

    Actors run side by side. An actor is **not re-entrant**: while one of its methods waits for another actor, its next
    invocation waits too. A call that comes back to an actor which waits for it would therefore never end; it is refused
    at once, here or on the node that it comes from.

    ``release`` is awaited when an actor was deactivated, before anything can activate it again; ``redeliver`` takes
    what arrived for it meanwhile; ``has_room`` says whether there may be another one beside so many, whatever the
    settings allow. Needs ``async with``, which owns the actors' tasks; leaving the block cancels them:
    call :meth:`drain` before to let them finish.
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
        self._activations: dict[AddressableReference, Activation] = {}
        self._running: dict[Activation, tuple[str, float]] = {}
        self._tasks = TaskOwner("an actor server")
        self._emptied = Signal()
        self._leaving = Signal()
        self._all_leave = False
        self._may_have = has_room
        self._guests = ActivationQuota(self._has_room)

    def register(
        self,
        actor_class: type,
        *,
        name: str | None = None,
        factory: Callable[[AddressableReference], Any] | None = None,
    ) -> None:
        """Host actors of a class under ``name`` (default: the class's), made by ``factory`` (default: the class).

        Either is called with the actor's reference. ``async def on_activate(self)`` and ``on_deactivate(self)`` are
        called where the class has them. Raises :class:`ConfigurationError` for a name that is taken.
        """
        name = actor_class.__name__ if name is None else name
        if name in self._types:
            raise ConfigurationError(f"the actor type {name!r} is registered already")
        self._types[name] = ActorType(actor_class, name, factory)

    @property
    def addressable_types(self) -> tuple[str, ...]:
        """The registered types."""
        return tuple(self._types)

    @property
    def active(self) -> tuple[AddressableReference, ...]:
        """The actors that are activated now."""
        return tuple(self._activations)

    def __len__(self) -> int:
        return len(self._activations)

    @property
    def full(self) -> bool:
        """Whether there are as many as the settings allow."""
        return len(self._activations) >= self.settings.max_actors

    def _has_room(self, active: int) -> bool:
        return active < self.settings.max_actors and (self._may_have is None or self._may_have(active))

    def hosts(self, reference: AddressableReference) -> bool:
        """Whether the actor is activated here, or being deactivated."""
        return reference in self._activations

    # --- life ------------------------------------------------------------------------------------

    async def open(self) -> Self:
        """Take invocations."""
        await self._tasks.open()
        self._tasks.start_soon(self._sweep)
        self._tasks.start_soon(self._watch_turns)
        return self

    async def aclose(self) -> None:
        """Deactivate every actor at once; what was not begun is refused."""
        try:
            await self._tasks.close()
        finally:
            for activation in self._activations.values():  # a task that is cancelled before it begins never runs
                activation.abandon()

    async def drain(self) -> None:
        """Let every actor finish its mailbox and deactivate it. Cancellation leaves them closing."""
        # More than once: what came for an actor while it closed may have brought it back to life.
        while self._activations:
            self.deactivate_all()
            await self._emptied.wait()

    def deactivate_all(self) -> None:
        """Have every actor finish its mailbox and go; one whose lease is over begins nothing more. Does not wait."""
        # Those at work at once, for they may have lost the right to it. The others have nothing to begin.
        for activation in self._activations.values():
            if activation.quiet_since is None:
                activation.close()
        self._all_leave = True
        self._leaving.set()

    def deactivate(self, reference: AddressableReference) -> None:
        """Have one actor finish its mailbox and go; no effect on one that is not activated. Does not wait."""
        activation = self._activations.get(reference)
        if activation is not None:
            activation.close()

    async def _sweep(self) -> None:
        """Deactivate what was quiet for the idle time; it is looked for four times in that time."""
        idle = self.settings.idle
        while True:
            with anyio.move_on_after(idle / 4):
                while not self._all_leave:
                    await self._leaving.wait()
            before = inf if self._all_leave else anyio.current_time() - idle
            self._all_leave = False
            await self._dismiss(before)

    async def _dismiss(self, before: float) -> None:
        """Deactivate those that are quiet since ``before``, or all with infinity: a few in each turn of the loop."""
        # 20,000 actors that leave in one turn keep everybody else waiting for half a second.
        work, left = 0, deque(self._activations.values())
        while left:
            # Taken out, or all that have gone would be freed with the list: in one turn again.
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
        """Return actor, method and seconds of each turn that has run for ``slow_turn`` or longer, the oldest first."""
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
                if age >= limit and activation.cancel_turn(refusal(reason)):
                    _log.warning("%s was cancelled: it exceeded actors.max_turn, %g s", name, limit, extra=extra)
                elif turn not in previous:
                    text = "slow turn: %s has been running for %.1f s, and %d invocations are queued behind it"
                    _log.warning(text, name, age, activation.size, extra=extra)

    async def evict(self, grace: float) -> None:
        """Finish a :meth:`drain` that is taking too long.

        Queued invocations are delivered again after their actor's deactivation. Methods that still run after ``grace``
        seconds are cancelled, and ``on_deactivate`` follows as usual.
        """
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
        await self.drain()

    # --- invocations -----------------------------------------------------------------------------

    def submit(
        self, invocation: Invocation, reply_to: ReplyTo = MISSING, claim: ActorClaim | None = None, **old: ReplyTo
    ) -> None:
        """Have an invocation run and answered. Never blocks.

        An actor that is activated for it lives by ``claim``; by none it lives until it is deactivated.

        Answers with :class:`InvocationFailure` what can never succeed (unknown type or method, bad arguments, a call
        that waits for itself), and with :class:`Failure` what did not reach the actor for want of room.
        """
        if old or reply_to is MISSING:
            reply_to = take_renamed("ActorServer.submit", "asker", "reply_to", reply_to, old)
        reference = invocation.reference
        actor_type = self._types.get(reference.addressable_type)
        if actor_type is None:
            reason = f"the actor type {reference.addressable_type!r} is not known here"
            _refuse(invocation, reply_to, refusal(reason))
            return
        if not actor_type.has(invocation.method):
            _refuse(invocation, reply_to, refusal(actor_type.lacks(invocation.method)))
            return
        if reference in invocation.callers:
            _refuse(invocation, reply_to, refusal(comes_back(reference)))
            return
        activation = self._activations.get(reference) or self._activate(reference, actor_type, reply_to, claim)
        if isinstance(activation, Failure):
            _refuse(invocation, reply_to, activation)
            return
        most = self.settings.max_mailbox
        if activation.size >= most:
            activation.sweep()
        if activation.size >= most:
            reason = f"{activation.size} invocations wait for {reference}; there is no room for more"
            _refuse(invocation, reply_to, Failure(reason, full=True))
            return
        activation.add(Turn(invocation, reply_to))

    def _activate(
        self, reference: AddressableReference, actor_type: ActorType, reply_to: ReplyTo, claim: ActorClaim | None
    ) -> Activation | Failure:
        """Begin an actor's life; return why it cannot begin, if it cannot."""
        if not self._tasks.opened:
            raise ConfigurationError("the actors are not running: use 'async with' on them first")
        if not self._tasks.running or self._tasks.interrupted:
            return Failure("the actors do not run any more")
        client = reply_to.client if isinstance(reply_to, Received) else None
        admitted = self._guests.admit(client, len(self._activations))
        if self.full or not admitted:
            of = "" if admitted else f", {self._guests.count(client or '')} of them for {client}"
            reason = f"{len(self._activations)} actors are active{of}; there is no room for more"
            return Failure(reason, full=True)
        activation = self._activations[reference] = Activation(
            reference, actor_type, self.settings, claim, self._running
        )
        if client is not None:
            self._guests.enter(client, activation)
        with free():  # the actor outlives the call that activates it
            self._tasks.start_soon(self._live, activation, client)
        return activation

    async def _live(self, activation: Activation, client: str | None) -> None:
        try:
            await activation.run(self._release)
        finally:
            if client is not None:
                self._guests.leave(client, activation)
            del self._activations[activation.reference]
            if not self._activations:
                self._emptied.set()
        # After the place was given up: whoever is asked now, this node or another, may activate the actor again.
        for turn in activation.late:
            self._redeliver(turn.invocation, turn.reply_to)

    def __repr__(self) -> str:
        closing = sum(activation.phase is not Phase.ALIVE for activation in self._activations.values())
        return f"<ActorServer of {len(self._types)} types, {len(self._activations)} active, {closing} closing>"


async def _nothing(reference: AddressableReference) -> None:
    """Let go of nothing."""


def _refuse(invocation: Invocation, reply_to: ReplyTo, answer: Failure | InvocationFailure) -> None:
    reply_to.answer(answer)
    if observed.actors is not None:
        from orbit_net._cluster.actors.actor_stats import tell_refusal  # noqa: PLC0415 - few observe

        tell_refusal(invocation, answer)
