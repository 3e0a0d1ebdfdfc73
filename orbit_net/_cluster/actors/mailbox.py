"""An actor's mailbox: a FIFO queue that sheds under overload. The current time is an argument."""

from __future__ import annotations

import math
from collections import deque
from typing import TYPE_CHECKING, Any, Final, NamedTuple

from orbit_net._cluster.actors.inbound_request import dropped
from orbit_net._cluster.actors.pending_invocation import AwaitedInvocation
from orbit_net._cluster.actors.reply_to import SHED
from orbit_net._rpc.overload import has_timed_out
from orbit_net.model import Failure

if TYPE_CHECKING:
    from collections.abc import Callable

    from orbit_net._cluster.actors.chain import WaitChain
    from orbit_net._cluster.actors.reply_to import ReplyTo
    from orbit_net.model import AddressableReference, Invocation, InvocationFailure


_LATE: Final = Failure("the caller's deadline expired before the method started")
OVERLOADED: Final = Failure(SHED, full=True)
_SAMPLES: Final = 8


class Turn(NamedTuple):
    """One invocation in a mailbox. ``note`` is the runner's. A ``background`` turn does not keep its actor active."""

    invocation: Invocation
    reply_to: ReplyTo
    note: Any = None
    background: bool = False
    arrived: float = 0.0

    @property
    def deadline(self) -> float:
        """The caller's deadline. A user's ``ReplyTo`` need not have one."""
        return getattr(self.reply_to, "until", math.inf)

    @property
    def callers(self) -> tuple[AddressableReference, ...]:
        """The remote actors that wait for this invocation."""
        return self.invocation.callers if self.reply_to.wanted else ()

    @property
    def caller(self) -> WaitChain | None:
        """The local call chain that waits for this invocation, or None."""
        return self.reply_to.caller if isinstance(self.reply_to, AwaitedInvocation) and self.reply_to.wanted else None

    @property
    def calling_actor(self) -> AddressableReference | None:
        """The actor that sent it, on any node; None if no actor did."""
        caller = self.caller
        return next(iter(self.callers), None) if caller is None else caller.reference


class Overload:
    """The state of a mailbox in which invocations with up to this ``timeout`` have recently expired or been shed."""

    __slots__ = ("intervals", "missed_at", "taken_at", "timeout")

    def __init__(self) -> None:
        self.timeout = self.missed_at = 0.0
        self.taken_at: float | None = None
        self.intervals: deque[float] = deque(maxlen=_SAMPLES)

    def sheds(self, turn: Turn, behind: deque[Turn], now: float) -> bool:
        """Return whether a turn cannot finish, or has little time left while not all behind it can finish."""
        if not behind or len(self.intervals) < 3:
            return False
        pace = (sum(self.intervals) - max(self.intervals)) / (len(self.intervals) - 1)  # one stall is not the pace
        left = turn.deadline - now
        if left < pace:
            return True
        if left > self.timeout / 2:
            return False
        # The newest may have no deadline, or be a retry with a short one.
        horizon = min(max(behind[-1].deadline - now, left), self.timeout)
        return (len(behind) + 1) * pace > horizon


class Mailbox:
    """A FIFO queue. ``on_shed`` is called for each invocation that expires in it or is shed.

    Under sustained overload the oldest invocation has almost no time left, so every response would be late. Once one
    has expired, the mailbox therefore sheds from its head.
    """

    __slots__ = ("_on_shed", "_overload", "turns")

    def __init__(self, on_shed: Callable[[Turn], None]) -> None:
        self.turns: deque[Turn] = deque()
        """The queued invocations in arrival order."""
        self._on_shed = on_shed
        self._overload: Overload | None = None

    def take(self, now: float) -> Turn | None:
        """Return the next invocation to run, or None."""
        turns, overload = self.turns, self._overload
        if overload is not None:
            if now - overload.missed_at > 3 * overload.timeout:
                overload = self._overload = None
            elif overload.taken_at is not None:
                overload.intervals.append(now - overload.taken_at)
                overload.taken_at = None
        while turns:
            turn = turns.popleft()
            if not self.is_due(turn, now):
                continue
            if overload is None:
                return turn
            if not overload.sheds(turn, turns, now):
                overload.taken_at = now
                return turn
            self._note_miss(turn, now)
            turn.reply_to.answer(OVERLOADED)
        return None

    def sweep(self, now: float) -> None:
        """Drop the expired and abandoned invocations at the head of the queue."""
        turns = self.turns
        while turns and not self.is_due(turns[0], now):
            turns.popleft()

    def is_due(self, turn: Turn, now: float) -> bool:
        """Return whether an invocation should still run. If not, it is failed or released here."""
        if not turn.reply_to.wanted:
            self._drop(turn, now)
            return False
        if now < getattr(turn.reply_to, "until", math.inf):  # faster than turn.deadline
            return True
        self._note_miss(turn, now)
        turn.reply_to.answer(_LATE)
        return False

    def _drop(self, turn: Turn, now: float) -> None:
        if has_timed_out(now - turn.arrived, turn.deadline - turn.arrived):
            self._note_miss(turn, now)
        dropped(turn.reply_to)

    def _note_miss(self, turn: Turn, now: float) -> None:
        overload = self._overload = self._overload or Overload()
        overload.timeout, overload.missed_at = max(overload.timeout, turn.deadline - turn.arrived), now
        self._on_shed(turn)

    def let_go(self, now: float) -> None:
        """Drop all abandoned invocations."""
        for _ in range(len(self.turns)):
            turn = self.turns.popleft()
            if turn.reply_to.wanted:
                self.turns.append(turn)
            else:
                self._drop(turn, now)

    def empty(self, answer: Failure | InvocationFailure) -> None:
        """Fail all queued invocations with ``answer``."""
        while self.turns:
            self.turns.popleft().reply_to.answer(answer)
