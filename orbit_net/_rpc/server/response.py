"""Builds gRPC response headers and trailers, and truncates trailers that exceed the client's limit."""

from __future__ import annotations

from typing import TYPE_CHECKING, Any, Final

from grpclib.exceptions import GRPCError

from orbit_net._base.log.escape import shortened
from orbit_net._base.status_codes import status_of
from orbit_net._base.validation import shown
from orbit_net._rpc.http2 import HeaderTemplate
from orbit_net._rpc.http2.compression import accept_header
from orbit_net._rpc.http2.hpack import list_size
from orbit_net._rpc.http2.metadata import encode_binary, encode_message
from orbit_net.errors import LocalProtocolError, RpcError

if TYPE_CHECKING:
    from collections.abc import Collection, Sequence

    from orbit_net._rpc.http2.header_block import Field
    from orbit_net._rpc.server.stream import CallStream
    from orbit_net.status import Status


OK_TRAILERS: Final = HeaderTemplate([(b"grpc-status", b"0")])
NO_FIELDS: Final = HeaderTemplate([])
"""The template for trailers without constant fields."""

_MESSAGE: Final = b"grpc-message"
_MIN_MESSAGE: Final = 1_024
"""Bytes of a truncated status message that are kept whenever they fit."""
_MAX_ESCAPED: Final = 4
"""The multiple of the client's limit up to which a message is escaped, so that the log can name its exact size."""
_MAX_MESSAGE: Final = 262_144
"""Characters of a status message for a client without a limit, as with Connect. At worst this many take 0.1 s."""
_CORE_SOFT_LIMIT: Final = 8_192
_CORE_HARD_LIMIT: Final = 16_384
"""The default limits of gRPC's C core, which grpcio uses. It announces the hard limit, but rejects header lists at
random from the soft limit on. A client that announces another limit has been configured, and gets what it announces."""
_CONTINUATION: Final = (b"8", b"9", b"A", b"B")
"""First hex digits of UTF-8 continuation bytes."""

_HTTP_TEMPLATES: Final[dict[int, HeaderTemplate]] = {}


def headers_template(content_type: bytes, accepted: Collection[str], encoding: str | None = None) -> HeaderTemplate:
    """Return the response headers. Without ``encoding`` they also start a trailers-only response.

    ``accepted`` are the supported request encodings, and ``encoding`` is that of the responses.
    """
    fields = [(b":status", b"200"), (b"content-type", content_type)]
    if encoding is not None:
        fields.append((b"grpc-encoding", encoding.encode()))
    return HeaderTemplate([*fields, (b"grpc-accept-encoding", accept_header(accepted))])


def http_template(http_status: int) -> HeaderTemplate:
    """Return the response headers for a request that is not gRPC."""
    template = _HTTP_TEMPLATES.get(http_status)
    if template is None:
        template = HeaderTemplate([(b":status", b"%d" % http_status), (b"content-type", b"application/grpc")])
        _HTTP_TEMPLATES[http_status] = template
    return template


def conclude(
    stream: CallStream,
    template: HeaderTemplate,
    status: Status,
    message: str | None = None,
    details: bytes | None = None,
    extra: Sequence[Field] = (),
) -> tuple[str, str] | None:
    """Send trailers with ``status``, truncated to the client's header list limit. Never raises.

    The details are dropped first, then the end of the message, and ``extra`` if it does not fit by itself. Returns what
    was dropped and why, for the log, or None. No effect on a closed stream: a client may reset a call at any time.
    """
    if not stream.writable:
        return None
    # A client resets a stream with oversized trailers and reports a protocol error, which would lose the status.
    limit = _trailer_limit(stream)
    over = ""
    if limit is not None and message and len(message) > _MAX_ESCAPED * limit:
        message, over = message[: _MAX_ESCAPED * limit], "over "
    if message:
        message = shortened(message, _MAX_MESSAGE)
    fields = [*_status_fields(status, message, details), *extra]
    lost: tuple[str, str] | None = None
    if limit is not None and (size := template.size + list_size(fields)) > limit:
        announced = (stream.max_header_list or limit) - template.size
        target = announced - 3 * announced // 4
        fields, names = _fitted(status, message, details is not None, extra, limit - template.size, target)
        lost = " and ".join(names), f"cannot send {over}{size} bytes of headers; the peer accepts {limit}"
        if not fields:
            template = HeaderTemplate([*template.fields, *_status_fields(status)])
    stream.send_trailers(template, fields)
    return lost


def _trailer_limit(stream: CallStream) -> int | None:
    """Return the size of the largest trailers that the client is certain to accept, or None if it has no limit."""
    limit = stream.max_header_list
    if limit == _CORE_HARD_LIMIT and stream.headers is not None:
        user_agent = dict(stream.headers.fields).get(b"user-agent", b"")
        if b"grpc-c/" in user_agent:
            return _CORE_SOFT_LIMIT
    return limit


def _fitted(
    status: Status, message: str | None, detailed: bool, extra: Sequence[Field], room: int, target: int
) -> tuple[list[Field], list[str]]:
    """Return fields of at most ``room`` bytes, and what was dropped. No fields if not even the status fits.

    A message that does not fit is cut so that the fields have about ``target`` bytes.
    """
    lost = ["the status details"] if detailed else []
    for kept in (extra, ()) if extra else ((),):
        if extra and not kept:
            lost.append("the trailing metadata")
        fields = [*_status_fields(status), *kept]
        left = room - list_size(fields)
        if left < 0:
            continue
        if message:
            name, value = _MESSAGE, encode_message(message)
            free = left - list_size([(name, b"")])
            if free < len(value):
                value = _cut(value, max(min(free, _MIN_MESSAGE), free - (room - target)))
                lost.append("the end of the status message")
            if value:
                fields.insert(1, (name, value))
        return fields, lost
    return [], [*lost, "the status message"] if message else lost


def _cut(value: bytes, size: int) -> bytes:
    """Return at most ``size`` bytes from the start of an encoded message, in whole characters."""
    if size <= 0:
        return b""
    escape = value.find(b"%", max(0, size - 2), size)
    if escape >= 0:
        size = escape
    # Do not split a UTF-8 character either (gRPC over HTTP/2, "Status-Message").
    while value[size : size + 1] == b"%" and value[size + 1 : size + 2] in _CONTINUATION:
        size -= 3
    return value[:size].rstrip(b" ")  # like encode_message(), leave no trailing space


def _status_fields(status: Status, message: str | None = None, details: bytes | None = None) -> list[Field]:
    """Return ``grpc-status`` and what goes with it."""
    fields = [(b"grpc-status", b"%d" % status.value)]
    if message:
        fields.append((_MESSAGE, encode_message(message)))
    if details is not None:
        fields.append((b"grpc-status-details-bin", encode_binary(details)))
    return fields


def checked_status(status: Any, message: Any) -> Status:
    """Return ``status`` as a Status. Raises :class:`LocalProtocolError` if it or the message is invalid."""
    found = status_of(status)
    if found is None:
        raise LocalProtocolError(f"a status must be a Status or its number, not {shown(status, 40)}")
    if message is not None and not isinstance(message, str):
        raise LocalProtocolError(f"a status message must be a str, not {type(message).__name__}")
    return found


def only_grpc_error(error: BaseException) -> GRPCError | None:
    """Return a handler's GRPCError, or the first in a group of only such errors. None for an RpcError."""
    while isinstance(error, BaseExceptionGroup) and all(map(only_grpc_error, error.exceptions)):
        error = error.exceptions[0]
    return error if isinstance(error, GRPCError) and not isinstance(error, RpcError) else None
