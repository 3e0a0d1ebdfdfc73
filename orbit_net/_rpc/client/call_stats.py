"""What observers are told of one call of a client."""

from __future__ import annotations

import logging
from functools import lru_cache
from time import monotonic
from typing import TYPE_CHECKING, Any, Final

from orbit_net._base.log.rate_limit import OUTAGE, LogRateLimiter
from orbit_net._base.observe.call_record import failed, fatal
from orbit_net._base.observe.topics import stopwatch
from orbit_net._base.validation import shown
from orbit_net._rpc.client.response import outcome_of
from orbit_net._rpc.client.retry.attempt_timeout import status_by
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
    from orbit_net._rpc.http2 import HeaderTemplate
    from orbit_net._rpc.http2.header_block import Field
    from orbit_net._rpc.transport.connection import Connection
    from orbit_net._rpc.transport.socket import Peer
    from orbit_net._rpc.transport.stream import Stream, StreamMeter

_log: Final = logging.getLogger("orbit_net.observe")


_gate: Final = LogRateLimiter(OUTAGE)

_OF_TRACES: Final = frozenset({b"grpc-trace-bin", b"grpc-tags-bin"})
"""Names of the protocol's own that are for observers (gRFC A72)."""


def sendable(fields: Iterable[Any]) -> list[Field]:
    """Return those of ``fields`` that may stand in a request."""
    good = []
    for field in fields:
        try:
            name, value = field
            fine = _may_be_added(name) and value.isascii() and value.decode().isprintable() and value.strip() == value
        except (TypeError, ValueError, AttributeError):  # it is no pair of bytes
            name, fine = field[0] if isinstance(field, tuple) and field else type(field), False
        if fine:
            good.append(field)
        else:  # its value is not shown: it may be a password
            refused(f"{shown(name, 80)} is no name, or has no value, that may be sent")
    return good


@lru_cache(maxsize=64)
def _may_be_added(name: Any) -> bool:
    if type(name) is not bytes:
        return False
    if name in _OF_TRACES:
        return True
    key = name.decode("latin-1")
    try:
        encode_metadata([(key, b"" if key.endswith("-bin") else "")])
    except MetadataError:
        return False
    return True


def refused(reason: object) -> None:
    """Tell the log, now and then, that what an observer has added was not sent."""
    if _gate.count(monotonic()):
        _log.error("a header field of an observer was left out: %s", reason)


_FEW: Final = 1_024
"""Methods whose names observers may keep: only a program that makes up its paths, a proxy say, calls more."""
_methods: Final[set[str]] = set()
# To ask the enumeration for one takes as long as to call a function.
_OK: Final = Status.OK
_CANCELLED: Final = Status.CANCELLED
_EXHAUSTED: Final = Status.RESOURCE_EXHAUSTED
_DROPPED: Final[tuple[Status, str | None]] = _CANCELLED, "the call was dropped before its end"


class CallRecorder:
    """The record of a call, which its observers are given again at its end: at the latest when it is collected.

    Only the call refers to it, so that one which nobody has any more has an end too: what the connection knows, the
    report of an attempt, does not lead here.
    """

    __slots__ = (
        "_began",
        "_followed",
        "_intercepted",
        "_over",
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

    def __init__(self, audience: Sequence[CallAudience], method: str, target: str, *, intercepted: bool) -> None:
        """Ask those of ``audience`` who want to know more of the call, which begins now."""
        self.side: Side = "client"
        self.method = method
        self.target = target
        self.fields: Sequence[Field] = ()
        self.added: Sequence[Field] = ()
        self.observers: list[CallObserver] = []
        self.tells = False
        last = None
        # As at the server: a function for both would be one more call for each call that is counted (test_cost.py).
        for one in audience:
            try:
                one.begin(self)
            except BaseException as error:  # noqa: BLE001 - whatever an observer does, the call goes on
                last = fatal(one, error)
                if last is not None:
                    break
        self._over = not self.observers
        if self.observers:
            self._intercepted = intercepted
            self._began = stopwatch.now()
            self.last: AttemptRecorder | None = None
            self._followed = 0
            self.attempts: list[AttemptRecorder] = []
            self.ending = _DROPPED
            """How the call has ended."""
            self.delivered_at: float | None = None
            """When the caller was told; None until then."""
        if last is not None:
            self.end()  # the others are told what they know to have begun
            raise last

    @property
    def registered(self) -> bool:
        """Whether the method is one of the first that were called."""
        if len(_methods) < _FEW:
            _methods.add(self.method)
        return self.method in _methods

    @property
    def peer(self) -> Peer | None:
        """The other end of the last attempt."""
        return self.attempts[-1].peer if self.attempts else None

    def emit_delay(self) -> None:
        """Tell that the call waits for its first stream."""
        for observer in self.observers:
            try:
                observer.delayed()
            except BaseException as error:  # noqa: BLE001 - see above
                failed(observer, error)

    def emit_retry(self, delay: float, status: Status) -> None:
        """Tell that another attempt follows one that has failed with ``status``."""
        for observer in self.observers:
            try:
                observer.retried(delay, status)
            except BaseException as error:  # noqa: BLE001 - see above
                failed(observer, error)

    def open_stream(
        self,
        connection: Connection,
        previous: int,
        deadline: float | None,
        template: HeaderTemplate,
        extra: Sequence[Field],
        early: Sequence[Field],
        max_message: int | None,
        *,
        more: bool,
    ) -> Stream:
        """Open a stream for an attempt with a ``deadline``, with the header fields that observers add."""
        attempt, added = None, self.added
        if self.observers:
            # With the wait for a connection (gRFC A66), and without what interceptors wait for.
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
                # They may be what is too much for the server; then the call goes without them.
                stream = connection.open_stream(template, extra, early, max_message, more=more)
                refused(error)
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
        # One that no server has seen counts for nobody, so its successor has its number (gRFC A6).
        attempt.transparent = previous in [one.previous for one in attempts]
        failures = [one.ended for one in attempts if one.over and one.status is not _OK]
        if len(failures) > self._followed:
            self._followed = len(failures)
            attempt.waited = attempt.began - max(failures)

    def note_end(self, outcome: Outcome) -> None:
        """Take notice that the caller is told how the call has ended; he may let it go much later."""
        if self.observers:
            self.ending = outcome.status, outcome.message
            self.delivered_at = stopwatch.now()
            if len(self.attempts) == 1:  # which has ended likewise, and need not find that out
                attempt = self.attempts[0]
                attempt.ends = False
                self.last = attempt

    def set_ending(self, status: Status, message: str | None) -> None:
        """Set the status and message that :meth:`end` reports."""
        self.ending = status, message

    def add_bytes(self, meter: StreamMeter | None) -> None:
        """Tell whoever counts the bytes of the call as well: what observers are told, and not another count."""
        if meter is not None and self.observers:
            for attempt in self.attempts:
                meter.sent_bytes += attempt.sent_bytes
                meter.received_bytes += attempt.received_bytes

    def end(self) -> None:
        """Tell the end; no effect the second time."""
        if self._over:
            return
        self._over = True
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
        if not self._over:
            self.end()

    def __repr__(self) -> str:
        return f"<CallRecorder of {self.method}, {'over' if self._over else 'open'}>"


class AttemptRecorder(Meter):
    """The record of one attempt, which has to be over at ``deadline``."""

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

    def on_released(self, stream: Stream) -> None:
        """Tell how the attempt has ended."""
        if stream.ended:
            self.end(outcome_of(stream.trailers, stream.headers).status)
        elif stream.failure is not None:
            self.end(status_by(stream.failure, self._deadline))
        else:
            self.end(_CANCELLED)

    def end(self, status: Status) -> None:
        """Tell the end; no effect the second time."""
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
