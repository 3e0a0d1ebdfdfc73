"""An actor's mailbox: FIFO normally, LIFO under overload. The current time is an argument."""

from __future__ import annotations

import math
from collections import deque
from typing import TYPE_CHECKING, Any, Final, NamedTuple

from orbit_net._cluster.actors.inbound_request import dropped
from orbit_net._cluster.actors.pending_invocation import AwaitedInvocation
from orbit_net.model import Failure

if TYPE_CHECKING:
    from orbit_net._cluster.actors.chain import WaitChain
    from orbit_net._cluster.actors.reply_to import ReplyTo
    from orbit_net.model import AddressableReference, Invocation, InvocationFailure


_LATE: Final = Failure("the caller's deadline expired before the method started")


class Turn(NamedTuple):
    """One invocation in a mailbox. ``note`` is the runner's. A ``background`` turn does not keep its actor active."""

    invocation: Invocation
    reply_to: ReplyTo
    note: Any = None
    background: bool = False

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
    """A queue that is FIFO until an invocation expires in it, and then LIFO until it is empty (adaptive LIFO).

    Under sustained overload, FIFO always picks the invocation with the least time left, so almost every response is
    late. LIFO answers as many in time as the actor can serve.
    """

    __slots__ = ("_overloaded", "turns")

    def __init__(self) -> None:
        self.turns: deque[Turn] = deque()
        """The queued invocations in arrival order."""
        self._overloaded = False

    def take(self, now: float) -> Turn | None:
        """Return the next invocation whose caller still waits, or None."""
        turns = self.turns
        while turns:
            turn = turns.pop() if self._overloaded else turns.popleft()
            if self._is_due(turn, now):
                return turn
            self.sweep(now)
        self._overloaded = False
        return None

    def sweep(self, now: float) -> None:
        """Drop the expired and abandoned invocations at the head of the queue."""
        turns = self.turns
        while turns and not self._is_due(turns[0], now):
            turns.popleft()

    def _is_due(self, turn: Turn, now: float) -> bool:
        """Return whether an invocation should still run. An expired one is failed here."""
        wanted = turn.reply_to.wanted
        if not wanted:
            dropped(turn.reply_to)
        if now < getattr(turn.reply_to, "until", math.inf):  # a user's ReplyTo need not have a deadline
            return wanted
        self._overloaded = True
        if wanted:
            turn.reply_to.answer(_LATE)
        return False

    def let_go(self) -> None:
        """Drop all abandoned invocations."""
        for _ in range(len(self.turns)):
            turn = self.turns.popleft()
            if turn.reply_to.wanted:
                self.turns.append(turn)
            else:
                dropped(turn.reply_to)

    def empty(self, answer: Failure | InvocationFailure) -> None:
        """Fail all queued invocations with ``answer``."""
        while self.turns:
            self.turns.popleft().reply_to.answer(answer)
