"""Recording of client calls and their attempts for observers (metrics and traces)."""

from __future__ import annotations

import logging
from functools import lru_cache
from time import monotonic
from typing import TYPE_CHECKING, Any, Final

from orbit_net._base.log.rate_limit import OUTAGE, LogRateLimiter
from orbit_net._base.observe.call_record import failed, fatal
from orbit_net._base.observe.topics import stopwatch
from orbit_net._base.validation import shown
from orbit_net._rpc.client.retry.attempt_timeout import outcome_by, status_by
from orbit_net._rpc.http2.metadata import encode_metadata
from orbit_net._rpc.transport.meter import Meter
from orbit_net.errors import LocalProtocolError, MetadataError
from orbit_net.status import Status

if TYPE_CHECKING:
    from collections.abc import Iterable, Sequence

    from orbit_net._base.observe.call_record import CallObserver
    from orbit_net._base.observe.calls import Side
    from orbit_net._base.observe.topics import CallAudience
    from orbit_net._rpc.client.response import Outcome
    from orbit_net._rpc.client.stream import ClientConnection, TransportStream
    from orbit_net._rpc.http2 import HeaderTemplate
    from orbit_net._rpc.http2.header_block import Field
    from orbit_net._rpc.transport.sockets.socket import Peer
    from orbit_net._rpc.transport.stream import StreamMeter, StreamOutcome

_log: Final = logging.getLogger("orbit_net.observe")


_gate: Final = LogRateLimiter(OUTAGE)

_TRACE_HEADERS: Final = frozenset({b"grpc-trace-bin", b"grpc-tags-bin"})
"""Reserved ``grpc-`` headers that observers may set (gRFC A72)."""


def sendable(fields: Iterable[Any]) -> list[Field]:
    """Return the ``fields`` that are valid request headers, and log the others."""
    good = []
    for field in fields:
        try:
            name, value = field
            fine = _may_be_added(name) and value.isascii() and value.decode().isprintable() and value.strip() == value
        except (TypeError, ValueError, AttributeError):  # not a pair of bytes
            name, fine = field[0] if isinstance(field, tuple) and field else type(field), False
        if fine:
            good.append(field)
        else:  # never log the value: it may be a secret
            _log_dropped(f"{shown(name, 80)} has an invalid name or value")
    return good


@lru_cache(maxsize=64)
def _may_be_added(name: Any) -> bool:
    if type(name) is not bytes:
        return False
    if name in _TRACE_HEADERS:
        return True
    key = name.decode("latin-1")
    try:
        encode_metadata([(key, b"" if key.endswith("-bin") else "")])
    except MetadataError:
        return False
    return True


def _log_dropped(reason: object) -> None:
    """Log, rate-limited, that a header from an observer was dropped."""
    if _gate.count(monotonic()):
        _log.error("dropped a header added by an observer: %s", reason)


_MAX_METHODS: Final = 1_024
"""Limit on distinct method names that observers retain. Only generated paths, as in a proxy, exceed it."""
_methods: Final[set[str]] = set()
# Hot path: looking a member up on its enum costs as much as a function call.
_OK: Final = Status.OK
_CANCELLED: Final = Status.CANCELLED
_EXHAUSTED: Final = Status.RESOURCE_EXHAUSTED
_DROPPED: Final[tuple[Status, str | None]] = _CANCELLED, "the call was garbage-collected before it ended"


class DefaultFields(list[tuple[bytes, bytes]]):
    """Headers that an observer adds only if the program sends none of them itself."""

    __slots__ = ()

    def is_overridden(self, headers: Sequence[Field]) -> bool:
        """Return whether ``headers`` has one of these names."""
        names = {name for name, _ in self}
        return any(header[0] in names for header in headers)


class CallRecorder:
    """The record of one call. Observers receive it at the start and at the end.

    Only the call refers to it; the attempt records that connections hold do not. So a call that is dropped without
    being closed is reported when it is garbage-collected.
    """

    __slots__ = (
        "_began",
        "_ended",
        "_followed",
        "_intercepted",
        "_request_type",
        "added",
        "attempts",
        "delivered_at",
        "ending",
        "fields",
        "last",
        "message",
        "method",
        "observers",
        "received_bytes",
        "seconds",
        "sent_bytes",
        "side",
        "status",
        "target",
        "tells",
    )

    def __init__(
        self, audience: Sequence[CallAudience], method: str, target: str, request_type: type, *, intercepted: bool
    ) -> None:
        """Notify ``audience`` that the call starts. Interested observers add themselves to ``observers``."""
        self.side: Side = "client"
        self.method = method
        self.target = target
        self._request_type = request_type
        self.fields: Sequence[Field] = ()
        self.added: Sequence[Field] = ()
        self.observers: list[CallObserver] = []
        self.tells = False
        last = None
        # Duplicated in the server: sharing it would add a function call to every observed RPC (test_cost.py).
        for one in audience:
            try:
                one.begin(self)
            except BaseException as error:  # noqa: BLE001 - an observer must not break the call
                last = fatal(one, error)
                if last is not None:
                    break
        self._ended = not self.observers
        if self.observers:
            self._intercepted = intercepted
            self._began = stopwatch.now()
            self.last: AttemptRecorder | None = None
            self._followed = 0
            self.attempts: list[AttemptRecorder] = []
            self.ending = _DROPPED
            """The final status and message."""
            self.delivered_at: float | None = None
            """When the application received the status; None until then."""
        if last is not None:
            self.end()  # the observers that saw the start also get an end
            raise last

    @property
    def is_grpcio(self) -> bool:
        """Whether the call was made through the grpcio adapter."""
        return hasattr(self._request_type, "_is_grpcio")

    @property
    def registered(self) -> bool:
        """Whether the method is among the first 1,024 called, so that it may be used as a metric label."""
        if len(_methods) < _MAX_METHODS:
            _methods.add(self.method)
        return self.method in _methods

    @property
    def peer(self) -> Peer | None:
        """The server of the latest attempt."""
        return self.attempts[-1].peer if self.attempts else None

    def emit_delay(self) -> None:
        """Notify observers that the call is waiting for its first stream."""
        for observer in self.observers:
            try:
                observer.delayed()
            except BaseException as error:  # noqa: BLE001 - see above
                failed(observer, error)

    def emit_retry(self, delay: float, status: Status) -> None:
        """Notify observers that an attempt failed with ``status`` and is retried after ``delay``."""
        for observer in self.observers:
            try:
                observer.retried(delay, status)
            except BaseException as error:  # noqa: BLE001 - see above
                failed(observer, error)

    def open_stream(
        self,
        connection: ClientConnection,
        previous: int,
        deadline: float | None,
        template: HeaderTemplate,
        extra: Sequence[Field],
        early: Sequence[Field],
        max_message: int | None,
        *,
        more: bool,
    ) -> TransportStream:
        """Open an attempt's stream with the headers that observers add, and start recording it."""
        attempt, added = None, self.added
        if type(added) is DefaultFields and added.is_overridden([*template.fields, *early, *extra]):
            added = ()
        if self.observers:
            # Includes the wait for a connection (gRFC A66), but not the time spent in interceptors.
            began = stopwatch.now() if self.attempts or self._intercepted else self._began
            attempt = AttemptRecorder(self, connection.peer, began, deadline)
            if self.attempts:
                self._repeat(attempt, previous)
            self.attempts.append(attempt)
            for observer in self.observers:
                try:
                    observer.attempt_begun(attempt)
                except BaseException as error:  # noqa: BLE001 - see above
                    failed(observer, error)
            if attempt.fields:
                added = [*added, *sendable(attempt.fields)]
        try:
            try:
                stream = connection.open_stream(
                    template, [*extra, *added] if added else extra, early, max_message, more=more
                )
            except LocalProtocolError as error:
                if not added:
                    raise
                # The added headers may have exceeded the server's limit: try without them.
                stream = connection.open_stream(template, extra, early, max_message, more=more)
                _log_dropped(error)
        except LocalProtocolError:
            if attempt is not None:
                attempt.end(_EXHAUSTED)
            raise
        stream.meter = attempt
        return stream

    def _repeat(self, attempt: AttemptRecorder, previous: int) -> None:
        attempts = self.attempts
        attempt.number = len(attempts) + 1
        attempt.previous = previous
        # A transparent retry has the same previous-attempts count as the attempt it replaces (gRFC A6).
        attempt.transparent = previous in [one.previous for one in attempts]
        failures = [one.ended for one in attempts if one.over and one.status is not _OK]
        if len(failures) > self._followed:
            self._followed = len(failures)
            attempt.waited = attempt.began - max(failures)

    def note_end(self, outcome: Outcome) -> None:
        """Record that the application received the status. It may close the call much later."""
        if self.observers:
            self.ending = outcome.status, outcome.message
            self.delivered_at = stopwatch.now()
            if len(self.attempts) == 1:  # the only attempt ends like the call: skip parsing its status again
                attempt = self.attempts[0]
                attempt.ends = False
                self.last = attempt

    def set_ending(self, status: Status, message: str | None) -> None:
        """Set the status and message that :meth:`end` reports."""
        self.ending = status, message

    def add_bytes(self, meter: StreamMeter | None) -> None:
        """Add the recorded byte counts to ``meter``, so that both report the same numbers."""
        if meter is not None and self.observers:
            for attempt in self.attempts:
                meter.sent_bytes += attempt.sent_bytes
                meter.received_bytes += attempt.received_bytes

    def end(self) -> None:
        """Notify observers that the call has ended. Idempotent."""
        if self._ended:
            return
        self._ended = True
        self.status, self.message = self.ending
        ended = stopwatch.now() if self.delivered_at is None else self.delivered_at
        self.seconds = ended - self._began
        sent = received = 0
        for attempt in self.attempts:
            if attempt is self.last:
                attempt.status, attempt.seconds = self.status, ended - attempt.began
            elif not attempt.over:
                attempt.end(_CANCELLED)
            sent += attempt.sent_bytes
            received += attempt.received_bytes
        self.sent_bytes, self.received_bytes = sent, received
        for observer in self.observers:
            try:
                observer.ended(self)
            except BaseException as error:  # noqa: BLE001 - see above
                failed(observer, error)

    def __del__(self) -> None:
        if not self._ended:
            self.end()

    def __repr__(self) -> str:
        return f"<CallRecorder of {self.method}, {'over' if self._ended else 'open'}>"


class AttemptRecorder(Meter):
    """The record of one attempt of a call."""

    __slots__ = ("_deadline", "began", "ended", "over")

    def __init__(self, call: CallRecorder, peer: Peer, began: float, deadline: float | None) -> None:
        self.peer = peer
        self.observers = call.observers
        self.tells = call.tells
        self.ends = True
        self.number = 1
        self.previous = 0
        self.transparent = self.over = False
        self.waited = None
        self.sent = self.sent_bytes = self.received = self.received_bytes = 0
        self.began = began
        self.fields = []
        self._deadline = deadline

    def on_released(self, stream: StreamOutcome) -> None:
        """End the attempt with the status of its stream."""
        if stream.ended:
            self.end(outcome_by(stream, self._deadline).status)
        elif stream.failure is not None:
            self.end(status_by(stream.failure, self._deadline))
        else:
            self.end(_CANCELLED)

    def end(self, status: Status) -> None:
        """Notify observers that the attempt has ended. Idempotent."""
        if self.over:
            return
        self.over, self.ends = True, False
        self.status = status
        self.ended = stopwatch.now()
        self.seconds = self.ended - self.began
        for observer in self.observers:
            try:
                observer.attempt_ended(self)
            except BaseException as error:  # noqa: BLE001 - see above
                failed(observer, error)
