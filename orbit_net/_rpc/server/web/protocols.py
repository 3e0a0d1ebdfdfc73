"""The adapters that carry a call over an HTTP exchange: gRPC, gRPC-Web, Connect and server-sent events.

Sources: gRPC's PROTOCOL-HTTP2 and PROTOCOL-WEB, and the Connect protocol reference.
"""

from __future__ import annotations

import logging
import re
from abc import ABC, abstractmethod
from base64 import b64encode
from binascii import a2b_base64
from collections import deque
from functools import cache
from typing import TYPE_CHECKING, Any, ClassVar, Final, Self

import anyio.lowlevel
from h2.errors import ErrorCodes

from orbit_net._rpc.http2 import HeaderTemplate
from orbit_net._rpc.http2.compression import accept_header
from orbit_net._rpc.http2.deframer import CompressedMessage, Deframer, MessageError, pack_prefix
from orbit_net._rpc.http2.grpc_timeout import decode_timeout
from orbit_net._rpc.http2.metadata import decode_binary, decode_message, encode_binary
from orbit_net._rpc.server.response import OK_TRAILERS
from orbit_net._rpc.server.web.cors import with_cors
from orbit_net._rpc.server.web.exchange import metadata_fields
from orbit_net._rpc.server.web.json_codec import dump_json
from orbit_net._rpc.transport.stream import Failure
from orbit_net.errors import DecodeError, LocalProtocolError
from orbit_net.status import Status

if TYPE_CHECKING:
    from collections.abc import Callable, Collection, Mapping, Sequence

    from anyio import TypedAttributeProvider

    from orbit_net._rpc.http2.header_block import Field
    from orbit_net._rpc.server.web.exchange import Exchange
    from orbit_net._rpc.transport.stream import StreamMeter

_log: Final = logging.getLogger("orbit_net.server")

_BURST: Final = 64
"""Buffered messages that a handler may consume before it yields to the event loop."""
_END_OF_STREAM: Final = 0x02
_TRAILERS: Final = 0x80
_AFTER_PADDING: Final = re.compile(rb"(?<==)(?=[^=])")
_STATUS_FIELDS: Final = (b"grpc-status", b"grpc-message", b"grpc-status-details-bin")
_NO_SNIFF: Final = (b"x-content-type-options", b"nosniff")
"""Keeps browsers from rendering a message or an error as HTML."""

HTTP_STATUS: Final = {
    Status.CANCELLED: 499,
    Status.UNKNOWN: 500,
    Status.INVALID_ARGUMENT: 400,
    Status.DEADLINE_EXCEEDED: 504,
    Status.NOT_FOUND: 404,
    Status.ALREADY_EXISTS: 409,
    Status.PERMISSION_DENIED: 403,
    Status.RESOURCE_EXHAUSTED: 429,
    Status.FAILED_PRECONDITION: 400,
    Status.ABORTED: 409,
    Status.OUT_OF_RANGE: 400,
    Status.UNIMPLEMENTED: 501,
    Status.INTERNAL: 500,
    Status.UNAVAILABLE: 503,
    Status.DATA_LOSS: 500,
    Status.UNAUTHENTICATED: 401,
}


@cache
def head_template(http_status: int, content_type: bytes, *fields: Field) -> HeaderTemplate:
    """Return the constant part of a response's head. No argument may come from a request: the cache is unbounded."""
    return HeaderTemplate([(b":status", b"%d" % http_status), (b"content-type", content_type), _NO_SNIFF, *fields])


def respond(exchange: Exchange, template: HeaderTemplate, fields: Sequence[Field], body: bytes) -> None:
    """Send a whole response with its CORS headers. Never raises: one that the client cannot accept is reset."""
    try:
        exchange.respond(template, with_cors(exchange.origin, fields), body)
    except LocalProtocolError as error:
        _log.error("the response headers of %s could not be sent: %s", exchange.request.path[:256], error)
        exchange.reset(ErrorCodes.INTERNAL_ERROR)


def connect_error(status: Status, message: str | None, details: bytes | None = None) -> dict[str, Any]:
    """Return Connect's JSON form of an error. ``details`` is a serialized ``google.rpc.Status``."""
    error: dict[str, Any] = {"code": "canceled" if status is Status.CANCELLED else status.name.lower()}
    if message:
        error["message"] = message
    if details:
        from orbit_net.proto.google.rpc import Status as RichStatus  # noqa: PLC0415 - loads the google.rpc messages

        try:
            packed = RichStatus.parse(details).details
        except DecodeError:
            return error  # details in a custom format have no form in Connect
        error["details"] = [
            {"type": each.type_url.rpartition("/")[2], "value": encode_binary(each.value).decode()} for each in packed
        ]
    return error


class WebStream(ABC):
    """The base of the adapters: a :class:`CallStream` of length-prefixed messages on an exchange.

    The body is consumed only while the handler waits for a message, which is the backpressure. Each adapter is its own
    ``connection``, so an identity that a handler records applies to this request alone.

    Args:
        exchange: The request.
        templates: The response headers for each compression, from :meth:`template`.
        limit: The largest request message in bytes.
        compressed: Whether the request names a compression.
    """

    encoding_header: ClassVar[bytes] = b"grpc-encoding"
    accept_header: ClassVar[bytes] = b"grpc-accept-encoding"
    timeout_header: ClassVar[bytes] = b"grpc-timeout"
    compresses: ClassVar[bool] = True

    ended = False
    failure: Failure | None = None
    meter: StreamMeter | None = None
    on_failure: Callable[[], None] | None = None
    _started = _released = _waiting = False
    _burst = 0

    def __init__(
        self, exchange: Exchange, templates: Mapping[str | None, HeaderTemplate], limit: int, *, compressed: bool
    ) -> None:
        self.headers = exchange.request
        self.peer = exchange.peer
        self.writer = exchange.writer
        self.inbox: deque[bytes] = deque()
        self._exchange = exchange
        self._templates = templates
        self._configured_limit = limit
        self._deframer = Deframer(limit)
        self._deframer.compression_allowed = compressed
        exchange.on_failure = self._exchange_failed

    @classmethod
    def template(
        cls, content_type: bytes, accepted: Collection[str], encoding: str | None, fields: Sequence[Field]
    ) -> HeaderTemplate:
        """Return the constant headers of a successful response that is compressed with ``encoding``."""
        named = () if encoding is None else ((cls.encoding_header, encoding.encode()),)
        return head_template(200, content_type, *named, (cls.accept_header, accept_header(accepted)), *fields)

    @staticmethod
    def parse_timeout(value: bytes) -> float:
        """Return the seconds in the timeout header. Raises :class:`ValueError`."""
        return decode_timeout(value)

    # --- the connection ---

    @property
    def connection(self) -> Self:
        return self

    @property
    def closed(self) -> bool:
        return not self._exchange.writable

    @property
    def attributes(self) -> TypedAttributeProvider:
        return self._exchange.attributes

    # --- receiving ---

    def supply(self, message: bytes) -> None:
        """End the request with ``message``, which has no envelope: it is the whole body, or came in the URL."""
        self.inbox.append(CompressedMessage(message) if message and self._deframer.compression_allowed else message)
        self.ended = True

    async def arrival(self) -> None:
        if self._waiting:
            raise LocalProtocolError("another task is already receiving from this call")
        # Only a call that takes one message waits with messages buffered. It fails now, without buffering more.
        if len(self.inbox) > 1:
            self.ended = True
        elif not self._pull():
            self._waiting = True
            try:
                await self._exchange.arrival()
            finally:
                self._waiting = False

    def _pull(self) -> bool:
        """Turn the buffered body into messages. Return False if there was nothing to do."""
        exchange = self._exchange
        data = exchange.take()
        try:
            self._feed(data)
            if exchange.complete:
                self._finish_body()
                self.ended = True
        except MessageError as error:
            self._fail(Failure(error.status, error.explain(self._deframer.limit, self._configured_limit, client=False)))
            return True
        return bool(data) or self.ended

    def _feed(self, data: bytes) -> None:
        self._deframer.feed(data, 0, len(data), self.inbox)  # type: ignore[arg-type]

    def _finish_body(self) -> None:
        if not self._deframer.between_messages:
            raise MessageError(Status.INTERNAL, "the stream ended in the middle of a message")

    async def receive(self) -> bytes | None:
        self._burst += 1
        if not self._burst % _BURST:
            await anyio.lowlevel.checkpoint()
        while not self.inbox:
            if self.ended or self.failure is not None or self._released:
                return None
            await self.arrival()
        message = self.inbox.popleft()
        if (meter := self.meter) is not None:
            meter.received_bytes += len(message)
            if meter.tells:
                meter.on_received(message)
        return message

    def limit_messages(self, size: int) -> bool:
        self._deframer.limit = min(self._deframer.limit, size)
        return self._deframer.missing <= size

    # --- sending ---

    @property
    def writable(self) -> bool:
        return self._exchange.writable

    @property
    def max_header_list(self) -> int | None:
        return None  # the status is in the body

    @property
    def crowded(self) -> bool:
        return self._exchange.crowded

    async def turn(self, size: int) -> None:
        await self._exchange.turn(size)

    async def room(self) -> None:
        await self._exchange.room()

    def send_headers(self, template: HeaderTemplate, extra: Sequence[Field] = ()) -> None:
        self._exchange.start(template, with_cors(self._exchange.origin, metadata_fields(extra)))
        self._started = True

    def send(self, message: bytes) -> bool:
        if (meter := self.meter) is not None:
            meter.sent_bytes += len(message)
            if meter.tells:
                meter.on_sent(message)
        return self._send(message)

    def _send(self, message: bytes) -> bool:
        return self._exchange.write(self._envelope(type(message) is CompressedMessage, message))

    def _envelope(self, flags: int, data: bytes) -> bytes:
        return pack_prefix(flags, len(data)) + data

    def send_trailers(self, template: HeaderTemplate, extra: Sequence[Field] = ()) -> None:
        # The template of a trailers-only response also has the fields of the head.
        self._conclude([*(field for field in template.fields if field[0] == b"grpc-status"), *extra])

    @abstractmethod
    def _conclude(self, trailers: list[Field]) -> None:
        """End the response with gRPC's ``trailers``: the status fields, then the metadata."""

    def _end_with(self, flags: int, data: bytes) -> None:
        """End the body with a last envelope."""
        if self._started:
            self._exchange.write(self._envelope(flags, data))
            self._exchange.end()
        else:
            respond(self._exchange, self._templates[None], (), self._envelope(flags, data))

    # --- ending ---

    def _exchange_failed(self) -> None:
        assert self._exchange.failure is not None
        self._fail(self._exchange.failure)

    def _fail(self, failure: Failure) -> None:
        if self.failure is None:
            self.failure = failure
            if self.on_failure is not None:
                self.on_failure()

    def count_refusal(self, *, unserved: bool = False) -> None:
        self._exchange.count_refusal(unserved=unserved)

    def reset(self, error_code: int) -> None:
        self._exchange.reset(error_code)

    def release(self) -> None:
        if not self._released:
            self._released = True
            self._exchange.release()


class Grpc(WebStream):
    """gRPC with the JSON codec, or through ASGI. The status is in HTTP trailers."""

    @property
    def max_header_list(self) -> int | None:
        return self._exchange.max_header_list

    def _conclude(self, trailers: list[Field]) -> None:
        if not self._started:
            self._exchange.start(self._templates[None], ())
            self._started = True
        self._exchange.end(trailers)


class GrpcWeb(WebStream):
    """gRPC-Web. The status is always in the last envelope, where scripts can read it without any CORS header."""

    def _conclude(self, trailers: list[Field]) -> None:
        self._end_with(_TRAILERS, b"".join([b"%s: %s\r\n" % field for field in trailers]))


class GrpcWebText(GrpcWeb):
    """gRPC-Web in base64. Each piece is encoded separately, so padding also occurs in the middle of a body."""

    _rest = b""

    def _feed(self, data: bytes) -> None:
        text = self._rest + data.translate(None, b"\r\n")
        whole = len(text) - len(text) % 4
        self._rest = text[whole:]
        try:
            pieces = [a2b_base64(piece, strict_mode=True) for piece in _AFTER_PADDING.split(text[:whole])]
        except ValueError:
            raise MessageError(Status.INTERNAL, "the body of a grpc-web-text request is not base64") from None
        super()._feed(b"".join(pieces))

    def _finish_body(self) -> None:
        if self._rest:
            self._feed(b"=" * (4 - len(self._rest)))
        super()._finish_body()

    def _envelope(self, flags: int, data: bytes) -> bytes:
        return b64encode(super()._envelope(flags, data))


class Connect(WebStream):
    """Connect's streaming calls. The status is in the last envelope, as JSON."""

    encoding_header = b"connect-content-encoding"
    accept_header = b"connect-accept-encoding"
    timeout_header = b"connect-timeout-ms"

    @staticmethod
    def parse_timeout(value: bytes) -> float:
        if not value.isdigit() or len(value) > 10:
            raise ValueError(f"connect-timeout-ms is {value[:32].decode('latin-1')!r}; it must be 1 to 10 digits")
        return int(value) / 1_000

    def _conclude(self, trailers: list[Field]) -> None:
        self._end_with(_END_OF_STREAM, _end_of_stream(trailers))


class ConnectUnary(Connect):
    """Connect's unary calls: a bare message in each direction, and the status as the HTTP status.

    Nothing is sent before the call ends, because the trailing metadata goes into the headers.
    """

    encoding_header = b"content-encoding"
    accept_header = b"accept-encoding"

    http_status: int | None = None
    """Replaces the HTTP status of an error."""
    _template: HeaderTemplate | None = None
    _initial: Sequence[Field] = ()
    _reply = b""
    _replies = 0
    _body: bytes | bytearray = b""

    def _pull(self) -> bool:
        exchange = self._exchange
        if not exchange.complete or self._body:
            return super()._pull()
        # Fast path: the body has arrived in one piece.
        data = exchange.take()
        if len(data) <= self._deframer.limit:
            self.supply(data)
            return True
        self._body = data
        return super()._pull()

    def _feed(self, data: bytes) -> None:
        # An announced size is rejected before the body arrives.
        size, limit = max(self.headers.content_length or 0, len(self._body) + len(data)), self._deframer.limit
        if size > limit:
            text = f"a message of at least {size} bytes is larger than the limit of {limit}"
            raise MessageError(Status.RESOURCE_EXHAUSTED, text)
        if not self._body:
            self._body = data
        elif isinstance(self._body, bytearray):
            self._body += data
        else:
            self._body = bytearray(self._body) + data

    def _finish_body(self) -> None:
        body, self._body = self._body, b""
        self.supply(bytes(body))

    @classmethod
    def template(
        cls, content_type: bytes, accepted: Collection[str], encoding: str | None, fields: Sequence[Field]
    ) -> HeaderTemplate:
        # The response to a GET may be cached, and only a client that accepts this encoding can read it.
        vary = () if encoding is None else ((b"vary", b"accept-encoding"),)
        return super().template(content_type, accepted, encoding, (*fields, *vary))

    def send_headers(self, template: HeaderTemplate, extra: Sequence[Field] = ()) -> None:
        self._template, self._initial = template, extra

    def _send(self, message: bytes) -> bool:
        self._reply = message
        self._replies += 1
        return True

    def send_trailers(self, template: HeaderTemplate, extra: Sequence[Field] = ()) -> None:
        if template is OK_TRAILERS and not extra and not self._initial and self._replies == 1:
            self._succeed(())
        else:
            super().send_trailers(template, extra)

    def _conclude(self, trailers: list[Field]) -> None:
        status, error, trailing = split_trailers(trailers)
        fields = [*metadata_fields(self._initial), *((b"trailer-" + name, value) for name, value in trailing)]
        if error is None and self._replies == 1:
            self._succeed(fields)
            return
        if error is None:  # only a server's router can choose a streaming handler here
            status = Status.UNIMPLEMENTED
            error = connect_error(status, "a streaming method needs the content type application/connect+CODEC")
        vary = (field for field in self._templates[None].fields if field[0] == b"vary")
        template = head_template(self.http_status or HTTP_STATUS[status], b"application/json", *vary)
        respond(self._exchange, template, fields, dump_json(error).encode())

    def _succeed(self, fields: Sequence[Field]) -> None:
        reply, self._reply = self._reply, b""
        template = self._template if type(reply) is CompressedMessage else None
        respond(self._exchange, template or self._templates[None], fields, reply)


class EventStream(ConnectUnary):
    """A server stream as server-sent events (WHATWG HTML §9.2). The request is read as for a unary call.

    Each message is one event. The last event has the type ``end`` and Connect's end-of-stream JSON. An error before the
    response has started is sent as for a unary call. The JSON has no line break, so a message cannot forge an event.
    """

    compresses = False

    @classmethod
    def template(
        cls, content_type: bytes, accepted: Collection[str], encoding: str | None, fields: Sequence[Field]
    ) -> HeaderTemplate:
        # nginx buffers a response unless x-accel-buffering forbids it.
        return head_template(200, content_type, (b"cache-control", b"no-store"), (b"x-accel-buffering", b"no"), *fields)

    def send_headers(self, template: HeaderTemplate, extra: Sequence[Field] = ()) -> None:
        WebStream.send_headers(self, template, extra)

    def _send(self, message: bytes) -> bool:
        return self._exchange.write(self._envelope(0, message))

    def _envelope(self, flags: int, data: bytes) -> bytes:
        return b"%sdata: %s\n\n" % (b"event: end\n" if flags else b"", data)

    def _conclude(self, trailers: list[Field]) -> None:
        if self._started or split_trailers(trailers)[0] is Status.OK:
            self._end_with(_END_OF_STREAM, _end_of_stream(trailers))
        else:
            super()._conclude(trailers)


def _end_of_stream(trailers: Sequence[Field]) -> bytes:
    """Return the JSON that ends a Connect stream: the error, if any, and the trailing metadata."""
    _, error, fields = split_trailers(trailers)
    last: dict[str, Any] = {} if error is None else {"error": error}
    for name, value in fields:
        last.setdefault("metadata", {}).setdefault(name.decode(), []).append(value.decode("latin-1"))
    return dump_json(last).encode()


def split_trailers(trailers: Sequence[Field]) -> tuple[Status, dict[str, Any] | None, list[Field]]:
    """Return the status in gRPC's ``trailers``, its Connect error unless it is OK, and the metadata."""
    found = dict(reversed(trailers))
    status, error = Status(int(found[b"grpc-status"])), None
    if status is not Status.OK:
        message, details = found.get(b"grpc-message", b""), found.get(b"grpc-status-details-bin", b"")
        error = connect_error(status, decode_message(message), decode_binary(details))
    return status, error, [field for field in trailers if field[0] not in _STATUS_FIELDS]
