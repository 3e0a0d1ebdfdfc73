"""Call records: the low-overhead interface through which metrics and traces observe gRPC calls.

An event object for each stage of a call would cost more than most of the stages themselves. Instead, each call has one
record. A subscriber is notified when the call starts, may attach a :class:`CallObserver` to it, and reads the record
when the call ends. :mod:`orbit_net._base.observe.call_events` builds events on top of this.
"""

from __future__ import annotations

import logging
from time import monotonic
from typing import TYPE_CHECKING, Any, Final, Protocol

from orbit_net._base.aio.user_errors import reraise_fatal
from orbit_net._base.log.rate_limit import OUTAGE, LogRateLimiter

if TYPE_CHECKING:
    from collections.abc import MutableSequence, Sequence

    from orbit_net._base.observe.calls import Side
    from orbit_net.status import Status


_log: Final = logging.getLogger("orbit_net.observe")
_failing: Final[dict[type[Any], LogRateLimiter]] = {}


class AttemptRecord(Protocol):
    """One attempt of a call. On a server, the call is its own single attempt.

    ``number`` counts from 1. ``previous``, ``transparent`` and ``peer`` are as in
    :class:`~orbit_net.observe.AttemptStarted`. ``waited`` is the delay since the preceding failure, None for first
    attempts and hedges. Headers appended to ``fields`` at the start are sent. Byte counts are of compressed messages;
    messages are counted only if the call's ``tells`` is set. ``status`` and ``seconds`` are set at the end.
    """

    number: int
    previous: int
    transparent: bool
    waited: float | None
    peer: Any
    fields: MutableSequence[tuple[bytes, bytes]]
    sent: int
    sent_bytes: int
    received: int
    received_bytes: int
    status: Status
    seconds: float


class CallRecord(Protocol):
    """One call, on a client or a server.

    At its start, a subscriber may append to ``observers``, set ``tells`` to be notified of each message, and on a
    client set ``added`` to header fields that every attempt sends. ``status`` and the attributes after it are set at
    the end.
    """

    side: Side
    observers: list[CallObserver]
    tells: bool
    added: Sequence[tuple[bytes, bytes]]

    @property
    def method(self) -> str:
        """The method path."""

    @property
    def target(self) -> str:
        """The channel's target; "" on a server."""

    @property
    def fields(self) -> Sequence[tuple[bytes, bytes]]:
        """The request's header fields, on a server."""

    @property
    def is_grpcio(self) -> bool:
        """Whether the call uses the grpcio adapter's channel or server, where grpcio's instrumentation sees it."""

    @property
    def registered(self) -> bool:
        """Whether the method name is safe as a metric label; see :class:`~orbit_net.observe.CallStarted`."""

    @property
    def peer(self) -> Any:
        """The peer. On a client that of the last attempt, or None without one."""

    @property
    def attempts(self) -> Sequence[AttemptRecord]:
        """The attempts of a finished client call; empty on a server."""

    @property
    def last(self) -> AttemptRecord | None:
        """The only attempt, if it ended the call. It is then reported with the call instead of separately."""

    status: Status
    message: str | None
    seconds: float
    sent_bytes: int
    received_bytes: int


class CallObserver:
    """Callbacks for the calls whose ``observers`` contain this object. They must not block."""

    __slots__ = ()

    def delayed(self) -> None:
        """The call waits for its first stream."""

    def retried(self, delay: float, status: Status) -> None:
        """An attempt has failed with ``status``, and another one follows in ``delay`` seconds."""

    def attempt_begun(self, attempt: AttemptRecord, /) -> None:
        """The headers of an attempt are about to be sent. Client only, as :meth:`attempt_ended`."""

    def attempt_ended(self, attempt: AttemptRecord, /) -> None:
        """An attempt has ended, other than the ``last`` of its call."""

    def message_sent(self, attempt: AttemptRecord, size: int, compressed_size: int) -> None:
        """A message was queued, and counted."""

    def message_received(self, attempt: AttemptRecord, size: int, compressed_size: int) -> None:
        """A message was consumed, and counted."""

    def handler_failed(self, error: BaseException, /) -> None:
        """The handler has raised an exception that is no status. Server only."""

    def ended(self, call: CallRecord, /) -> None:
        """The call has ended."""


def log_failure(gate: LogRateLimiter, observer: object, what: str, error: BaseException) -> None:
    """Log an observer's exception, rate-limited by ``gate``. Fatal exceptions propagate."""
    reraise_fatal(error)
    failures = gate.count(monotonic())
    if failures:
        text = "the observer %r failed on %s (%d failures since the last report)"
        _log.error(text, observer, what, failures, exc_info=error)


def failed(observer: object, error: BaseException) -> None:
    """Log a call observer's exception, rate-limited per class. Fatal exceptions propagate."""
    log_failure(_failing.setdefault(type(observer), LogRateLimiter(OUTAGE)), observer, "a call", error)


def fatal(observer: object, error: BaseException) -> BaseException | None:
    """Like :func:`failed`, but return a fatal exception instead of raising it."""
    try:
        failed(observer, error)
    except BaseException as last:  # noqa: BLE001 - the caller raises it
        return last
    return None
