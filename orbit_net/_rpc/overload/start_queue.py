"""Decides when work may run on a busy event loop, and in which order. Sans-IO: durations are arguments.

The problem
-----------

An event loop runs everything that is ready in one pass. Answering a ping, sending a Raft heartbeat or saving a state
takes several passes, so long passes delay them all. If 100 handlers of 20 ms start in one pass, the node is silent for
2 s.

The idea
--------

The queue keeps an *allowance*: how much more time the loop may spend on starting calls. Each call that starts spends
some of the allowance, and each pass of the loop adds to it. A call that finds the allowance used up takes a
:class:`Ticket` and waits. When there is allowance again, the queue releases a batch of tickets: a *round*.

Only passes renew the allowance, never a timer. An idle loop runs its passes quickly, so a call does not wait for the
allowance while the loop has nothing to do. And calls still start if the clock is frozen, as in some tests.

The allowance covers only the time up to a call's first await. If a method computes after an await, :mod:`.spacing` also
starts its calls at intervals. Between two such starts, the queue skips that method's waiting calls, and starts other
work instead.

An example
----------

The 100 calls of 20 ms arrive together at an idle loop, whose allowance is 10 ms.

1. The first call starts, and leaves an allowance of -10 ms. The other 99 take tickets.
2. Each pass adds 2 ms to the allowance. After six passes the allowance is 2 ms, and a round starts the second call.
3. That call leaves -18 ms, so the third call starts ten passes later, and so on.

The passes between two calls are nearly empty, and take microseconds. So the batch still takes about 2 s, but a ping
that arrives meanwhile is answered between two calls.

The cost
--------

The queue lets other tasks run between queued calls, and does not always start the oldest call first. So some calls
finish later than they would without the queue. Two rules bound that delay, by reserving a minimum share of the loop's
time for queued work:

- Queued work gets two thirds of the loop's time when other tasks are busy too.
- Of that time, two thirds go to the oldest work. In the remaining third, connections take turns.

Work that gets two thirds of the time takes 1.5 times as long. The two shares multiply, so queued work takes at most
about 2.25 times as long as without this queue.

The order of waiting calls
--------------------------

The queue needs both orders, by age and by turns. With age alone, a client that sends a large batch would starve the
other clients. With turns alone, a burst on one of ten busy connections would get only a tenth of the time.

With hundreds of busy connections, even the wait for a first turn is long. So a small request (up to 4 KiB) gets
priority if its connection had nothing waiting. That priority applies in half of the rounds in which connections take
turns.
"""

from __future__ import annotations

from dataclasses import dataclass
from enum import IntEnum
from itertools import chain, zip_longest
from math import inf
from typing import TYPE_CHECKING, Final, NamedTuple

from orbit_net._base.lru import BoundedDict
from orbit_net._rpc.burst import BUDGET, MAX_SHARE, ROUND_GROWTH, share_beside
from orbit_net._rpc.overload.limits import Kind, Outcome, WaitLimit, has_timed_out
from orbit_net._rpc.overload.spacing import Spacing

if TYPE_CHECKING:
    from collections.abc import Callable, Iterator

    from orbit_net._base.aio.backend import Wakeup
    from orbit_net._rpc.overload.batching import Group

MAX_KINDS: Final = 1_024
"""Entries in a table of limits. Clients choose the timeouts, and so the number of kinds."""
_PER_PASS: Final = 0.002
"""The least allowance that a pass earns, in seconds. An empty pass costs 1 to 3 % of that."""
_MAX_DEBT: Final = 0.064
"""Seconds of one long step that have to be earned back. That takes 32 passes, which is enough for a save."""
_SHARE_OF_OLDEST: Final = 2
"""Seconds that the oldest work gets for each second in which connections take turns, so that bursts finish."""
_PER_WAKEUP: Final = 0.0002
"""Seconds of other tasks for which a round may try one more ticket. A vain try costs a tenth of that."""


class Lane(IntEnum):
    """The kinds of waiting work, by priority."""

    STARTED = 0
    """Work that a started actor call waits for, such as its nested calls."""
    CALLS = 1
    BACKGROUND = 2
    """Timers and reminders."""


_ROUNDS: Final = (*[Lane.STARTED] * 3, Lane.BACKGROUND, *[Lane.STARTED] * 2, Lane.CALLS, Lane.BACKGROUND)
"""The lane that goes first in each round, so that none starves."""


@dataclass(slots=True, eq=False)
class Ticket:
    """A place in a :class:`StartQueue`.

    Attributes:
        kind: The calls with which it shares evidence of overload.
        queued: The time at which it joined this queue.
        arrived: The time from which it has waited, which for an actor's turn includes the mailbox.
        timeout: The seconds from ``arrived`` to the deadline. Infinite if there is none.
        source: The connection that sent it.
        is_small: Whether its request is small, so that decoding it cannot take long.
        waited: The seconds from ``arrived`` until it left the queue.
        wakeup: Set by the pacer while the work's task sleeps.
    """

    kind: Kind
    queued: float
    arrived: float
    timeout: float
    lane: Lane
    source: object
    is_small: bool = False
    waited: float = 0.0
    wakeup: Wakeup | None = None


class Booking(NamedTuple):
    """The seconds that a started call has booked, and the calls that have started with it."""

    seconds: float = 0.0
    group: Group | None = None


class _LaneQueue:
    """The tickets of one lane, in two orders: by age, and by connection."""

    def __init__(self) -> None:
        self.tickets: dict[Ticket, None] = {}
        self._by_source: dict[object, dict[Ticket, None]] = {}
        """The connection whose turn is next comes first."""
        self._unserved: dict[object, None] = {}
        """The connections that began to wait with a small request, and have had no turn since."""
        self._owed_to_oldest = 0.0
        self._is_taking_turns = False
        self._prefers_unserved = False

    def add(self, ticket: Ticket) -> None:
        self.tickets[ticket] = None
        if ticket.is_small and ticket.source not in self._by_source:
            self._unserved[ticket.source] = None
        self._by_source.setdefault(ticket.source, {})[ticket] = None

    def remove(self, ticket: Ticket, *, has_run: bool) -> None:
        del self.tickets[ticket]
        own = self._by_source[ticket.source]
        del own[ticket]
        if has_run or not own:
            self._unserved.pop(ticket.source, None)
        if not own:
            del self._by_source[ticket.source]
        elif has_run:  # the connection has had its turn
            self._by_source[ticket.source] = self._by_source.pop(ticket.source)

    def charge(self, seconds: float) -> None:
        """Count time that the work of the present round has used."""
        self._owed_to_oldest += _SHARE_OF_OLDEST * seconds if self._is_taking_turns else -seconds

    def in_order(self) -> Iterator[Ticket]:
        """Begin a round, and yield the tickets in its order. Both orders keep that of each connection."""
        self._is_taking_turns = self._owed_to_oldest <= 0
        if not self._is_taking_turns:
            yield from self.tickets
            return
        # Every other time, or a small call would wait for a turn of each of hundreds of busy connections.
        self._prefers_unserved = not self._prefers_unserved
        first = self._unserved if self._prefers_unserved else {}
        sources = chain(first, (source for source in self._by_source if source not in first))
        yield from (next(iter(self._by_source[source])) for source in sources)  # often enough, and cheap for many
        turns = zip_longest(*self._by_source.values())
        next(turns)
        for turn in turns:
            yield from filter(None, turn)


class StartQueue:
    """The work that waits for one event loop.

    Attributes:
        waiting: The tickets of all lanes, the oldest first.
        spacings: The bookings of the methods that compute after an await.
        booked: Those of them whose new calls must not start yet.
        allowance: The seconds of queued and starting work that may still run in this pass. The driver subtracts them.
        untimed: The seconds of the last pass in which no handler ran. The driver sets them.
        max_probe: Returns the seconds for which a probe may hold the loop.
    """

    def __init__(self) -> None:
        self.waiting: dict[Ticket, None] = {}
        self.spacings: BoundedDict[str, Spacing] = BoundedDict(MAX_KINDS)
        self.booked: set[str] = set()
        self.allowance = BUDGET
        self.untimed = 0.0
        self.max_probe: Callable[[], float] = lambda: inf
        self._granted = BUDGET
        self._lanes = [_LaneQueue() for _ in Lane]
        self._by_method: dict[str, dict[Ticket, None]] = {}
        self._limits: BoundedDict[Kind, WaitLimit] = BoundedDict(MAX_KINDS)
        self._round = 0
        self._round_at = 0.0
        self._lane = Lane.CALLS
        """The lane of the present round."""
        self._tries = [1] * len(Lane)
        """For each lane, the tickets that its next round tries."""
        self._started = 0
        self._is_spent = False
        """Whether the present round has used up the allowance."""
        self._others = 0.0

    def delay(self, now: float, lane: Lane | None = None) -> float:
        """Return how long the oldest work has waited, in one lane or in all."""
        tickets = self.waiting if lane is None else self._lanes[lane].tickets
        return now - next(iter(tickets)).queued if tickets else 0.0

    # --- tickets ---

    def add(self, ticket: Ticket) -> None:
        """Queue work. It leaves by :meth:`start` or :meth:`drop`."""
        self.waiting[ticket] = None
        self._lanes[ticket.lane].add(ticket)
        method, _ = ticket.kind
        self._by_method.setdefault(method, {})[ticket] = None

    def is_overdue(self, ticket: Ticket, now: float) -> bool:
        """Return whether the work has expired, or has waited so long that it is shed."""
        if now - ticket.arrived >= ticket.timeout:
            return True
        # As of the last round. The oldest call is always close to the limit, and a round must not lose its choice.
        limit = self._limits.get(ticket.kind)
        return limit is not None and limit.sheds(self._round_at, self._round_at - ticket.arrived)

    def start(self, ticket: Ticket, now: float) -> None:
        """Remove the ticket of work that runs now."""
        self._started += 1
        self._remove(ticket, now, has_run=True)

    def drop(self, ticket: Ticket, now: float, *, is_cancelled: bool) -> bool:
        """Remove the ticket of work that is overdue or cancelled. Return whether the queue is the cause."""
        self._remove(ticket, now, has_run=False)
        outcome = Outcome(ticket.waited, ticket.waited, ticket.timeout, is_cancelled)
        if outcome.is_miss:
            self.record(ticket, now, outcome)
        return not is_cancelled or has_timed_out(ticket.waited, ticket.timeout)

    def record(self, ticket: Ticket, now: float, outcome: Outcome) -> None:
        """Count the outcome of a call that has waited here. It means nothing if the queue is gone."""
        if self.waiting:
            limit = self._limits[ticket.kind] = self._limits.get(ticket.kind) or WaitLimit()
            limit.record(now, outcome)

    def _remove(self, ticket: Ticket, now: float, *, has_run: bool) -> None:
        ticket.waited = now - ticket.arrived
        del self.waiting[ticket]
        self._lanes[ticket.lane].remove(ticket, has_run=has_run)
        method, _ = ticket.kind
        del self._by_method[method][ticket]
        if not self._by_method[method]:
            del self._by_method[method]
        if not self.waiting:
            self._limits.clear()

    # --- bookings ---

    def book(self, method: str, now: float, real_now: float, first_step: float) -> Booking:
        """Book the time that a starting call of a method in ``spacings`` will compute for after its ``first_step``."""
        spacing = self.spacings[method]
        seconds = spacing.book(now, real_now)
        # A call that has done its work before the await would seem to have had it done by another.
        group = spacing.batching.join() if first_step < BUDGET else None
        if seconds and spacing.opens_at > now:
            self.booked.add(method)
        if self.waiting:
            self._lanes[self._lane].charge(min(seconds, MAX_SHARE))
        return Booking(seconds, group)

    def settle(self, method: str, now: float, real_now: float, booking: Booking, computed: float | None) -> None:
        """Settle the booking of a call, as in :meth:`Spacing.settle`. That creates or removes its method's spacing."""
        spacing = self.spacings.get(method) or Spacing(now, real_now)
        spacing.settle(now, booking.seconds, computed, booking.group)
        if spacing.is_needed(has_backlog=method in self._by_method):
            self.spacings[method] = spacing
        else:
            self.spacings.pop(method, None)

    def opens_at(self, method: str) -> float:
        """Return the time from which a new call of a method may start."""
        spacing = self.spacings.get(method)
        return -inf if spacing is None else spacing.opens_at

    # --- passes and rounds ---

    def end_pass(self, seconds: float) -> None:
        """Renew the allowance after a pass of the event loop that took ``seconds``."""
        used = self._granted - self.allowance
        self._is_spent = self._is_spent or self.allowance <= 0
        self._others = max(0.0, seconds - used)
        earned = max(_PER_PASS, share_beside(self._others))
        most = BUDGET
        if self.waiting:
            self._lanes[self._lane].charge(min(used, MAX_SHARE))
            most = MAX_SHARE
        carried_over = max(self.allowance, -_MAX_DEBT)
        self.allowance = min(carried_over + earned, most)
        self._granted = self.allowance

    def next_round(self, now: float) -> list[Ticket]:
        """Return the tickets that should try to run, and the overdue ones among them."""
        self._plan_tries()
        self._round_at = now
        self._round = (self._round + 1) % len(_ROUNDS)
        self._report_backlogs(now)
        for lane in dict.fromkeys((_ROUNDS[self._round], *Lane)):
            if self._lanes[lane].tickets and (chosen := self._choose(lane, now)):
                self._lane = lane
                return chosen
        return []

    def _report_backlogs(self, now: float) -> None:
        """Report to each spaced method how many of its calls wait, so that it can try starting them together."""
        for method, tickets in self._by_method.items():
            if (spacing := self.spacings.get(method)) is not None:
                spacing.set_share(share_beside(self.untimed))
                # An impatient call behind a patient batch gets its connection's turn, and so justifies no wide probe.
                oldest = next(iter(tickets))
                newest = next(reversed(tickets))
                deadline = max(oldest.arrived + oldest.timeout, newest.arrived + newest.timeout)
                spacing.note_backlog(now, len(tickets), deadline - now, self.max_probe())

    def _choose(self, lane: Lane, now: float) -> list[Ticket]:
        chosen = []
        tries = self._tries[lane]
        room: dict[str, float] = {}
        for ticket in self._lanes[lane].in_order():
            if ticket.wakeup is None:  # its task has been woken, and has not run yet
                continue
            if self.is_overdue(ticket, now):
                chosen.append(ticket)
                continue
            method, _ = ticket.kind
            if method not in room:
                spacing = self.spacings.get(method)
                room[method] = inf if spacing is None or lane is Lane.STARTED else spacing.room(now)
                if spacing is not None:
                    tries = max(tries, spacing.batching.room)  # a batch may collect the calls of one pass only
            if room[method]:
                room[method] -= 1
                chosen.append(ticket)
                tries -= 1
                if not tries:
                    break
        return chosen

    def _plan_tries(self) -> None:
        """Size the next round of the last round's lane. The cost of work is not known before it has run.

        A ticket that is tried in vain keeps its place, so a wrong size costs only time.
        """
        tries = self._started
        if not (self._is_spent and self._started):
            # Doubling alone would take many passes, which matters if they are long.
            tries = max(ROUND_GROWTH * self._started, int(self._others / _PER_WAKEUP))
        self._tries[self._lane] = max(1, tries)
        self._started = 0
        self._is_spent = False
