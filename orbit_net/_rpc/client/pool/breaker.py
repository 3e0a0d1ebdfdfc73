"""A circuit breaker with gradual recovery. Does no I/O; the time is an argument.

::

    CLOSED ──consecutive failures──▶ OPEN ──isolation ends──▶ HALF_OPEN ──probes succeed──▶ CLOSED
                                      ▲                          │
                                      └───────a probe fails──────┘

A half-open circuit lets one call through at first, and twice as many after each success. The other calls wait in order,
within their timeouts. They fail with UNAVAILABLE if the server is still unreachable, or if its handlers still hang. The
circuit closes once more than ``probes`` calls may run at a time.

A call is neither a failure nor a success if its caller cancels it. The same holds if it times out while it waits for a
free stream, or after it has waited behind another probe. A transaction message that times out while its node still
responds is a success, because only one actor may hang.

A call or ``get_connection`` that the circuit breaker rejects counts in the pool's statistics as a request and an error,
also in ``error_rate``, but not in the latency.

Calls wait for a free stream in one FIFO queue for each endpoint. If the pool cannot open a further connection, they use
those that work. While a new call waits for a connection, the pool tries to connect every ``retry_backoff_initial``.
"""

from __future__ import annotations

from dataclasses import dataclass
from enum import Enum
from typing import TYPE_CHECKING, Final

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
    """The state of a circuit breaker: CLOSED allows calls, OPEN rejects them, HALF_OPEN allows a few probes."""

    CLOSED = "closed"
    OPEN = "open"
    HALF_OPEN = "half-open"


@set_module("orbit_net.client")
@dataclass(frozen=True, slots=True, kw_only=True)
class BreakerPolicy:
    """Settings of a pool's per-endpoint circuit breaker. Durations are seconds or :class:`~datetime.timedelta`.

    An open circuit rejects calls for the time ``isolation``. The pool then tries to connect in the background, and
    reopens the circuit if that fails. Otherwise the circuit is half-open: one call at a time is allowed, and each
    success doubles that limit. Further calls wait, within their timeouts, and one of them starts every 0.25 s even
    without a success. If a call that hung has opened the circuit, new calls are rejected from the third of those until
    the first success. A streaming call is a success as soon as the server responds, however it ends.

    Args:
        failures: Consecutive UNAVAILABLE or DEADLINE_EXCEEDED results that open the circuit. A timeout of a
            transaction message counts only if the node's connection is silent too.
        isolation: How long an open circuit rejects calls.
        max_isolation: If set, the isolation doubles on each reopening, up to this value.
        probes: The circuit closes once the limit on concurrent calls exceeds this.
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
        """Return how many seconds the breaker stays open, after ``openings`` earlier openings without a recovery."""
        if self.max_isolation is None:
            return self.isolation
        return min(self.isolation * 2.0 ** min(openings, 64), self.max_isolation)


_CLOSED, _HALF_OPEN = BreakerState.CLOSED, BreakerState.HALF_OPEN  # hot path: lookups on an enum are slow

_NEW_PROBE: Final = 0.5
"""Seconds that a probe gets to connect while calls wait for it: TCP, TLS and SETTINGS at a round trip of 150 ms."""
_FIRST_PROBES: Final = 3
"""Probes that may start before the first success while new calls still wait: one or two may be slow by chance."""


class CircuitBreaker:
    """The circuit breaker of one endpoint. ``on_move(before, after)`` reports state changes and must not raise.

    A call gets a ticket from :meth:`begin` and passes it back with its result. Results of calls that started before the
    last state change are ignored.
    """

    __slots__ = (
        "_allowance",
        "_deadline",
        "_failures",
        "_generation",
        "_has_hung",
        "_last_probe",
        "_on_move",
        "_openings",
        "_policy",
        "_probing",
        "_unanswered",
        "_unanswered_since",
        "state",
    )

    def __init__(
        self, policy: BreakerPolicy, on_move: Callable[[BreakerState, BreakerState], None] | None = None
    ) -> None:
        self.state = BreakerState.CLOSED
        self._policy = policy
        self._on_move = on_move
        self._generation = 0
        self._failures = 0
        self._openings = 0
        self._deadline = 0.0
        self._allowance = 0
        self._probing = 0
        self._last_probe = 0.0
        self._unanswered = 0  # the probes that have started since the last success
        self._unanswered_since = 0.0
        self._has_hung = False  # whether a timeout or a slow probe has opened the circuit

    def refuses(self, now: float) -> bool:
        """Return whether the circuit rejects calls now. Does not consume a probe."""
        return self.state is BreakerState.OPEN and now < self._deadline

    def isolated(self, now: float) -> float | None:
        """Return the remaining isolation in seconds; None unless the circuit is open."""
        return max(0.0, self._deadline - now) if self.state is BreakerState.OPEN else None

    def begin(self, now: float) -> int | None:
        """Return a ticket if a call may start, else None."""
        # The ticket is the current generation. A call that started before an outage may time out after the recovery,
        # and must not reopen the circuit.
        if self.state is _CLOSED:
            return self._generation
        if self.refuses(now):
            return None
        if self.state is BreakerState.OPEN:
            self._enter(BreakerState.HALF_OPEN)
            self._allowance, self._probing = 1, 0
            self._unanswered = 0
        elif self._probing >= self._allowance and now < self._last_probe + self._policy.isolation:
            return None  # but a probe that outlasts the isolation does not block further probes
        self._last_probe = now
        return self.add_probe(now)

    def add_probe(self, now: float) -> int:
        """Return a ticket of the half-open circuit, whatever its limit."""
        self._probing += 1
        if not self._unanswered:
            self._unanswered_since = now
        self._unanswered += 1
        return self._generation

    def has_new_probe(self, now: float) -> bool:
        """Return whether the latest probe of :meth:`begin` may still be connecting to a healthy peer."""
        return now < self._last_probe + _NEW_PROBE

    def is_stalled(self, now: float) -> bool:
        """Return whether the peer's handlers seem to hang.

        If they hung when the circuit opened, a few unanswered probes before the first success show that. Otherwise they
        may only be slow, and it takes as many as open a circuit, for as long as an isolation.
        """
        if self._has_hung and self._allowance == 1 and self._unanswered >= _FIRST_PROBES:
            return True
        return self._unanswered >= self._policy.failures and now >= self._unanswered_since + self._policy.isolation

    @property
    def is_first_probe(self) -> bool:
        """Whether the half-open circuit has allowed exactly one call so far."""
        return self.state is _HALF_OPEN and self._allowance == self._unanswered == 1

    def connected(self, ticket: int) -> None:
        """Record that a probe has reached the peer without a call. That frees its slot, but proves no success."""
        if ticket == self._generation:
            self._probing -= 1
            self._unanswered = 0

    def succeeded(self, ticket: int) -> None:
        """Record that the endpoint responded."""
        if ticket != self._generation:
            return
        self._failures = 0
        if self.state is _HALF_OPEN:
            self._probing -= 1
            self._unanswered = 0
            # Ramp up gradually, so that a backlog does not overload a node that has just restarted.
            self._allowance *= 2
            if self._allowance > self._policy.probes:
                self._openings = 0
                self._enter(BreakerState.CLOSED)

    def failed(self, ticket: int, now: float, *, is_timeout: bool = False) -> None:
        """Record that the endpoint did not respond. Any resulting isolation starts at ``now``."""
        if ticket != self._generation:
            return
        self._failures += 1
        if self.state is BreakerState.HALF_OPEN or self._failures >= self._policy.failures:
            self._deadline = now + self._policy.length(self._openings)
            self._openings += 1
            self._has_hung = is_timeout or self._unanswered >= _FIRST_PROBES
            self._enter(BreakerState.OPEN)

    def abandoned(self, ticket: int) -> None:
        """Record that a call ended without a result, which frees its probe slot."""
        if ticket == self._generation and self.state is BreakerState.HALF_OPEN:
            self._probing -= 1

    def _enter(self, state: BreakerState) -> None:
        before, self.state = self.state, state
        self._generation += 1
        self._failures = 0
        if self._on_move is not None and before is not state:
            self._on_move(before, state)

    def __repr__(self) -> str:
        if self.state is BreakerState.HALF_OPEN:
            return f"<CircuitBreaker half-open, {self._probing} of {self._allowance} probes>"
        return f"<CircuitBreaker {self.state.value}, {self._failures} failures>"
