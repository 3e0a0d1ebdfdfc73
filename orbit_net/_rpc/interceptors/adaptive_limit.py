"""Finds the concurrency limit of one method from its latency. Sans-IO: times are arguments.

Behind a bottleneck such as a connection pool, latency is proportional to concurrency (Little's law). So the limit is
the present concurrency, scaled by the ratio of a target to the present latency, as in the gradient algorithm of
Netflix's concurrency-limits. The target here is halfway between the unloaded latency and the callers' timeout.
"""

from __future__ import annotations

from math import exp, inf
from typing import Final

_MIN_LIMIT: Final = 4
_CALM: Final = 2.0
"""Timeouts without a rejection after which the limit is lifted."""


class _Means:
    """Means that decay with time. Each call weighs as much as it lasted, so that cache hits hide no queue."""

    __slots__ = ("_at", "_weight", "values")

    def __init__(self, size: int) -> None:
        self.values = [0.0] * size
        self._weight = 0.0
        self._at = -inf

    def add(self, now: float, period: float, latency: float, *others: float) -> list[float]:
        self._weight = self._weight * exp(min(0.0, self._at - now) / period) + latency
        self._at, share = now, latency / self._weight
        self.values = [old + share * (new - old) for old, new in zip(self.values, (latency, *others), strict=True)]
        return self.values


class AdaptiveLimit:
    """The limit of one method. It is infinite until latency has risen with concurrency to above the target."""

    def __init__(self) -> None:
        self.limit = inf
        self.active = 0
        self._recent, self._history = _Means(3), _Means(5)
        self._unloaded = inf
        self._pressed_at = -inf
        self._patience = 0.0
        self._before = 0.0, 0.0  # the latency and concurrency when the latency last exceeded the target

    def enter(self, now: float) -> int:
        """Admit a call and return the concurrency with it, or reject it and return 0."""
        if now - self._pressed_at > self._patience:
            self.limit = inf
        if self.active >= self.limit:
            self._pressed_at = now
            return 0
        self.active += 1
        return self.active

    def record(self, now: float, latency: float, concurrency: int, timeout: float | None) -> None:
        """Adapt to a call that has finished or timed out. ``concurrency`` is the result of its :meth:`enter`."""
        latency = max(latency, 1e-6)
        if timeout is None:
            timeout = 1 + 3 * min(self._unloaded, latency)
        elif latency >= timeout:
            latency *= 2  # it would have taken longer
        period = max(self._recent.values[2] or timeout, 0.01)
        self._history.add(now, 5 * period, latency, concurrency, latency**2, concurrency**2, latency * concurrency)
        latency, load, timeout = self._recent.add(now, period / 4, latency, concurrency, timeout)
        self._unloaded = min(self._unloaded, latency)
        target = (self._unloaded + timeout) / 2
        fitting = max(_MIN_LIMIT, load * target / latency)
        if latency <= target:
            self._before = 0.0, 0.0
            self.limit = inf if self.limit == inf else fitting
        elif self.limit < inf or (load > _MIN_LIMIT and self._is_queueing()):
            if self.limit == inf or not self._before[0] or latency > 1.25 * self._before[0]:
                self._before = latency, load
            self.limit = min(self.limit, fitting)
            self._pressed_at, self._patience = now, _CALM * timeout
            if 0.9 * self._before[0] < latency < timeout and load < max(self._before[1] / 2, _MIN_LIMIT + 0.5):
                # Fewer calls did not help: the method itself has become slower.
                self._unloaded, self._history = latency, _Means(5)

    def _is_queueing(self) -> bool:
        """Return whether latency correlates with concurrency. That of a long poll or of a slow method does not."""
        latency, load, latency_squared, load_squared, product = self._history.values
        covariance = product - latency * load
        variances = (latency_squared - latency**2) * (load_squared - load**2)
        return covariance > 0.01 * latency * load and covariance**2 > 0.5 * variances
