"""Per-attempt timeouts, and the status of an attempt that ends at its deadline.

gRPC's retry specification (gRFC A6) has no per-attempt timeout. Envoy has one, called *per try timeout*, and gRPC core
has an experimental *perAttemptRecvTimeout*.
"""

from __future__ import annotations

from math import inf
from typing import TYPE_CHECKING, Final

import anyio
from h2.errors import ErrorCodes

from orbit_net._rpc.client.response import Outcome, error_of, outcome_of
from orbit_net.errors import RpcError
from orbit_net.status import Status

if TYPE_CHECKING:
    from collections.abc import Callable

    from orbit_net._rpc.client.stream import AttemptStream
    from orbit_net._rpc.transport.stream import Failure, StreamOutcome
    from orbit_net._rpc.transport.timers import Timer, Timers


DEADLINE_MESSAGE: Final = "Deadline exceeded"

_CLOCK_SLACK: Final = 0.1
"""Seconds by which a server that enforces a deadline may be ahead of our own timer."""
_CANCELLED: Final = Status.CANCELLED  # hot path: lookups on an enum are slow
_TONIC_TIMEOUT: Final = Outcome(_CANCELLED, "Timeout expired")
"""The status with which tonic ends a call whose ``grpc-timeout`` has expired."""


def is_reached(deadline: float) -> bool:
    """Return whether ``deadline`` may have expired, here or at the server."""
    return deadline <= anyio.current_time() + _CLOCK_SLACK


def status_by(failure: Failure, deadline: float | None) -> Status:
    """Return the status for ``failure``. RST_STREAM(CANCEL) at the ``deadline`` counts as DEADLINE_EXCEEDED."""
    # The server enforces the same deadline through grpc-timeout, and its timer may fire slightly before ours.
    if failure.error_code != ErrorCodes.CANCEL or deadline is None or not is_reached(deadline):
        return failure.status
    return Status.DEADLINE_EXCEEDED


def outcome_by(stream: AttemptStream | StreamOutcome, deadline: float | None) -> Outcome:
    """Return the outcome of an ended ``stream``. CANCELLED that arrived after the ``deadline`` is DEADLINE_EXCEEDED.

    The response and our own timer race, and the result must not depend on which of them the event loop runs first.
    """
    outcome = outcome_of(stream.trailers, stream.headers)
    if outcome.status is not _CANCELLED or deadline is None:
        return outcome
    slack = _CLOCK_SLACK if outcome == _TONIC_TIMEOUT else 0.0
    is_late = getattr(stream, "ended_at", -inf) + slack >= deadline
    return Outcome(Status.DEADLINE_EXCEEDED, DEADLINE_MESSAGE) if is_late else outcome


def error_by(failure: Failure, cause: BaseException | None, deadline: float | None) -> RpcError:
    """Return the exception for ``failure``, with the status that :func:`status_by` gives."""
    status = status_by(failure, deadline)
    error = error_of(failure, cause) if status is failure.status else RpcError(status, DEADLINE_MESSAGE)
    error.__cause__ = cause
    return error


def final_status(stream: AttemptStream | None, failure: Failure | None, deadline: float | None) -> Status | None:
    """Return the status of a call from its ``failure`` or its last ``stream``; None if it has not ended."""
    failure = failure or (None if stream is None else stream.failure)
    if failure is not None:
        return status_by(failure, deadline)
    if stream is None or not stream.ended:
        return None
    status = outcome_of(stream.trailers, stream.headers).status
    return outcome_by(stream, deadline).status if status is _CANCELLED else status  # hot path: saves a function call


def final_message(stream: AttemptStream | None, failure: Failure | None) -> str | None:
    """Return the message that goes with :func:`final_status`, if there is one."""
    failure = failure or (None if stream is None else stream.failure)
    if failure is not None:
        return failure.message
    if stream is None or not stream.ended:
        return None
    return outcome_of(stream.trailers, stream.headers).message


class AttemptTimeout:
    """Limits each attempt of a call to ``seconds``, including its wait for a connection.

    ``deadline`` is that of the latest attempt; None if the call's own deadline is earlier.
    """

    __slots__ = ("_on_expiry", "_seconds", "_timer", "_timers", "deadline")

    def __init__(self, seconds: float, timers: Timers, on_expiry: Callable[[float], None]) -> None:
        self.deadline: float | None = None
        self._seconds = seconds
        self._timers = timers
        self._on_expiry: Callable[[float], None] | None = on_expiry
        self._timer: Timer | None = None

    def start(self, overall: float | None) -> None:
        """Start the timer, unless it is already running. ``overall`` is the deadline of the call."""
        if self._timer is None and self._on_expiry is not None:
            # If the call's deadline comes first, its own timer ends the attempt.
            deadline = self._timers.now() + self._seconds
            self.deadline = deadline if overall is None or deadline < overall else None
            if self.deadline is not None:
                self._timer = self._timers.add(deadline, self)

    def stop(self) -> None:
        """Stop the timer."""
        if self._timer is not None:
            self._timers.cancel(self._timer)
            self._timer = None

    def close(self) -> None:
        """Stop the timer for good, and break the reference cycle with the call."""
        self.stop()
        self._on_expiry = None

    def expire(self) -> None:
        """Abort the attempt. Called by the timer."""
        self._timer = None
        if self._on_expiry is not None:
            self._on_expiry(self._seconds)
