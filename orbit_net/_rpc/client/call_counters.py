"""Counters of started, succeeded and failed gRPC calls, shared by connection pools and channelz."""

from __future__ import annotations

from time import time
from typing import TYPE_CHECKING, Final, Protocol

from orbit_net._base.public import set_module
from orbit_net.status import Status

if TYPE_CHECKING:
    from orbit_net._rpc.transport.stream import Failure


class Watcher(Protocol):
    """A listener for the start and end of one call, such as a connection pool."""

    def begun(self) -> Failure | None:
        """Handle the start of the call. Return a failure to reject it."""

    def ended(self, status: Status | None) -> None:
        """Handle the end of the call, even one that never started. None means the caller closed it early."""


_OK: Final = Status.OK
_ALPHA: Final = 0.1
"""Weight of a new sample in the latency EWMA: the last twenty or so calls make up 90 % of it."""


@set_module("orbit_net.client")
class CallStats:
    """Counters of started, succeeded and failed calls.

    A call counts once, however many attempts it has and even if it never reached a server. A call that a circuit
    breaker rejects at its start counts for its pool, but for no channel. ``left`` counts the calls that their caller
    cancelled; they are included in ``failed``, but not in ``errors``.

    ``started_at`` is the start of the latest call, in seconds since the epoch. ``last_used`` is the time of the latest
    activity, on the clock of the pool or channel that keeps the counters. ``latency`` is a moving average in seconds, 0
    before the first sample.
    """

    __slots__ = ("_sampled", "failed", "last_used", "latency", "left", "started", "started_at", "succeeded")

    def __init__(self, now: float = 0.0) -> None:
        self.started = 0
        self.succeeded = 0
        self.failed = 0
        self.left = 0
        self.started_at = 0.0
        self.last_used = now
        self.latency = 0.0
        self._sampled = False

    @property
    def errors(self) -> int:
        """The number of failed calls, excluding those that their caller cancelled."""
        return self.failed - self.left

    def begun(self, now: float = 0.0) -> None:
        """Count a started call."""
        self.started += 1
        self.started_at = time()
        self.last_used = now

    def ended(self, status: Status | None, now: float = 0.0, seconds: float | None = None) -> None:
        """Count an ended call. ``status`` is None if its caller closed it early; ``seconds`` is a latency sample."""
        if status is _OK:
            self.succeeded += 1
        else:
            self.failed += 1
            # Cancellation by the caller is not a server error.
            self.left += status is None or status is Status.CANCELLED
        self.last_used = now
        if seconds is not None:
            self.latency = _ALPHA * seconds + (1 - _ALPHA) * self.latency if self._sampled else seconds
            self._sampled = True

    def watch(self, watcher: Watcher | None) -> Watcher:
        """Return a listener that updates these counters when one call starts and ends.

        It also forwards both notifications to ``watcher``, another such listener, if one is given.
        """
        # A pool's watcher already updates these counters.
        return _Counted(self, watcher) if watcher is None or getattr(watcher, "tally", None) is not self else watcher

    def __repr__(self) -> str:
        return f"<CallStats {self.started} started, {self.succeeded} succeeded, {self.failed} failed>"


class _Counted:
    __slots__ = ("_begun", "_tally", "_watcher")

    def __init__(self, tally: CallStats, watcher: Watcher | None) -> None:
        self._tally = tally
        self._watcher = watcher
        self._begun = False

    def begun(self) -> Failure | None:
        refusal = None if self._watcher is None else self._watcher.begun()
        if refusal is None:
            self._begun = True
            self._tally.begun()
        return refusal

    def ended(self, status: Status | None) -> None:
        if self._begun:
            self._tally.ended(status)
        if self._watcher is not None:
            self._watcher.ended(status)
