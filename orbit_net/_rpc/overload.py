"""Decides when user code starts on a busy event loop, and which work is shed. Sans-IO: times are arguments.

An event loop runs everything that is ready in one pass, while pings, Raft and saves need many passes. So work starts
within a budget of time, and the rest waits in a FIFO queue.

A standing FIFO queue serves every call just too late. CoDel and adaptive LIFO avoid that by a fixed bound on the delay,
which would also fail a burst that fits its deadline. Here a method sheds only once its calls do miss their deadlines.
"""

from __future__ import annotations

from dataclasses import dataclass
from enum import IntEnum
from itertools import islice
from math import exp, inf
from typing import Any, Final

from orbit_net._base.lru import BoundedDict

SHED: Final = "the server is overloaded: the call was not executed, and is safe to retry"

BUDGET: Final = 0.01
"""Seconds of user code after which the runtime gets the event loop."""
MIN_COST: Final = 0.0005
"""Seconds of deferred work below which a method needs no profile."""
_MAX_BUDGET: Final = 0.25
_STANDING: Final = 0.02
"""Seconds of waiting below which a missed deadline is not attributed to the queue."""
_AHEAD: Final = 0.03
"""Seconds of deferred work that may be outstanding."""
_SAMPLES: Final = 8
_ESSENTIAL: Final = (
    *(f"/grpc.{name}." for name in ("health", "reflection", "channelz")),
    *(f"/orbit.{name}." for name in ("shared", "consensus", "transactions", "node")),
    "/etcdserverpb.",
    "/xds.service.orca.",
)


class Lane(IntEnum):
    """The kinds of waiting work, by priority. Each lane is FIFO."""

    STARTED = 0
    """Work that a started call waits for, such as its nested calls."""
    CALLS = 1
    BACKGROUND = 2
    """Timers and reminders."""


_ROUNDS: Final = (*[Lane.STARTED] * 3, Lane.BACKGROUND, *[Lane.STARTED] * 2, Lane.CALLS, Lane.BACKGROUND)
"""The lane that goes first in each round, so that none starves."""


class Profile:
    """The recent cost of one method, and the deadline margin that a call needs to start.

    Threads may share it: a lost update only delays the adaptation.

    Attributes:
        cost: The least that a recent call has cost, in seconds.
        deferred: The seconds for which a typical call holds the event loop after its first await.
    """

    __slots__ = ("_margin", "_queued_at", "_samples", "cost", "deferred")

    def __init__(self) -> None:
        self.cost = self.deferred = self._margin = 0.0
        self._queued_at = -inf
        self._samples: tuple[tuple[float, float], ...] = ()

    def margin(self, now: float) -> float:
        """Return the seconds to reserve for awaits and the network, which only missed deadlines reveal."""
        return self._margin if now - self._queued_at < 1 + 2 * self.cost else 0.0

    def sheds(self, now: float, waited: float, timeout: float) -> bool:
        """Return whether a call that has waited so long can no longer finish, and count it if so."""
        if waited < _STANDING:
            return False
        if margin := self.margin(now):  # it lasts while the queue stands, and decays over ten timeouts
            margin *= exp(min(0.0, self._queued_at - now) / (10 * max(timeout, _STANDING)))
        self._margin, self._queued_at = margin, now
        if waited + max(min(self.cost, timeout / 2), min(0.7 * self._margin, 0.9 * timeout)) < timeout:
            return False
        self.note_shed(now, timeout)
        return True

    def note_shed(self, now: float, timeout: float) -> None:
        """Count a call that was refused, or that expired while it waited."""
        self._raise_margin(now, 0.02 * timeout, 0.5 * timeout)

    def note_late(self, now: float, waited: float, timeout: float) -> None:
        """Count a call that started and missed its deadline."""
        if waited >= max(_STANDING, 0.1 * timeout):
            self._raise_margin(now, 0.05 * timeout, 0.9 * timeout)

    def note_done(self, cost: float, deferred: float = 0.0) -> None:
        """Count a call that ran to its end."""
        samples = self._samples = (*self._samples[1 - _SAMPLES :], (cost, deferred))
        if len(samples) >= 3:
            costs, later = zip(*samples, strict=True)
            # Without the slowest, which may have imported a module or met the garbage collector.
            self.cost, self.deferred = min(costs), (sum(later) - max(later)) / (len(later) - 1)

    def _raise_margin(self, now: float, step: float, limit: float) -> None:
        margin = self.margin(now)
        self._margin, self._queued_at = max(margin, min(margin + step, limit)), now


@dataclass(slots=True, eq=False)
class Ticket:
    """A place in a :class:`StartQueue`. ``timeout`` is infinite for work without a deadline."""

    profile: Profile
    arrived: float
    timeout: float
    lane: Lane = Lane.CALLS
    waited: float = 0.0
    waiter: Any = None


class StartQueue:
    """The work that waits to start on one event loop.

    Attributes:
        starting: The seconds that the work of this round took up to its first await, which the driver adds.
        budget: The limit of ``starting``.
        reserved_until: The time until which started work is expected to occupy the loop after its awaits.
    """

    def __init__(self) -> None:
        self.waiting: dict[Ticket, None] = {}
        self.profiles: BoundedDict[str, Profile] = BoundedDict(1_024)
        self.starting = 0.0
        self.budget = BUDGET
        self.reserved_until = -inf
        self._lanes: list[dict[Ticket, None]] = [{} for _ in Lane]
        self._taken = [0] * len(Lane)
        self._round = 0
        self._interval = 0.0  # between two starts of calls from the queue, smoothed
        self._started_at = self._burst_at = -inf

    def profile(self, name: str) -> Profile:
        """Return the profile of a method."""
        if (profile := self.profiles.get(name)) is None:
            profile = self.profiles[name] = Profile()
        return profile

    def delay(self, now: float) -> float:
        """Return how long the oldest work has waited."""
        return now - next(iter(self.waiting)).arrived if self.waiting else 0.0

    def hold(self, now: float) -> float:
        """Return the seconds until the deferred work allows another start."""
        seconds = max(0.0, self.reserved_until - _AHEAD - now)
        return 0.0 if seconds and self.waiting and self._is_tight_burst(now) else seconds

    def _is_tight_burst(self, now: float) -> bool:
        """Return whether the queue fits its deadline only without holding, which may cost a quarter of the capacity."""
        first = next(iter(self.waiting))
        left, backlog = first.arrived + first.timeout - now, len(self.waiting) * first.profile.deferred
        # Sustained load would look like one burst after another.
        is_new = now - self._burst_at > 2 * first.timeout and now - first.arrived < first.timeout / 10
        if is_new and backlog < left < 1.5 * backlog and not first.profile.margin(now):
            self._burst_at = now
        return first.arrived <= self._burst_at

    def reserve(self, now: float, seconds: float) -> None:
        """Reserve time for the deferred work of a call, or with negative ``seconds`` return what it did not use."""
        # Only half: calls that start together also wait together, and would leave the loop idle.
        self.reserved_until = max(self.reserved_until, now) + seconds / 2

    def add(self, name: str, now: float, timeout: float, lane: Lane = Lane.CALLS) -> Ticket | None:
        """Queue a call. Return None instead if calls like it are failing, and it would wait as long."""
        profile = self.profile(name)
        margin, wait = profile.margin(now), len(self._lanes[lane]) * self._interval
        if lane is Lane.CALLS and margin >= timeout / 4 and wait > max(_STANDING, timeout - margin):
            profile.note_shed(now, timeout)
            return None
        ticket = Ticket(profile, now, timeout, lane)
        self.waiting[ticket] = self._lanes[lane][ticket] = None
        return ticket

    def next_round(self, paused: float) -> list[Ticket]:
        """Renew the budget after other tasks have had ``paused`` seconds, and return the tickets that should try."""
        # Other tasks may be busy too. Work then still gets half of the time.
        self.starting, self.budget = 0.0, min(max(BUDGET, paused), _MAX_BUDGET)
        self._round = (self._round + 1) % len(_ROUNDS)
        lane = next((one for one in (_ROUNDS[self._round], *Lane) if self._lanes[one]), Lane.CALLS)
        count, self._taken[lane] = 2 * self._taken[lane] + 1, 0
        return list(islice(self._lanes[lane], count))

    def take(self, ticket: Ticket, now: float) -> bool | None:
        """Return True to start the work, False to shed it, or None if it keeps its place for a later round."""
        waited = ticket.waited = now - ticket.arrived
        starts = not ticket.profile.sheds(now, waited, ticket.timeout) and waited < ticket.timeout
        if starts:
            if self.starting >= self.budget or (ticket.lane is not Lane.STARTED and self.hold(now)):
                return None
            if ticket.lane is Lane.CALLS:
                self._interval += (now - max(self._started_at, ticket.arrived) - self._interval) / 32
                self._started_at = now
        self._taken[ticket.lane] += 1
        del self.waiting[ticket], self._lanes[ticket.lane][ticket]
        return starts

    def withdraw(self, ticket: Ticket, now: float) -> bool:
        """Remove the ticket of a cancelled call, and return whether it has expired in the queue."""
        del self.waiting[ticket], self._lanes[ticket.lane][ticket]
        expired = now - ticket.arrived > _STANDING and has_timed_out(now - ticket.arrived, ticket.timeout)
        if expired:
            ticket.profile.note_shed(now, ticket.timeout)
        return expired


class Burst:
    """Decides when a task that handles messages without waiting must yield to the event loop."""

    __slots__ = ("_count", "_until")

    def __init__(self) -> None:
        self._count = 0
        self._until = inf

    def is_over(self, now: float) -> bool:
        """Count a message, and return whether to yield before it: after 64 messages, or when the budget is used."""
        self._count += 1
        if self._count == 1:
            self._until = now + BUDGET
        elif self._count >= 64 or now > self._until:
            self._count = 0
            return True
        return False


def has_timed_out(elapsed: float, timeout: float) -> bool:
    """Return whether a call was cancelled for its timeout. The client's timer starts before the server's."""
    return elapsed > 0.8 * timeout


def is_essential(path: str) -> bool:
    """Return whether a gRPC method keeps the system alive or shows its state, so that it is never queued or shed."""
    return path.startswith(_ESSENTIAL)
