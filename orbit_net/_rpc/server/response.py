"""The header lists that a server sends, constant ones kept as templates, and the last of them: the status."""

from __future__ import annotations

from typing import TYPE_CHECKING, Any, Final

from grpclib.exceptions import GRPCError

from orbit_net._base.validation import shown
from orbit_net._rpc.http2 import HeaderTemplate
from orbit_net._rpc.http2.compression import accept_header
from orbit_net._rpc.http2.hpack import list_size
from orbit_net._rpc.http2.metadata import encode_binary, encode_message
from orbit_net.errors import LocalProtocolError, RpcError
from orbit_net.status import Status, status_of

if TYPE_CHECKING:
    from collections.abc import Collection, Sequence

    from orbit_net._rpc.http2.header_block import Field
    from orbit_net._rpc.transport.stream import Stream


OK_TRAILERS: Final = HeaderTemplate([(b"grpc-status", b"0")])
NO_FIELDS: Final = HeaderTemplate([])
"""For trailers that carry nothing constant."""

_MESSAGE: Final = b"grpc-message"
_SHORT: Final = 1_024
"""Bytes of a message that is cut which it has at any rate, if they fit."""
_CONTINUES: Final = (b"8", b"9", b"A", b"B")
"""First digits of the bytes within a character of UTF-8."""

_HTTP_TEMPLATES: Final[dict[int, HeaderTemplate]] = {}


def headers_template(content_type: bytes, accepted: Collection[str], encoding: str | None = None) -> HeaderTemplate:
    """Return response headers, which without ``encoding`` are also the beginning of a trailers-only response.

    ``accepted`` are the encodings that requests may have, ``encoding`` is that of the replies.
    """
    fields = [(b":status", b"200"), (b"content-type", content_type)]
    if encoding is not None:
        fields.append((b"grpc-encoding", encoding.encode()))
    return HeaderTemplate([*fields, (b"grpc-accept-encoding", accept_header(accepted))])


def http_template(http_status: int) -> HeaderTemplate:
    """Return the beginning of an answer to what is no gRPC request."""
    template = _HTTP_TEMPLATES.get(http_status)
    if template is None:
        template = HeaderTemplate([(b":status", b"%d" % http_status), (b"content-type", b"application/grpc")])
        _HTTP_TEMPLATES[http_status] = template
    return template


def conclude(
    stream: Stream,
    template: HeaderTemplate,
    status: Status,
    message: str | None = None,
    details: bytes | None = None,
    extra: Sequence[Field] = (),
) -> tuple[str, str] | None:
    """End a response with ``status``, which always goes out, and with as much else as the client takes.

    What gives way to the client's limit of header lists: first the details, then the end of the message, then
    ``extra``. Returns what did and why, in words for the log, or None. Nothing is said on a stream that is closed, and
    that is no error: a client may reset its call at any moment, even in the read that brought it. Never raises.
    """
    if not stream.writable:
        return None
    fields = [*_status_fields(status, message, details), *extra]
    # A client accepts 8 KiB of headers, and a handler aborts with 1 MiB of details. Sent as they are, the client
    # resets the stream, and what it reports is a broken response: the status that says what was wrong is lost.
    # So the status always fits, and what is dropped is in the log with the reason.
    limit = stream.max_header_list
    lost: tuple[str, str] | None = None
    if limit is not None and (size := template.size + list_size(fields)) > limit:
        fields, names = _fitted(status, message, details is not None, extra, limit - template.size)
        lost = " and ".join(names), f"{size} bytes of headers; the peer accepts {limit}"
        if not fields:
            template = HeaderTemplate([*template.fields, *_status_fields(status)])
    stream.send_trailers(template, fields)
    return lost


def _fitted(
    status: Status, message: str | None, detailed: bool, extra: Sequence[Field], room: int
) -> tuple[list[Field], list[str]]:
    """Return the fields of at most ``room`` bytes, and what was left out; no fields when not even the status fits."""
    lost = ["the status details"] if detailed else []
    # First the details go, then the metadata, and last the end of the text: what says why is worth most.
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
                value = _cut(value, max(min(free, _SHORT), free - 3 * room // 4))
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
    # Not between the bytes of one character either: percent-encoding is of UTF-8 (gRPC over HTTP/2, "Status-Message").
    while value[size : size + 1] == b"%" and value[size + 1 : size + 2] in _CONTINUES:
        size -= 3
    return value[:size].rstrip(b" ")  # as :func:`encode_message` leaves none at the end


def _status_fields(status: Status, message: str | None = None, details: bytes | None = None) -> list[Field]:
    """Return ``grpc-status`` and what goes with it."""
    fields = [(b"grpc-status", b"%d" % status.value)]
    if message:
        fields.append((_MESSAGE, encode_message(message)))
    if details is not None:
        fields.append((b"grpc-status-details-bin", encode_binary(details)))
    return fields


def checked_status(status: Any, message: Any) -> Status:
    """Return the status that ``status`` names; raises :class:`LocalProtocolError` for it, or for the message."""
    found = status_of(status)
    if found is None:
        raise LocalProtocolError(f"a status is a Status or its number, not {shown(status, 40)}")
    if message is not None and not isinstance(message, str):
        raise LocalProtocolError(f"the message of a status is a str, not {type(message).__name__}")
    return found


def only_grpc_error(error: BaseException) -> GRPCError | None:
    """Return the GRPCError that a handler's own task group wrapped, if it is the group's only reason."""
    while isinstance(error, BaseExceptionGroup) and len(error.exceptions) == 1:
        error = error.exceptions[0]
    return error if isinstance(error, GRPCError) and not isinstance(error, RpcError) else None
