"""A circuit breaker: leaves an endpoint alone that fails, and comes back to it by degrees. Pure: time is an argument.

CLOSED ──failures in a row──▶ OPEN ──isolation over──▶ HALF_OPEN ──probes succeed──▶ CLOSED
                               ▲                          │
                               └───────a probe fails──────┘
"""

from __future__ import annotations

from dataclasses import dataclass
from enum import Enum
from typing import TYPE_CHECKING

from orbit_net._base.public import set_module
from orbit_net._base.validation import (
    OptionalSeconds,
    Seconds,
    invalid_argument,
    optional_seconds,
    seconds,
    settle,
    wholes,
)

if TYPE_CHECKING:
    from collections.abc import Callable


@set_module("orbit_net.client")
class BreakerState(Enum):
    """What a circuit breaker does with calls: lets them through, refuses them, or lets a few try."""

    CLOSED = "closed"
    OPEN = "open"
    HALF_OPEN = "half-open"


@set_module("orbit_net.client")
@dataclass(frozen=True, slots=True, kw_only=True)
class BreakerPolicy:
    """When an endpoint is isolated, and for how long. Times in seconds, or as :class:`~datetime.timedelta`.

    After ``failures`` in a row (five, as Orbit's documentation counts) the endpoint gets no calls for ``isolation``
    seconds; then the pool connects to it in the background, and isolates it anew when that fails. Five seconds are
    about what a restart takes, and however long an outage was, it is noticed within them that it is over. With
    ``max_isolation`` the isolation doubles each time up to that; None lets it be. When the endpoint is back, one call
    at a time is let through, with each success twice as many, and beyond ``probes`` at a time all of them.
    """

    failures: int = 5
    isolation: Seconds = seconds(5.0)
    max_isolation: OptionalSeconds = optional_seconds(None)
    probes: int = 8

    def __post_init__(self) -> None:
        wholes(self, "failures", "probes")
        settle(self, "isolation")
        settle(self, "max_isolation", optional=True)
        if self.max_isolation is not None and self.isolation > self.max_isolation:
            raise invalid_argument(
                "BreakerPolicy.isolation", self.isolation, f"at most max_isolation, {self.max_isolation:g}"
            )

    def length(self, openings: int) -> float:
        """Return the seconds of the isolation that ``openings`` without a recovery came before."""
        if self.max_isolation is None:
            return self.isolation
        return min(self.isolation * 2.0 ** min(openings, 64), self.max_isolation)


class CircuitBreaker:
    """The breaker of one endpoint; ``on_move(before, after)`` is called when it has another state, and must not raise.

    A call asks by :meth:`begin` and hands what it got to one of the methods that end it; an answer of a call that began
    before the last change of state says nothing any more.
    """

    __slots__ = (
        "_allowance",
        "_asked",
        "_failures",
        "_on_move",
        "_openings",
        "_policy",
        "_probing",
        "_turn",
        "_until",
        "state",
    )

    def __init__(
        self, policy: BreakerPolicy, on_move: Callable[[BreakerState, BreakerState], None] | None = None
    ) -> None:
        self.state = BreakerState.CLOSED
        self._policy = policy
        self._on_move = on_move
        self._turn = 0
        self._failures = 0
        self._openings = 0
        self._until = 0.0
        self._allowance = 0
        self._probing = 0
        self._asked = 0.0

    def refuses(self, now: float) -> bool:
        """Whether the endpoint is isolated now; asking uses nothing up."""
        return self.state is BreakerState.OPEN and now < self._until

    def isolated(self, now: float) -> float | None:
        """Return the seconds until the endpoint may be tried; None while its circuit is not open."""
        return max(0.0, self._until - now) if self.state is BreakerState.OPEN else None

    def begin(self, now: float) -> int | None:
        """Return the ticket of a call that may begin, or None for one that may not."""
        # The ticket is the number of the state that the call began in. Answers come late, and say something of then:
        #
        #     call A begins      five others fail: OPEN        a probe succeeds: CLOSED
        #     A has waited for its deadline, and fails only now: that was the outage, which is over
        #
        if self.state is BreakerState.CLOSED:
            return self._turn
        if self.refuses(now):
            return None
        if self.state is BreakerState.OPEN:
            self._enter(BreakerState.HALF_OPEN)
            self._allowance, self._probing = 1, 0
        elif self._probing >= self._allowance and now < self._asked + self._policy.isolation:
            return None  # a probe that takes longer than the isolation does not keep others from trying
        self._probing += 1
        self._asked = now
        return self._turn

    def succeeded(self, ticket: int) -> None:
        """The endpoint answered."""
        if ticket != self._turn:
            return
        self._failures = 0
        if self.state is BreakerState.HALF_OPEN:
            self._probing -= 1
            # By degrees: a node that has just restarted would be pushed over again by all that has waited for it.
            self._allowance *= 2
            if self._allowance > self._policy.probes:
                self._openings = 0
                self._enter(BreakerState.CLOSED)

    def failed(self, ticket: int, now: float) -> None:
        """The endpoint did not answer; an isolation that follows counts from ``now``."""
        if ticket != self._turn:
            return
        self._failures += 1
        if self.state is BreakerState.HALF_OPEN or self._failures >= self._policy.failures:
            self._until = now + self._policy.length(self._openings)
            self._openings += 1
            self._enter(BreakerState.OPEN)

    def abandoned(self, ticket: int) -> None:
        """The caller left before there was an answer, which says nothing about the endpoint."""
        # The place goes to another probe; nothing has been learnt.
        if ticket == self._turn and self.state is BreakerState.HALF_OPEN:
            self._probing -= 1

    def _enter(self, state: BreakerState) -> None:
        before, self.state = self.state, state
        self._turn += 1
        self._failures = 0
        if self._on_move is not None and before is not state:
            self._on_move(before, state)

    def __repr__(self) -> str:
        if self.state is BreakerState.HALF_OPEN:
            return f"<CircuitBreaker half-open, {self._probing} of {self._allowance} probes>"
        return f"<CircuitBreaker {self.state.value}, {self._failures} failures>"
