"""An actor's mailbox: a FIFO queue of invocations that rejects some of them under overload.

The mailbox reads no clock: its callers pass in the current time.
"""

from __future__ import annotations

import math
from collections import deque
from typing import TYPE_CHECKING, Any, Final, NamedTuple

from orbit_net._rpc.overload.limits import Outcome, WaitLimit, has_timed_out, kind_of
from orbit_net._transports.streams.fault import Fault, rejection
from orbit_net._transports.streams.inbound_request import Received, dropped
from orbit_net._transports.streams.pending_invocation import AwaitedInvocation
from orbit_net.model import Failure

if TYPE_CHECKING:
    from collections.abc import Callable

    from orbit_net._rpc.overload.limits import Kind
    from orbit_net._transports.streams.chain import WaitChain
    from orbit_net._transports.streams.reply_to import ReplyTo
    from orbit_net.model import AddressableReference, Invocation, InvocationFailure


_LATE: Final = Failure("the caller's deadline expired before the method started")
OVERLOADED: Final = rejection(
    Fault.SHED, "the actor or its node is overloaded: the invocation was not executed, and is safe to retry"
)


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
    def timeout(self) -> float:
        """The seconds from its arrival to the caller's deadline."""
        return self.deadline - self.arrived

    @property
    def source(self) -> object:
        """The stream on which it arrived, or None for a call of this node."""
        return self.reply_to.session if isinstance(self.reply_to, Received) else None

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


class Mailbox:
    """A FIFO queue. ``on_shed`` is called for each invocation that it sheds, or that expires while it is shedding.

    Under sustained overload the oldest invocation has almost no time left, so every response would be late. Once
    invocations keep expiring, a :class:`WaitLimit` therefore sheds from the head, until the mailbox is empty.

    Until then an expiry is no evidence of overload: one save or nested call that waits for a lost packet has the same
    effect. ``on_expired``, if given, is called for those instead.
    """

    __slots__ = ("_limits", "_on_expired", "_on_shed", "_taken", "turns")

    def __init__(self, on_shed: Callable[[Turn], None], on_expired: Callable[[Turn], None] | None = None) -> None:
        self.turns: deque[Turn] = deque()
        """The queued invocations in arrival order."""
        self._on_shed = on_shed
        self._on_expired = on_expired or on_shed
        self._limits: dict[Kind, WaitLimit] | None = None
        """None unless an invocation has expired since the mailbox was last empty."""
        self._taken: tuple[Turn, float] | None = None
        """While there are limits: the running invocation, and the time at which it was taken."""

    def take(self, now: float) -> Turn | None:
        """Return the next invocation to run, or None. The previous one has ended."""
        if self._taken is not None:
            turn, taken_at = self._taken
            self._taken = None
            self._record(turn, now, Outcome(now - turn.arrived, taken_at - turn.arrived, turn.timeout))
        turns = self.turns
        while turns:
            turn = turns.popleft()
            if not self.is_due(turn, now):
                # Only here, not in sweep(): calls that expire behind one slow turn then count as a single miss.
                waited = now - turn.arrived
                self._record(turn, now, Outcome(waited, waited, turn.timeout, is_cancelled=True))
                continue
            if self._limits is None:
                return turn
            limit = self._limits.get(_kind(turn))
            if limit is None or not limit.sheds(now, now - turn.arrived):
                self._taken = turn, now
                return turn
            self._on_shed(turn)
            turn.reply_to.answer(OVERLOADED)
        self._limits = None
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
        self._report_expiry(turn)
        turn.reply_to.answer(_LATE)
        return False

    def _drop(self, turn: Turn, now: float) -> None:
        if has_timed_out(now - turn.arrived, turn.timeout):
            self._report_expiry(turn)
        dropped(turn.reply_to)

    def _report_expiry(self, turn: Turn) -> None:
        limit = None if self._limits is None else self._limits.get(_kind(turn))
        if limit is not None and limit.is_active:
            self._on_shed(turn)
        else:
            self._on_expired(turn)

    def _record(self, turn: Turn, now: float, outcome: Outcome) -> None:
        if self._limits is None:
            self._limits = {}
        self._limits.setdefault(_kind(turn), WaitLimit()).record(now, outcome)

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


def _kind(turn: Turn) -> Kind:
    """Return the invocations that share evidence. All methods of an actor wait in the same queue."""
    return kind_of("", turn.timeout)
