"""A backend's weight from its load reports (gRFC A58). Does no I/O; the time is an argument."""

from __future__ import annotations

import math
from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from orbit_net._rpc.client.balancer.config import WeightedRoundRobin


class ReportedWeight:
    """The weight from the latest load report, with its blackout and expiry times."""

    __slots__ = ("_last", "_since", "_weight")

    def __init__(self) -> None:
        self._weight = 0.0
        self._since = math.inf
        self._last = -math.inf

    def report(self, now: float, *, utilization: float, qps: float, eps: float, penalty: float) -> None:
        """Record a load report. One without positive ``qps`` and ``utilization`` is ignored."""
        # The last weight stays until it expires, so a briefly idle server keeps its share (gRFC A58).
        if not (0 < utilization < math.inf and 0 < qps < math.inf):
            return
        extra = eps / qps * penalty if 0 < eps < math.inf else 0.0
        self._weight = qps / (utilization + extra)
        if self._since == math.inf:
            self._since = now
        self._last = now

    def restart(self) -> None:
        """Restart the blackout period after a reconnect."""
        self._since = math.inf

    def now(self, now: float, settings: WeightedRoundRobin) -> float:
        """Return the weight, or 0 during the blackout and after expiry."""
        # After expiry, the blackout applies again (gRFC A58, "Subchannel Weights").
        if now - self._last >= settings.expiry:
            self._since = math.inf
            return 0.0
        return self._weight if now - self._since >= settings.blackout else 0.0

    def is_stale(self, now: float, settings: WeightedRoundRobin) -> bool:
        """Return whether the last report has expired."""
        return settings.expiry <= now - self._last < math.inf

    def __repr__(self) -> str:
        return f"weight {self._weight:.4g}"
