"""The time that one attempt of a call may take, where the call itself may take longer.

gRFC A6 has none; Envoy calls it *per try timeout*, and gRPC's C core knows an experimental *perAttemptRecvTimeout*.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

import anyio
from h2.errors import ErrorCodes

from orbit_net._rpc.client.response import error_of, outcome_of
from orbit_net.errors import RpcError
from orbit_net.status import Status

if TYPE_CHECKING:
    from orbit_net._rpc.client.lifecycle import Call
    from orbit_net._rpc.client.retry.call_stream import CallStream
    from orbit_net._rpc.transport.stream import Failure
    from orbit_net._rpc.transport.timers import Timer, Timers


TOO_LATE: Final = "Deadline exceeded"

_CLOCK_SLACK: Final = 0.1
"""Seconds by which a server that enforces a deadline may be ahead of our own timer."""


def status_by(failure: Failure, deadline: float | None) -> Status:
    """Return what a failure means of an attempt that was to end at ``deadline``: who cancels it then enforces that."""
    # The server has the same deadline from ``grpc-timeout``, and its clock may be a little ahead:
    #
    #     0.00 s  grpc-timeout: 1S  ──────►
    #     0.99 s                    ◄──────  RST_STREAM, CANCEL: the handler's time is up
    #     1.00 s  our own timer
    #
    # The caller's time is up, and that is what it is told; CANCELLED would say that somebody has given up.
    if failure.error_code != ErrorCodes.CANCEL or deadline is None or deadline > anyio.current_time() + _CLOCK_SLACK:
        return failure.status
    return Status.DEADLINE_EXCEEDED


def error_by(failure: Failure, cause: BaseException | None, deadline: float | None) -> RpcError:
    """Return the error to raise for the same."""
    status = status_by(failure, deadline)
    error = error_of(failure, cause) if status is failure.status else RpcError(status, TOO_LATE)
    error.__cause__ = cause
    return error


def final_status(stream: CallStream | None, failure: Failure | None, deadline: float | None) -> Status | None:
    """Return how a call has ended whose last attempt is ``stream``, or that our side has ended by ``failure``.

    None where there is no end yet.
    """
    failure = failure or (None if stream is None else stream.failure)
    if failure is not None:
        return status_by(failure, deadline)
    return None if stream is None or not stream.ended else outcome_of(stream.trailers, stream.headers).status


class AttemptTimeout:
    """Limits each attempt to ``seconds``, from when it asks for a stream, so that waiting for a connection counts.

    ``deadline`` is the end of the last attempt that began; None while the deadline of the call comes before it.
    """

    __slots__ = ("_call", "_seconds", "_timer", "_timers", "deadline")

    def __init__(self, seconds: float, timers: Timers, call: Call) -> None:
        self.deadline: float | None = None
        self._seconds = seconds
        self._timers = timers
        self._call = call
        self._timer: Timer | None = None

    def start(self) -> None:
        """Count from now; no effect while an attempt is under way."""
        if self._timer is None:
            # Where the call ends first, its own timer ends it, and there is no other attempt to be made.
            deadline, overall = anyio.current_time() + self._seconds, self._call.deadline
            self.deadline = deadline if overall is None or deadline < overall else None
            if self.deadline is not None:
                self._timer = self._timers.add(deadline, self)

    def stop(self) -> None:
        """The attempt is over."""
        if self._timer is not None:
            self._timers.cancel(self._timer)
            self._timer = None

    def expire(self) -> None:
        """The attempt has taken too long."""
        self._timer = None
        self._call.attempt_expired(self._seconds)
