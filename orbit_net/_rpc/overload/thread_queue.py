"""Applies a :class:`~orbit_net._rpc.overload.limits.WaitLimit` to the queue of an executor, which we cannot see."""

from __future__ import annotations

from typing import Final

from orbit_net._base.observe.topics import stopwatch
from orbit_net._rpc.burst import BUDGET
from orbit_net._rpc.overload.limits import Outcome, WaitLimit, kind_of
from orbit_net._rpc.overload.pacer import current_pacer

_NO_WAIT: Final = BUDGET
"""Seconds within which a free thread takes a job, even if it has to wait for the interpreter's lock."""


class ThreadTicket:
    """The wait of one unary call for a handler thread. Only :meth:`start` is called in that thread."""

    __slots__ = ("_is_shed", "_kind", "_pacer", "_queued", "_queued_at", "_timeout", "_waited")

    def __init__(self, method: str, timeout: float) -> None:
        pacer = self._pacer = current_pacer()
        self._kind = kind_of(method, timeout)
        self._timeout = timeout
        self._queued_at = pacer.backend.clock()
        self._queued = stopwatch.now()  # a thread cannot read trio's clock, so it measures a duration
        self._waited: float | None = None
        self._is_shed = False

    def start(self) -> bool:
        """Return whether the call may run, now that it has a thread."""
        waited = self._waited = stopwatch.now() - self._queued
        limit = self._pacer.thread_limits.get(self._kind)
        if limit is not None and waited < _NO_WAIT:
            limit.reset()
        self._is_shed = limit is not None and limit.sheds(self._queued_at + waited, waited)
        return not self._is_shed

    def end(self) -> None:
        """Record the outcome of the call, which has ended."""
        pacer = self._pacer
        if self._waited is not None and self._waited < _NO_WAIT:
            return
        now = pacer.backend.clock()
        elapsed = now - self._queued_at
        has_started = self._waited is not None
        waited = elapsed if self._waited is None else min(self._waited, elapsed)
        outcome = Outcome(elapsed, waited, self._timeout, is_cancelled=not has_started)
        if self._is_shed or (outcome.is_miss and not has_started):
            method, _ = self._kind
            pacer.report_shed(method, "all handler threads are busy")
        if not self._is_shed:
            limits = pacer.thread_limits
            limit = limits[self._kind] = limits.get(self._kind) or WaitLimit()
            limit.record(now, outcome)
