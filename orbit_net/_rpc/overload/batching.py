"""Detects that the calls of a spaced method share their work, and then starts them together. Sans-IO.

The problem
-----------

In a group commit, a data loader or a single-flight cache, one call computes for all that are running. :mod:`.spacing`
starts calls one at a time. Each batch then has one call, which confirms the cost that spacing has predicted. A server
that could commit 1,000 entries a second manages 16, and sheds the rest.

The idea
--------

Only calls that run together can show that they share work. So when calls are waiting, twice as many as usual start
together once: a *probe*. If this group costs less per call than expected, the next may be four times as wide, and so
on. The width stays once groups no longer fill it. The method returns to spacing if a full group is no cheaper, a wider
one is dearer, or a narrower one stalls the loop for much longer.

One cheap call is no such evidence, because it may be a cache hit. Hits are as common in a wide group as in a narrow
one, so they do not lower the cost per call. A cache that is warming up does lower it. So the width is forgotten
after four groups in a row that had only hits.

A narrow probe can miss shared work, as when consecutive calls use different shards. So a failed probe is followed by a
wider one. That happens after a backoff, or immediately if spacing is about to make calls miss their deadlines.

An example
----------

A commit takes 60 ms, whatever its size, and 100 calls without a deadline arrive together::

    t = 0       2 calls start. They cost 30 ms each, and not 60.
    t = 0.06    8 calls start, and cost 7.5 ms each.
    t = 0.12    32 calls start, and cost 1.9 ms each.
    t = 0.18    The other 58 start. So will all calls of the next such burst.

The cost
--------

If the calls share nothing, a probe holds the loop while they all compute. A wide one is sized for 0.5 s. It takes
longer if two calls do, or as a last resort before calls expire (:meth:`Backlog.urgent_width`). Beside a Raft
member, the other probes are sized to keep its heartbeats in time.
"""

from __future__ import annotations

from dataclasses import dataclass
from math import inf
from typing import Final, NamedTuple

from orbit_net._rpc.overload.limits import MISSES, NEAR_MISS

_CHEAPER: Final = 0.8
"""The share of the expected cost per call below which a group has shared work. Timings alone vary by about a tenth."""
_WIDENING: Final = 4
"""The factor by which groups grow while they get cheaper. Doubling would split a burst of 100 into six batches."""
_SECOND_WIDTH: Final = 2 * _WIDENING
"""The calls of a probe after a pair has shown nothing. That is as many as a successful pair would be followed by."""
_MAX_RISK: Final = 0.5
"""Seconds for which a group may hold the loop if it shares nothing: half of the usual timeout of a health check."""
_MAX_LAST_RESORT: Final = 2.0
"""Seconds for which a last resort may hold the loop, however long the timeouts are. Leases must outlast it."""
_BACKOFF: Final = 30
"""Seconds without a probe for each second that a failed one has computed. Probes then take 3 % of a long overload."""


class Backlog(NamedTuple):
    """The waiting calls of a spaced method.

    Attributes:
        calls: Their number.
        cost: The seconds that each is expected to compute.
        spaced: How many of them spacing lets start together.
        time_left: The seconds to the deadline of the last.
        max_probe: The seconds for which the event loop tolerates a probe that is no last resort.
    """

    calls: int
    cost: float
    spaced: int
    time_left: float
    max_probe: float

    def urgent_width(self) -> int:
        """Return the width of the probe that their deadlines justify, or 0 if spacing serves them in time."""
        if self.calls * self.cost <= self.time_left:
            return 0
        # Calls are about to be lost, so even costly ones get more than a pair.
        in_time = int(NEAR_MISS * self.time_left / self.cost)
        return max(_widest(self.cost, self.max_probe), min(self.last_resort, in_time))

    @property
    def last_resort(self) -> int:
        """The number of calls that are worth a stall of the event loop, if some would otherwise expire."""
        return min(_SECOND_WIDTH, int(_MAX_LAST_RESORT / self.cost))


@dataclass(slots=True, eq=False)
class Group:
    """The calls of a method that have started between two of its computations.

    Attributes:
        width: In a probe, the number of calls that may start without spacing.
        expected: In a probe, the seconds per call that the group has to undercut.
        next_width: In a probe for calls that may expire, the least width that follows its success.
        size: The number of calls that have started.
        pending: Those of them that have neither computed nor ended.
        computed: The seconds that the others have computed.
    """

    width: int = 0
    expected: float = inf
    next_width: int = 0
    size: int = 0
    pending: int = 0
    computed: float = 0.0

    @property
    def is_probe(self) -> bool:
        """Whether it was widened without evidence that calls share work."""
        return self.width > 0


class Batching:
    """The number of calls of one method that start together.

    Attributes:
        group: The group that starting calls join.
        cost: The seconds per call of the last group that was cheaper. Infinite unless calls share work.
    """

    def __init__(self) -> None:
        self.group = Group()
        self.cost = inf
        self._proven_size = 0
        """The size of that group."""
        self._width = 0
        """The calls of each group that start without spacing. 0 unless calls share work."""
        self._probe = Group()
        """The latest probe, unless it has succeeded."""
        self._probe_at = -inf
        self._is_urgent = False
        """Whether calls were in danger of expiring when the latest probe started."""
        self._hit_groups = 0
        """The consecutive groups that have ended while no call computed, so that none can have done their work."""

    @property
    def is_needed(self) -> bool:
        """Whether calls share work, or a probe may be about to show that."""
        return bool(self._width or self._probe.pending)

    @property
    def room(self) -> int:
        """The number of calls that may still join the group without spacing."""
        return max(0, max(self.group.width, self._width) - self.group.size)

    @property
    def is_filling(self) -> bool:
        """Whether the group has started, and has room. Its first call is spaced like any other."""
        return bool(self.group.size and self.room)

    def probe(self, now: float, backlog: Backlog) -> None:
        """Widen the group if a probe is due."""
        group = self.group
        available = group.size + backlog.calls
        if self._width or group.is_probe or available < 2 * backlog.spaced:
            return
        width = backlog.urgent_width()
        if now >= self._probe_at:
            regular = 2 * backlog.spaced
            if self._probe.computed:  # the last one has failed
                regular = max(regular, _SECOND_WIDTH)
            else:
                regular = max(regular, _WIDENING * self._probe.size)
            width = max(width, min(regular, _widest(backlog.cost, backlog.max_probe)))
        elif self._probe.pending or min(width, available) < self._least_new_width():
            return  # it would only repeat the last one
        if width <= backlog.spaced:
            return
        group.width = width
        group.expected = backlog.cost
        self._is_urgent = backlog.urgent_width() > 0
        if self._is_urgent:
            group.next_width = backlog.last_resort
        self._probe = group
        self._probe_at = now + _BACKOFF * width * backlog.cost

    def _least_new_width(self) -> int:
        """Return the width from which an urgent probe may show more than the one that has failed."""
        if self._is_urgent:
            return 2 * self._probe.size
        return min(2 * self._probe.size, _SECOND_WIDTH)  # that one tested another, lighter load

    def join(self) -> Group:
        """Count a starting call, and return its group."""
        group = self.group
        group.size += 1
        group.pending += 1
        return group

    def settle(self, now: float, group: Group | None, computed: float | None) -> None:
        """Record the seconds that a call of ``group`` has computed, or None if it was cut short."""
        if computed:
            self._hit_groups = 0
        # A wide probe that was cut short might show nothing, and is not repeated soon.
        is_probe_filling = self.group.size < _SECOND_WIDTH <= self.group.width
        if computed and self.group.size and not is_probe_filling:
            self.group = Group()
        if group is None:
            return
        group.pending -= 1
        if computed is None:
            group.size -= 1
        else:
            group.computed += computed
        if not group.pending:
            if group is self.group:
                self.group = Group()
                if group.size:
                    self._hit_groups += 1
                if self._hit_groups >= MISSES:
                    self._return_to_spacing()
            self._judge(now, group)

    def _judge(self, now: float, group: Group) -> None:
        """Widen the next groups if this one was cheaper, and otherwise return to spacing."""
        if group.size <= 1:  # it shows nothing
            if group is self._probe:
                self._allow_probe()
            return
        if group is self._probe:
            self._probe_at = now + _BACKOFF * group.computed
        elif not self._width:
            return
        elif group.size <= self._proven_size:
            proven_seconds = self.cost * self._proven_size
            if group.computed > _WIDENING * proven_seconds + _MAX_RISK:  # a group may span a few batches
                self._return_to_spacing()
            return
        if not group.computed:  # no cost to compare; a probe is then followed by a wider one
            return
        cost = group.computed / group.size
        if cost < _CHEAPER * min(group.expected, self.cost):
            self._width = self._width_after(group)
            self.cost = cost
            self._proven_size = group.size
            self._allow_probe()
        elif group.size >= self._width or _CHEAPER * cost > self.cost:
            self._return_to_spacing()

    def _width_after(self, group: Group) -> int:
        """Return the width that follows a group which was cheaper per call."""
        is_confirmed = self._width > 0 and group.size >= _SECOND_WIDTH
        if self._is_urgent and is_confirmed and _CHEAPER * group.computed <= self.cost * self._proven_size:
            # The further calls have cost nothing. Small steps would spend a burst's timeout on needless batches.
            return _WIDENING**2 * group.size
        affordable = min(_WIDENING * group.size, _widest(group.computed / group.size))
        return max(2 * group.size, group.next_width, affordable)

    def _return_to_spacing(self) -> None:
        self.cost = inf
        self._width = 0

    def _allow_probe(self) -> None:
        self._probe = Group()
        self._probe_at = -inf


def _widest(cost: float, max_probe: float = inf) -> int:
    return max(2, int(min(_MAX_RISK, max_probe) / cost))
