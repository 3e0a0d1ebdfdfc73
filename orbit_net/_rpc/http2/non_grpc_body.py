"""Mapping of non-gRPC responses, such as a proxy's error page, to a status.

Source: PROTOCOL-HTTP2 "Responses", *http-grpc-status-mapping*; media types by RFC 9110 §8.3.1.
"""

from __future__ import annotations

import re
from functools import lru_cache
from typing import TYPE_CHECKING, Final

from orbit_net._base.log.escape import printable
from orbit_net._base.status_codes import status_from_http
from orbit_net._rpc.http2.deframer import Deframer, MessageError
from orbit_net.status import Status

if TYPE_CHECKING:
    from orbit_net._rpc.http2.header_block import HeaderBlock


_MEDIA_TYPE: Final = b"application/grpc"
ENOUGH: Final = 1_024
"""Bytes of the body that are kept. A longer body ends the call without waiting for the rest."""
_LINE: Final = 200
"""Characters of its first line that go into a status."""
_TITLE: Final = re.compile(rb"(?i)<title>([^<]+)</title>")
_PRIVATE: Final = re.compile(rb"(?<=//)[^/?#]*@|[?#;].*")
"""The parts of a URL that may hold credentials."""


@lru_cache(maxsize=64)
def is_grpc(content_type: bytes | None) -> bool:
    """Whether a content type is ``application/grpc``, alone or followed by ``+`` or ``;``, in whatever case."""
    kind = media_type(content_type)
    return kind == _MEDIA_TYPE or kind.startswith(_MEDIA_TYPE + b"+")


def media_type(content_type: bytes | None) -> bytes:
    """Return a content type in lower case and without its parameters."""
    return (content_type or b"").partition(b";")[0].strip(b" \t").lower()


def http_fault(block: HeaderBlock) -> tuple[Status, str] | None:
    """Return the status and message for a response without ``grpc-status``, or None if its headers are valid gRPC."""
    http_status = block.pseudo.get(b":status", b"")
    if http_status != b"200":
        return status_from_http(http_status), f"HTTP status {http_status.decode('latin-1')} without grpc-status"
    content_type = block.get(b"content-type")
    if not is_grpc(content_type):
        shown = "missing" if content_type is None else repr(content_type[:64].decode("latin-1"))
        return Status.UNKNOWN, f"the response is not gRPC: its content-type is {shown}"
    return None


class NonGrpcBody(Deframer):
    """Replaces the deframer for a non-gRPC body, and keeps its start for the status message."""

    __slots__ = ("_body", "headers")

    def __init__(self, headers: HeaderBlock) -> None:
        super().__init__(0)
        self.headers = headers
        self._body = b""

    def feed(self, data: bytes, position: int, end: int, messages: list[bytes]) -> None:
        """Buffer the start of the body. Raises :class:`MessageError` once there is enough."""
        self._body += data[position : min(end, position + ENOUGH - len(self._body))]
        if len(self._body) >= ENOUGH:
            raise self.error()

    def finish(self, trailers: HeaderBlock | None) -> HeaderBlock:
        """Return the block with an error ``grpc-status``, or raise :class:`MessageError` with the mapped HTTP
        status.
        """
        for block in (trailers, self.headers):
            # A non-gRPC body is never OK, whatever its grpc-status.
            if block is not None and block.get(b"grpc-status") not in (None, b"0"):
                return block
        raise self.error()

    def error(self) -> MessageError:
        """Return the mapped HTTP status, with a description of the body so far."""
        fault = http_fault(self.headers)
        assert fault is not None
        status, text = fault
        return MessageError(status, text + describe_page(self.headers, self._body))


def describe_page(head: HeaderBlock, body: bytes) -> str:
    """Return the end of a status message: where a redirect leads, or a page's title or first line."""
    if head.pseudo.get(b":status", b"")[:1] == b"3" and (location := head.get(b"location")):
        return f": a redirect to {_first_line(_PRIVATE.sub(b'', location))}, which is not followed"
    title = _TITLE.search(body, 0, ENOUGH)
    # A compressed body is not readable text.
    line = "" if head.get(b"content-encoding") else _first_line(title[1] if title else body[:ENOUGH])
    return f": {line}" if line else ""


def _first_line(body: bytes) -> str:
    """Return the first non-empty line, escaped and truncated."""
    lines = body.decode("utf-8", "replace").strip().splitlines()
    line = printable(lines[0]) if lines else ""
    return line if len(line) <= _LINE else line[: _LINE - 1] + "…"
