"""Recognizes the HTTP/1.1 requests of a connection that repeat an earlier head, so that it is not parsed again."""

from __future__ import annotations

import re
from typing import Final

from orbit_net._rpc.server.web.exchange import Request

_MAX_HEADS: Final = 4
_MAX_SIZE: Final = 4_096
_LENGTH: Final = re.compile(rb"\r\n[Cc]ontent-[Ll]ength: ([0-9]{1,9})(?=\r\n)")


class HeadCache:
    """The last few valid heads. A match has the same bytes, apart from the digits of ``content-length``."""

    def __init__(self) -> None:
        self._requests: dict[tuple[bytes, bytes], Request] = {}

    def add(self, head: bytes, request: Request) -> None:
        """Retain a head that h11 has accepted, and that has no ``transfer-encoding``."""
        key, length = _split(head, len(head))
        # A second length, or one in another spelling, would not be compared with the body.
        if request.size <= _MAX_SIZE and head.lower().count(b"content-length") == bool(length):
            if len(self._requests) >= _MAX_HEADS:
                del self._requests[next(iter(self._requests))]
            self._requests[key] = request

    def find(self, data: bytes) -> tuple[Request, bytes] | None:
        """Return the request and its body if ``data`` is exactly one request with a known head."""
        end = data.find(b"\r\n\r\n", 0, _MAX_SIZE) + 4
        key, length = _split(data, end)
        known = self._requests.get(key)
        if known is None or len(data) - end != int(length or 0):
            return None
        before = known.get(b"content-length") or b""
        if length == before:
            return known, data[end:]
        headers = [(name, length if name == b"content-length" else value) for name, value in known.headers]
        size = known.size + len(length) - len(before)
        request = Request(known.method, b"%s?%s" % (known.path.encode("latin-1"), known.query), headers, size)
        if size <= known.size:  # a longer head may exceed the limit that the plan was checked against
            request.plan, request.timeout = known.plan, known.timeout
        return request, data[end:]


def _split(data: bytes, end: int) -> tuple[tuple[bytes, bytes], bytes]:
    """Return the parts of the head ``data[:end]`` around the value of its ``content-length``, and that value."""
    found = _LENGTH.search(data, 0, end)
    if found is None:
        return (data[:end], b""), b""
    return (data[: found.start(1)], data[found.end() : end]), found[1]
