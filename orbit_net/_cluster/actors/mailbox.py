"""The invocations that wait for one actor, and which of them is next. Time is an argument."""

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


_LATE: Final = Failure("its caller's time was up before the method began")


class Turn(NamedTuple):
    """One invocation in a mailbox; its ``arguments`` are None until they are read, which is when its method begins."""

    invocation: Invocation
    reply_to: ReplyTo
    arguments: Any = None

    @property
    def callers(self) -> tuple[AddressableReference, ...]:
        """The actors on other nodes whose methods wait for it."""
        return self.invocation.callers if self.reply_to.wanted else ()

    @property
    def caller(self) -> WaitChain | None:
        """What waits for it on this node."""
        return self.reply_to.caller if isinstance(self.reply_to, AwaitedInvocation) and self.reply_to.wanted else None

    @property
    def calling_actor(self) -> AddressableReference | None:
        """The actor that sent it, on any node; None if no actor did."""
        caller = self.caller
        return next(iter(self.callers), None) if caller is None else caller.reference


class Mailbox:
    """Oldest first, as long as everybody gets a turn in time; after somebody did not, newest first until nobody waits.

    An actor that is asked for more than it can do keeps its callers waiting for as long as they can wait. Whoever is
    next then has hardly any time left, and nearly every answer comes too late. Asked for five times what it can do, an
    actor answered 25 % of what it could have in time by the one order, and 98 % by the other.
    """

    __slots__ = ("_overloaded", "turns")

    def __init__(self) -> None:
        self.turns: deque[Turn] = deque()
        """Those who wait, in the order of arrival; a new one is put at the end."""
        self._overloaded = False

    def take(self, now: float) -> Turn | None:
        """Return the next turn; None when nobody waits any more."""
        turns = self.turns
        while turns:
            turn = turns.pop() if self._overloaded else turns.popleft()
            if self._is_due(turn, now):
                return turn
            self.sweep(now)
        self._overloaded = False
        return None

    def sweep(self, now: float) -> None:
        """Take out the oldest, as far as nobody waits for them: they take the room of others."""
        turns = self.turns
        while turns and not self._is_due(turns[0], now):
            turns.popleft()

    def _is_due(self, turn: Turn, now: float) -> bool:
        """Whether somebody waits for a turn; one that comes too late is answered here."""
        wanted = turn.reply_to.wanted
        if not wanted:
            dropped(turn.reply_to)
        if now < getattr(turn.reply_to, "until", math.inf):  # a user's own need not have a deadline
            return wanted
        self._overloaded = True
        if wanted:
            turn.reply_to.answer(_LATE)
        return False

    def let_go(self) -> None:
        """Take out all for which nobody waits."""
        for _ in range(len(self.turns)):
            turn = self.turns.popleft()
            if turn.reply_to.wanted:
                self.turns.append(turn)
            else:
                dropped(turn.reply_to)

    def empty(self, answer: Failure | InvocationFailure) -> None:
        """Answer everybody."""
        while self.turns:
            self.turns.popleft().reply_to.answer(answer)
