"""How many calls a channel has made, and what became of them: the one count that pools, channelz and users read."""

from __future__ import annotations

from time import time
from typing import TYPE_CHECKING, Final, Protocol

from orbit_net._base.public import set_module
from orbit_net.status import Status

if TYPE_CHECKING:
    from orbit_net._rpc.transport.stream import Failure


class Watcher(Protocol):
    """Who wants to know of a call's beginning and end: a pool."""

    def begun(self) -> Failure | None:
        """The call begins, unless this returns why it must not."""

    def ended(self, status: Status | None) -> None:
        """The call is over, begun or not, with ``status``, or None when its caller left before there was one."""


_ALPHA: Final = 0.1
"""The weight of a new sample in the moving average: the last twenty or so calls make nine tenths of it."""


@set_module("orbit_net.client")
class CallStats:
    """Calls that began, and how those of them that are over have ended; ``started_at`` is in seconds since the epoch.

    A call is one call however often it is tried, also when it never reached a server. One whose caller left early has
    ``failed``, and is among those that were ``left``, which are nobody's ``errors``. A call that a circuit breaker
    refuses has not begun. ``last_used`` is in the seconds of whoever counts, and ``latency`` is the moving average of
    those that he gives, 0 before the first.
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
        """The calls that failed though their callers were still there."""
        return self.failed - self.left

    def begun(self, now: float = 0.0) -> None:
        """Count a call."""
        self.started += 1
        self.started_at = time()
        self.last_used = now

    def ended(self, status: Status | None, now: float = 0.0, seconds: float | None = None) -> None:
        """Count how a call has ended, None if its caller left early; take ``seconds`` into the average unless None."""
        if status is Status.OK:
            self.succeeded += 1
        else:
            self.failed += 1
            # A user who closes a page is no failure of the server's.
            self.left += status is None or status is Status.CANCELLED
        self.last_used = now
        if seconds is not None:
            self.latency = _ALPHA * seconds + (1 - _ALPHA) * self.latency if self._sampled else seconds
            self._sampled = True

    def watch(self, watcher: Watcher | None) -> Watcher:
        """Return what counts one call, and tells ``watcher`` what it is told."""
        # That of a pool counts here itself.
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


CallTally = CallStats
