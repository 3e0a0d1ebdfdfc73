"""The adapters that carry a call in HTTP bodies whose messages have no length prefix.

These adapters serve unary Connect and REST calls, server-sent events, JSON arrays and downloads. :mod:`.protocols` has
the adapters for length-prefixed messages.
"""

from __future__ import annotations

import re
from abc import abstractmethod
from contextlib import suppress
from typing import TYPE_CHECKING, Final

import anyio
from h2.errors import ErrorCodes

from orbit_net._rpc.codec.json.codec import dump_json
from orbit_net._rpc.http2.compression import KNOWN_ENCODINGS
from orbit_net._rpc.http2.deframer import CompressedMessage, MessageError
from orbit_net._rpc.server.response import OK_TRAILERS
from orbit_net._rpc.server.web.error_details import retry_after
from orbit_net._rpc.server.web.protocols import HTTP_STATUS, Connect, connect_error, google_error
from orbit_net._rpc.server.web.responses import head_template, respond, start
from orbit_net._rpc.transport.stream import Failure
from orbit_net._rpc.web_format import HIGH_WATER, metadata_fields, trailing_metadata
from orbit_net.errors import LocalProtocolError
from orbit_net.status import Status

if TYPE_CHECKING:
    from collections.abc import Collection, Mapping, Sequence

    from orbit_net._rpc.http2 import HeaderTemplate
    from orbit_net._rpc.http2.header_block import Field
    from orbit_net._rpc.server.web.exchange import Exchange, Request

_OK: Final = Status.OK
_ZERO_WEIGHT: Final = re.compile(r"\s*q=0(?:\.0*)?")
_LINE_BREAKS: Final = {each.encode(): b"\\u%04x" % ord(each) for each in "\x85\u2028\u2029"}
"""JSON allows these in strings, but some clients split lines at them."""


class ConnectUnary(Connect):
    """Connect's unary calls: a bare message in each direction, and the status as the HTTP status.

    Nothing is sent before the call ends, because the trailing metadata goes into the headers.
    """

    encoding_header = b"content-encoding"
    accept_header = b"accept-encoding"

    is_rest = False
    in_pieces = False
    """Whether each piece of the body is a message: a streamed upload."""
    chosen_status: int | None = None
    """The HTTP status that the handler has set."""
    _has_pieces = False
    _template: HeaderTemplate | None = None
    _initial: Sequence[Field] = ()
    _reply = b""
    _replies = 0
    _body: bytes | bytearray = b""

    @property
    def is_plain(self) -> bool:
        """Whether the handler may choose the HTTP status. Connect's clients take only 200 for a success."""
        request = self.headers
        return self.is_rest or not (request.get(b"connect-protocol-version") or b"connect=v1" in request.query)

    @classmethod
    def accepts(cls, request: Request, encoding: str | None) -> frozenset[str]:
        if request.get(cls.accept_header) is None:
            return super().accepts(request, encoding)
        # RFC 9110 §12.5.3
        listed = (each.decode("latin-1").lower().partition(";") for each in request.elements(cls.accept_header))
        wanted = {name.strip().removeprefix("x-"): not _ZERO_WEIGHT.fullmatch(weight) for name, _, weight in listed}
        return frozenset(name for name in KNOWN_ENCODINGS if wanted.get(name, wanted.get("*")))

    async def _wait(self) -> None:
        stall = self.exchange.site.stall
        with anyio.move_on_after(stall) as waiting:
            await self.exchange.arrival()
        if waiting.cancelled_caught:
            self.exchange.error_status = 408
            text = f"the request body stalled for {stall:g} s (PeerTimeoutSettings.stall)"
            self.fail(Failure(Status.DEADLINE_EXCEEDED, text))

    @property
    def _kept(self) -> int:
        return len(self._body)

    @property
    def _lacking(self) -> int:
        return (self.headers.content_length or self._deframer.limit) - len(self._body)

    def discard_input(self) -> None:
        self._body = b""
        super().discard_input()

    def _pull_pieces(self) -> bool:
        data, size = self.exchange.take(), max(1, min(HIGH_WATER, self._deframer.limit))
        self.inbox.extend(data[at : at + size] for at in range(0, len(data), size))
        self._has_pieces |= bool(data)
        self.ended = self.exchange.complete
        if self.ended and not self._has_pieces:  # the handler still needs the path and the content type
            self.inbox.append(b"")
        return bool(data) or self.ended

    def _pull(self) -> bool:
        if self.in_pieces:
            return self._pull_pieces()
        exchange = self.exchange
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
            if self.is_rest:
                self.exchange.error_status = 413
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
            self._status = _OK
            self._succeed(())
        else:
            super().send_trailers(template, extra)

    def _conclude(self, trailers: list[Field]) -> None:
        trailing = [(b"trailer-" + name, value) for name, value in trailing_metadata(trailers)]
        fields = [*metadata_fields(self._initial), *trailing]
        if self._status is _OK and self._replies == 1:
            self._succeed(fields)
            return
        message, details = self._error_in(trailers)
        if self._status is _OK:  # only a server's router can choose a streaming handler here
            self._status = Status.UNIMPLEMENTED
            message = "a streaming method needs the content type application/connect+CODEC"
        status, http_status = self._status, self._error_status()
        if self.headers.wants_google_json:
            error = google_error(http_status, status, message, details)
        else:
            error = connect_error(status, message, details)
        if (delay := retry_after(details)) and b"retry-after" not in dict([*fields, *self.exchange.fields]):
            fields.append((b"retry-after", b"%d" % delay))
        kept = (b"vary", b"accept-encoding") if http_status == 415 else (b"vary",)
        constant = (field for field in self._templates[None].fields if field[0] in kept)
        template = head_template(http_status, b"application/json", *constant)
        respond(self.exchange, template, fields, dump_json(error).encode())

    def _error_status(self) -> int:
        chosen = self.chosen_status or 0
        # An exception or a timeout after the handler has chosen a redirect must not look like that redirect.
        is_intended = chosen >= 300 and not (self.failure or self._status in (Status.UNKNOWN, Status.DEADLINE_EXCEEDED))
        return self.exchange.error_status or (chosen if is_intended else HTTP_STATUS[self._status])

    def _content_type(self) -> list[Field]:
        return [(b"content-type", self.exchange.content_type)] if self.exchange.content_type else []

    def _succeed(self, fields: Sequence[Field]) -> None:
        reply, self._reply = self._reply, b""
        template = self._template if type(reply) is CompressedMessage else None
        respond(
            self.exchange,
            template or self._templates[None],
            [*fields, *self._content_type()],
            reply,
            self.chosen_status,
        )


class Uncompressed(ConnectUnary):
    """A response that is never compressed: a file, to whose bytes its ranges and its ETag refer, or a stream."""

    @classmethod
    def accepts(cls, request: Request, encoding: str | None) -> frozenset[str]:
        return frozenset()


class PlainStream(Uncompressed):
    """A stream of replies in one body. An error before the response has started is sent as for a unary call."""

    def _start(self, *fields: Field) -> None:
        if not self._started:
            start(self.exchange, self._templates[None], [*metadata_fields(self._initial), *fields], self.chosen_status)
            self._started, self._initial = True, ()

    def _write(self, data: bytes) -> bool:
        if self.exchange.writable:
            return super()._write(data)
        self.fail(Failure(Status.CANCELLED, "the response has ended"))  # without content: HEAD, or a status like 304
        return False

    def _conclude(self, trailers: list[Field]) -> None:
        if self._started or self._status is _OK:
            self._start()
            self._end(trailers)
        else:
            super()._conclude(trailers)

    @abstractmethod
    def _end(self, trailers: list[Field]) -> None:
        """End a response that has started."""


class EventStream(PlainStream):
    """A server stream as server-sent events (WHATWG HTML §9.2).

    Each message is one event. The last event has the type ``end`` and Connect's end-of-stream JSON. The JSON has no
    line break, so a message cannot forge an event.
    """

    def __init__(
        self, exchange: Exchange, templates: Mapping[str | None, HeaderTemplate], limit: int, *, compressed: bool
    ) -> None:
        super().__init__(exchange, templates, limit, compressed=compressed)
        self._arm()

    @classmethod
    def template(
        cls, content_type: bytes, accepted: Collection[str], encoding: str | None, fields: Sequence[Field]
    ) -> HeaderTemplate:
        return head_template(200, content_type, (b"cache-control", b"no-store"), *fields)

    def _arm(self) -> None:
        site = self.exchange.site
        self._timer = site.timers.add(site.timers.now() + site.settings.event_keepalive, self)

    def expire(self) -> None:
        """Send a keep-alive comment, and the headers if necessary: a proxy also times out while it waits for those."""
        if self.writable:
            self._arm()
            if self.ended or self._started:
                with suppress(LocalProtocolError):  # the handler gets this error with its first message
                    self._start()
                    self._write(b": keep-alive\n\n")

    def send_headers(self, template: HeaderTemplate, extra: Sequence[Field] = ()) -> None:
        self._initial = extra
        self._start()

    def _send(self, message: bytes, kind: bytes = b"") -> bool:
        if not message.isascii():
            for character, escaped in _LINE_BREAKS.items():
                message = message.replace(character, escaped)
        return self._write(b"%sdata: %s\n\n" % (kind, message))

    def _end(self, trailers: list[Field]) -> None:
        # Initial metadata remains if a keep-alive has started the response. Scripts must not see its cookies.
        late = [field for field in self._initial if field[0] != b"set-cookie"]
        self._send(self._end_of_stream([*late, *trailers]), b"event: end\n")
        self.exchange.end()

    def release(self) -> None:
        self.exchange.site.timers.cancel(self._timer)
        super().release()


class JsonArray(PlainStream):
    """A server stream as Google's REST clients read it: one array, with an error as its last element."""

    def _send(self, message: bytes) -> bool:
        separator = b",\n" if self._started else b"["
        self._start()
        return self._write(separator + message)

    def _end(self, trailers: list[Field]) -> None:
        if (status := self._status) is not _OK:
            self._send(dump_json(google_error(HTTP_STATUS[status], status, *self._error_in(trailers))).encode())
        self._write(b"]" if self.exchange.sent_bytes else b"[]")
        self.exchange.end()


class Download(PlainStream):
    """A stream of ``HttpBody`` as one body. It has no place for an error, so that breaks the response off."""

    def _start(self, *fields: Field) -> None:
        if not self._started:
            length = self.exchange.length
            super()._start(*self._content_type(), *([] if length is None else [(b"content-length", b"%d" % length)]))

    def _send(self, message: bytes) -> bool:
        exchange = self.exchange
        if exchange.length is not None and exchange.sent_bytes + len(message) > exchange.length:
            raise LocalProtocolError(f"the download is longer than its content-length of {exchange.length}")
        self._start()
        return not message or self._write(message)

    def _end(self, trailers: list[Field]) -> None:
        length, sent = self.exchange.length, self.exchange.sent_bytes
        if self._status is _OK and length in (None, sent):
            self.exchange.end()
        elif self.writable:
            if self._status is _OK:  # the call logs this, and ends again with an error status
                raise LocalProtocolError(f"the download ended after {sent} bytes, but its content-length is {length}")
            self.exchange.reset(ErrorCodes.INTERNAL_ERROR)
