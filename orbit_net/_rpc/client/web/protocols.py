"""The client's adapters for gRPC-Web and Connect: request headers and bodies, and the meaning of a response.

Sources: gRPC's PROTOCOL-WEB, and the Connect protocol reference.
"""

from __future__ import annotations

import zlib
from abc import abstractmethod
from base64 import urlsafe_b64encode
from contextlib import suppress
from math import ceil
from typing import TYPE_CHECKING, Any, ClassVar, Final
from urllib.parse import quote

from orbit_net._base.status_codes import status_from_http
from orbit_net._base.strict_json import read_json
from orbit_net._rpc.client.web.stream import TruncatedResponse, WebClientStream, headers_too_large
from orbit_net._rpc.http2 import HeaderBlock, HeaderTemplate, zstd
from orbit_net._rpc.http2.compression import ZSTD, accept_header, accepted_with, decompress, stored
from orbit_net._rpc.http2.deframer import CompressedMessage, Deframer, MessageError, pack_prefix
from orbit_net._rpc.http2.grpc_timeout import decode_timeout
from orbit_net._rpc.http2.metadata import decode_binary, encode_binary, encode_message
from orbit_net._rpc.http2.non_grpc_body import ENOUGH, describe_page, is_grpc, media_type
from orbit_net._rpc.web_format import CONNECT_CODES, END_OF_STREAM, TRAILERS, metadata_fields, trailing_metadata
from orbit_net.status import Status

if TYPE_CHECKING:
    from collections.abc import Collection, Sequence

    from orbit_net._rpc.http2.header_block import Field

_OK: Final = (b"grpc-status", b"0")
_STATUS_BY_CODE: Final = {code: status for status, code in CONNECT_CODES.items()}
_STATUS_SLACK: Final = 8
"""A status in a body may be this many times ``max_header_list``: JSON has escapes, and each detail a second time."""
_MAX_URL: Final = 4_096
"""Bytes of a GET's path and query. A longer request is posted, since common servers allow 8 KiB for the whole head."""
_MAX_MILLISECONDS: Final = 9_999_999_999
_SECRET: Final = (b"authorization", b"proxy-authorization", b"cookie", b"set-cookie", b"location")
"""Headers that are never an error's metadata."""


class Adapter(WebClientStream):
    """The rules that the protocols share: which responses are theirs, and what any other one means."""

    name: ClassVar[str]
    type_prefix: ClassVar[bytes]
    """The content type without the codec's name."""
    encoding_header: ClassVar[bytes]
    accept_header: ClassVar[bytes]
    constants: ClassVar[tuple[Field, ...]]

    _head: HeaderBlock
    _body: bytearray
    _foreign = False
    """Whether the response is not a successful one of this protocol. ``_body`` then collects its start."""

    @classmethod
    def request_fields(cls, codec: bytes, compression: str | None, accepted: Collection[str]) -> list[Field]:
        """Return the protocol's constant request headers."""
        named = () if compression is None else ((cls.encoding_header, compression.encode()),)
        accept = cls.accept_header, accept_header(accepted_with(compression, accepted))
        return [(b"content-type", cls.type_prefix + codec), *named, accept, *cls.constants]

    def _read_head(self, head: HeaderBlock) -> None:
        self._head, self._body = head, bytearray()
        kind = media_type(head.get(b"content-type"))
        expected = self._template.content_type
        self._foreign = head.pseudo[b":status"] != b"200" or expected not in (kind, kind + b"+proto")
        if not self._foreign:
            self._set_initial(head.fields)

    def _set_initial(self, fields: Sequence[Field]) -> None:
        encoding = (self._head.get(self.encoding_header) or b"identity").lower()
        self._initial = HeaderBlock([(b"grpc-encoding", encoding), *metadata_fields(fields)], 0)
        self._initial.content_length = self._head.content_length

    def _has_outcome(self) -> bool:
        return self._foreign

    def _read_page(self, data: bytes) -> None:
        self._body += data[:ENOUGH]
        if len(self._body) >= ENOUGH:
            self.on_end()

    def _foreign_error(self) -> MessageError:
        head = self._head
        http_status, kind = head.pseudo[b":status"], media_type(head.get(b"content-type"))
        shown = f"the content-type {kind[:64].decode('latin-1')!r}" if kind else "no content-type"
        text = f"expected a {self.name} response, but got HTTP status {http_status.decode()} with {shown}"
        other_codec = http_status == b"200" and kind.startswith(self.type_prefix.rstrip(b"+"))
        status = Status.INTERNAL if other_codec else status_from_http(http_status)
        if is_grpc(kind):
            return MessageError(status, f"{text}: the server may have only native gRPC")
        accepts_zstd = ZSTD in self._template.accepted
        return MessageError(status, text + describe_page(*_inflated(head, bytes(self._body), accepts_zstd)))

    def _explained(self, error: MessageError) -> MessageError:
        configured = self._template.settings.max_receive_message
        return MessageError(error.status, error.explain(self._limit, configured, client=True))

    def _inflate_status(self, data: bytes) -> bytes:
        assert self._initial is not None
        settings = self._template.settings
        limit = _STATUS_SLACK * settings.max_header_list
        return decompress(data, self._initial.encoding, self._template.accepted, limit)


def _inflated(head: HeaderBlock, body: bytes, accepts_zstd: bool) -> tuple[HeaderBlock, bytes]:
    """Return the start of a page without its content-encoding, if that is gzip, deflate or an accepted zstd."""
    if not (encoding := head.get(b"content-encoding")):
        return head, body
    if accepts_zstd and encoding == b"zstd":
        stream, errors = zstd.decompressor(ENOUGH), zstd.errors()
    else:
        stream, errors = zlib.decompressobj(zlib.MAX_WBITS | 32), (zlib.error,)
    with suppress(*errors):
        body = stream.decompress(body, ENOUGH)
        head = HeaderBlock([*head.pseudo.items(), *metadata_fields(head.fields)], 0)
    return head, body


class _Envelopes(Deframer):
    """A deframer for a body whose last envelope has ``end_flag``. From its prefix on, ``last`` has its flags."""

    def __init__(self, limit: int, end_flag: int, max_header_list: int) -> None:
        super().__init__(limit)
        self.found: list[bytes] = []
        self.last = 0
        self._before_last = 0
        self._end_flag = end_flag
        self._max_header_list = max_header_list

    def _check(self, flag: int, length: int) -> None:
        if self.last:
            raise _after_status()
        if flag & ~1 != self._end_flag:
            super()._check(flag, length)
            return
        self.last, self._before_last = flag, len(self.found)
        if length > _STATUS_SLACK * self._max_header_list:
            raise headers_too_large(self._max_header_list)

    def take(self) -> list[bytes]:
        """Remove the messages from ``found``, which leaves the last envelope and whatever follows it."""
        count, self._before_last = self._before_last if self.last else len(self.found), 0
        messages = self.found[:count]
        del self.found[:count]
        return messages


def _after_status() -> MessageError:
    return MessageError(Status.INTERNAL, "the response continues after its status")


class _Enveloped(Adapter):
    """A protocol whose bodies are envelopes, of which the response's last one has the status."""

    end_flag: ClassVar[int]

    _envelopes: _Envelopes

    @abstractmethod
    def _read_status(self, data: bytes) -> list[Field]:
        """Return gRPC's trailers for the last envelope."""

    def _encode(self, message: bytes) -> bytes:
        return pack_prefix(type(message) is CompressedMessage, len(message)) + message

    def _read_head(self, head: HeaderBlock) -> None:
        super()._read_head(head)
        self._envelopes = _Envelopes(self._limit, self.end_flag, self._template.settings.max_header_list)
        if self._initial is not None:
            self._envelopes.compression_allowed = self._initial.encoding is not None
            if head.get(b"content-encoding") not in (None, b"identity"):
                raise MessageError(Status.INTERNAL, "the response has a content-encoding, although none was accepted")

    def _read_body(self, data: bytes) -> None:
        if self._foreign:
            self._read_page(data)
            return
        envelopes = self._envelopes
        try:
            envelopes.feed(data, 0, len(data), envelopes.found)
        except MessageError as error:
            raise error if envelopes.last else self._explained(error) from None
        finally:
            self._deliver(envelopes.take())
        if len(envelopes.found) + (not envelopes.between_messages) > 1:
            raise _after_status()
        if envelopes.found:
            self.connection.expect_end(self)

    def _has_outcome(self) -> bool:
        return self._foreign or bool(self._envelopes.found)

    def _read_end(self) -> list[Field]:
        envelopes = self._envelopes
        if self._foreign:
            raise self._foreign_error()
        if not envelopes.between_messages:
            raise TruncatedResponse(Status.INTERNAL, "the response ended in the middle of a message")
        if not envelopes.last:
            raise TruncatedResponse(Status.INTERNAL, f"the {self.name} response ended without a status")
        [data] = envelopes.found
        return self._read_status(self._inflate_status(data) if envelopes.last & 1 else data)


class GrpcWebClient(_Enveloped):
    """gRPC-Web. The status is in the last envelope, or in the head of a response without a body."""

    name = "gRPC-Web"
    type_prefix = b"application/grpc-web+"
    encoding_header = b"grpc-encoding"
    accept_header = b"grpc-accept-encoding"
    constants = ((b"x-grpc-web", b"1"), (b"accept-encoding", b"identity"))
    end_flag = TRAILERS

    _has_body = False

    @property
    def _streams_metadata(self) -> bool:
        return super()._streams_metadata and self._head.get(b"grpc-status") is None

    def _read_body(self, data: bytes) -> None:
        self._has_body = self._has_body or bool(data)
        super()._read_body(data)

    def _has_outcome(self) -> bool:
        # OK in the head does not count, because messages and another status may have been cut off.
        return super()._has_outcome() or (not self._has_body and self._head.get(b"grpc-status") not in (None, b"0"))

    def _read_end(self) -> list[Field]:
        status = self._head.get(b"grpc-status")
        # A foreign response is never OK, whatever its grpc-status. Traefik adds empty trailers to a status in the head.
        is_empty = not self._has_body or (self.headers is None and self._envelopes.found == [b""])
        if status is not None and (status != b"0" if self._foreign else is_empty):
            # Some proxies put both kinds of metadata there, so the head counts as headers and as trailers.
            self._set_initial(trailing_metadata(self._head.fields))
            return metadata_fields(self._head.fields)
        return super()._read_end()

    def _read_status(self, data: bytes) -> list[Field]:
        lines = [line.partition(b":") for line in data.splitlines() if line]
        if not all(name and colon for name, colon, _ in lines):
            raise MessageError(Status.INTERNAL, "the trailers of the gRPC-Web response are malformed")
        return [(name.strip().lower(), value.strip()) for name, _, value in lines]


class _Connect(Adapter):
    name = "Connect"

    def _request(self, template: HeaderTemplate, fields: Sequence[Field], body: bytes | None) -> None:
        converted = [_timeout_field(field[1]) if field[0] == b"grpc-timeout" else field for field in fields]
        super()._request(template, converted, body)

    def _error_metadata(self) -> list[Field]:
        # Connect's servers send an error's metadata as headers, and its clients put all headers on the error.
        fields = trailing_metadata(metadata_fields(self._head.fields))
        return [field for field in fields if field[0] not in _SECRET and not field[0].startswith(b"trailer-")]


def _timeout_field(value: bytes) -> Field:
    return b"connect-timeout-ms", b"%d" % min(ceil(decode_timeout(value) * 1_000), _MAX_MILLISECONDS)


class ConnectStreamClient(_Connect, _Enveloped):
    """Connect's streaming calls. The status is in the last envelope, as JSON."""

    type_prefix = b"application/connect+"
    encoding_header = b"connect-content-encoding"
    accept_header = b"connect-accept-encoding"
    constants = ((b"connect-protocol-version", b"1"), (b"accept-encoding", b"identity"))
    end_flag = END_OF_STREAM

    def _read_status(self, data: bytes) -> list[Field]:
        try:
            last = read_json(data)
            error, metadata = last.get("error"), last.get("metadata") or {}
            # Adding a list rejects a string, which would iterate too.
            fields = [(name.lower().encode(), one.encode()) for name, values in metadata.items() for one in values + []]  # noqa: RUF005
            return [*([_OK] if error is None else _error_fields(error, Status.UNKNOWN)), *trailing_metadata(fields)]
        except (ValueError, TypeError, AttributeError):
            raise MessageError(Status.INTERNAL, "the status of the Connect stream is malformed") from None


class ConnectUnaryClient(_Connect):
    """Connect's unary calls. A body is one bare message, or an error in JSON."""

    type_prefix = b"application/"
    encoding_header = b"content-encoding"
    accept_header = b"accept-encoding"
    constants = ((b"connect-protocol-version", b"1"),)

    def _encode(self, message: bytes) -> bytes:
        # Without an envelope, no flag can exempt a message from the compression that the head names.
        compression = self._template.compression
        return message if compression is None or type(message) is CompressedMessage else stored(message, compression)

    def _set_initial(self, fields: Sequence[Field]) -> None:
        super()._set_initial([field for field in fields if not field[0].startswith(b"trailer-")])

    def _read_head(self, head: HeaderBlock) -> None:
        super()._read_head(head)
        if not self._foreign:
            self._check_size(head.content_length or 0)
        elif head.pseudo[b":status"] >= b"400" and media_type(head.get(b"content-type")) == b"application/json":
            self._set_initial(head.fields)

    def _check_size(self, size: int) -> None:
        if size > self._limit:
            text = f"a message of at least {size} bytes is larger than the limit of {self._limit}"
            raise self._explained(MessageError(Status.RESOURCE_EXHAUSTED, text))

    def _read_body(self, data: bytes) -> None:
        if self._initial is None:
            self._read_page(data)
            return
        size, limit = len(self._body) + len(data), self._template.settings.max_header_list
        if not self._foreign:
            self._check_size(size)
        elif size > _STATUS_SLACK * limit:
            raise headers_too_large(limit)
        self._body += data

    def _has_outcome(self) -> bool:
        """A binary message can be cut between any two fields. Only compressed data and a JSON object show their end."""
        if self._initial is None:  # a proxy's page; an error in JSON has its code in the body
            return True
        body, encoding = bytes(self._body), self._initial.encoding
        try:
            if encoding is None:
                is_json = self._foreign or self._template.content_type.endswith(b"/json")
                return is_json and isinstance(read_json(body), dict)
            decompress(body, encoding, self._template.accepted, self._limit)
        except (ValueError, MessageError):
            return False
        return True

    def _read_end(self) -> list[Field]:
        if self._initial is None:
            raise self._foreign_error()
        trailers = trailing_metadata(
            (name.removeprefix(b"trailer-"), value) for name, value in self._head.fields if name.startswith(b"trailer-")
        )
        body = CompressedMessage(self._body) if self._body and self._initial.encoding else bytes(self._body)
        if self._foreign:
            return [*self._read_error(body), *trailers]
        self._body.clear()
        self._deliver((body,))
        return [_OK, *trailers]

    def _read_error(self, body: bytes) -> list[Field]:
        try:
            error = read_json(self._inflate_status(body) if type(body) is CompressedMessage else body)
        except (ValueError, MessageError):
            error = None
        fallback = self._foreign_error()
        if not isinstance(error, dict) or not (_status_in(error) or isinstance(error.get("message"), str)):
            error = {"message": fallback.reason}
        return _error_fields(error, fallback.status)


class ConnectGetClient(ConnectUnaryClient):
    """Connect's unary calls without side effects. The message is in the query, whose order is fixed for caches."""

    def start(self, body: bytes | None) -> None:
        assert body is not None
        template = self._template
        codec, compression = template.content_type.removeprefix(self.type_prefix), template.compression
        as_text = codec == b"json" and compression is None
        start = body[:_MAX_URL]
        query = b"?connect=v1%s%s&encoding=%s&message=%s" % (
            b"" if as_text else b"&base64=1",
            b"" if compression is None else b"&compression=" + compression.encode(),
            codec,
            quote(start, safe="").encode() if as_text else urlsafe_b64encode(start).rstrip(b"="),
        )
        fields = dict(template.fields)
        fields |= {b":method": b"GET", b":path": fields[b":path"] + query}
        if len(fields[b":path"]) > _MAX_URL:
            super().start(body)
            return
        for name in (b"content-type", b"content-encoding", b"connect-protocol-version"):
            fields.pop(name, None)
        self._request(HeaderTemplate(list(fields.items())), self._fields, b"")


def _status_in(error: dict[str, Any]) -> Status | None:
    code = error.get("code")
    return _STATUS_BY_CODE.get(code) if isinstance(code, str) else None


def _error_fields(error: dict[str, Any], default: Status) -> list[Field]:
    """Return gRPC's status fields for a Connect error."""
    status, message = _status_in(error) or default, error.get("message")
    message = message if isinstance(message, str) else ""
    fields = [(b"grpc-status", b"%d" % status.value)]
    if message:
        fields.append((b"grpc-message", encode_message(message)))
    if details := error.get("details"):
        with suppress(ValueError, TypeError, KeyError, AttributeError):  # malformed details must not hide the status
            fields.append((b"grpc-status-details-bin", encode_binary(_rich_status(status, message, details))))
    return fields


def _rich_status(status: Status, message: str, details: Any) -> bytes:
    from orbit_net.proto.google import protobuf, rpc  # noqa: PLC0415 - loads the google.rpc messages

    packed = [
        protobuf.Any(
            type_url=each["type"] if "/" in each["type"] else "type.googleapis.com/" + each["type"],
            value=decode_binary(each["value"].encode()),
        )
        for each in details
    ]
    return bytes(rpc.Status(code=status.value, message=message, details=packed))
