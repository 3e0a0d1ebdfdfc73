"""The parts of gRPC-Web and Connect that the client and the server share.

Both protocols wrap a streamed message in an *envelope*, which has the format of gRPC's length-prefixed message.

Sources: gRPC's PROTOCOL-WEB, and the Connect protocol reference.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

from orbit_net.status import Status

if TYPE_CHECKING:
    from collections.abc import Iterable

    from orbit_net._rpc.http2.header_block import Field

QUICK_CHUNKS: Final = 64
"""HTTP/1.1 chunks that are parsed in about a millisecond. More are parsed only while the event loop has time."""
HIGH_WATER: Final = 65_536
"""Buffered bytes, in each direction, above which backpressure applies."""

END_OF_STREAM: Final = 0x02
"""The flag of Connect's last envelope."""
TRAILERS: Final = 0x80
"""The flag of gRPC-Web's last envelope."""

CONNECT_CODES: Final[dict[Status, str]] = {
    status: "canceled" if status is Status.CANCELLED else status.name.lower()
    for status in Status
    if status is not Status.OK
}

NOT_METADATA: Final = (b"connect-", b"content-encoding", b"accept-encoding", b"access-control-")
_STATUS_FIELDS: Final = (b"grpc-status", b"grpc-message", b"grpc-status-details-bin")


def metadata_fields(fields: Iterable[Field]) -> list[Field]:
    """Return the fields without those that the web protocols own, which applications can neither see nor set."""
    return [field for field in fields if not field[0].startswith(NOT_METADATA)]


def trailing_metadata(trailers: Iterable[Field]) -> list[Field]:
    """Return gRPC's ``trailers`` without the status."""
    return [field for field in trailers if field[0] not in _STATUS_FIELDS]


def field_lines(fields: Iterable[Field]) -> bytes:
    """Return valid fields as the lines of an HTTP/1.1 head, or of gRPC-Web's trailers."""
    return b"".join([b"%s: %s\r\n" % field for field in fields])
