"""The health of a node's state store, as readiness, status reports, logs and metrics show it."""

from __future__ import annotations

import logging
from math import inf
from typing import TYPE_CHECKING, Final

from orbit_net._base.log.rate_limit import LogRateLimiter
from orbit_net._base.observe.topics import observed
from orbit_net._cluster.node.store_rules import WrongStore

if TYPE_CHECKING:
    from orbit_net.errors import StorageError
    from orbit_net.model import NodeId

_log: Final = logging.getLogger("orbit_net.node")

_TOLERATED: Final = 30.0
"""Seconds of an outage before the node is not ready. A failover takes less."""
_ONE_ROLLBACK: Final = 10.0
"""Seconds in which further lost saves count as the same rollback."""
_SHOWN: Final = 3_600.0
"""Seconds for which status reports show a rollback."""


class StoreHealth:
    """The results of the checks of a store. Times are seconds on one monotonic clock."""

    def __init__(self, node: NodeId) -> None:
        self.condition = "unchecked"
        """``unchecked``, or the ``outcome`` of the last ``StoreChecked``."""
        self.not_ready: str | None = None
        """Why the store makes the node unready: it is wrong, has never worked, or has been failing for long."""
        self._node = node
        self._problem: str | None = None
        self._failing_since = -inf
        self._rollback: str | None = None
        self._rollback_at = -inf
        self._gate = LogRateLimiter.for_connections()
        self._is_logged = False

    def degraded(self) -> list[str]:
        """Return why the last check failed, if it did."""
        return [] if self._problem is None else [self._problem]

    def warnings(self) -> list[str]:
        """Return the evidence of a recent rollback."""
        return [] if self._rollback is None else [self._rollback]

    def record(self, now: float, failure: StorageError | None, unwritable: str | None, lost: str | None) -> None:
        """Record a check: its error, that of the last test write, and its evidence of lost saves."""
        is_rollback = lost is not None and now - self._rollback_at >= _ONE_ROLLBACK
        if is_rollback:
            _log.error(
                "%s found that its state store has gone back in time, and reloads its actors: %s", self._node, lost
            )
            self._rollback, self._rollback_at = f"the state store has gone back in time, and lost saves: {lost}", now
        elif now - self._rollback_at > _SHOWN:
            self._rollback = None
        before = self._problem
        if isinstance(failure, WrongStore):
            self.condition, self._problem = "wrong_store", f"wrong state store: {failure}"
            if self._problem != before:
                _log.error("%s rejects durable actors: %s", self._node, self._problem)
                self._is_logged = True
        elif failure is not None or unwritable is not None:
            self.condition = "unwritable" if failure is None else "unavailable"
            self._problem = f"the state store is {self.condition}: {failure or unwritable}"
            if self._gate.count(now):
                _log.warning("%s failed to check its state store, retrying: %s", self._node, self._problem)
                self._is_logged = True
        else:
            if self._is_logged:
                _log.info("%s can use its state store again", self._node)
            self._gate.reset()
            self.condition, self._problem, self._is_logged = "ok", None, False
        self._update_readiness(now)
        if observed.actors is not None:
            from orbit_net._base.observe.actors import StoreChecked  # noqa: PLC0415 - few observe

            observed.actors.tell(StoreChecked(str(self._node), self.condition, is_rollback))

    def _update_readiness(self, now: float) -> None:
        if self.condition == "ok":
            self._failing_since = inf
        else:
            self._failing_since = -inf if self.condition == "wrong_store" else min(self._failing_since, now)
        self.not_ready = self._problem if now - self._failing_since >= _TOLERATED else None
