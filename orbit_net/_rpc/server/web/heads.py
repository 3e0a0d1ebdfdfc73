"""The fast path for HTTP/1.1 request heads: a parser for the usual, simple syntax, and a cache of dispatch decisions.

A *head* is the request line and the headers. Parsing one with h11 and dispatching it takes as long as the rest of a
small call. Caching whole heads does not help, because real ones differ: in a trace ID, a request ID, a signature or a
cookie.

So every head is parsed in full, but by a parser that is simpler and faster than h11. No parsed header is reused from an
earlier request, so a request can never get another request's header.

The fast parser accepts only the *plain* form, which nearly all clients write, and which has only one possible
interpretation:

- All lines are printable ASCII and end in CRLF, and each header is written as ``name: value``.
- There is one ``host``, and at most one ``content-length``.
- There is no ``transfer-encoding``, ``expect`` or ``upgrade``.

The fast parser never rejects a request. A head in any other form, or a very large one, goes to h11 and to the
connection's checks against request smuggling.

The dispatcher's decision on how to serve a request, the *plan*, is cached for each connection. The cache records which
headers the dispatcher has looked up to make the plan, including those that were absent. A later request reuses the plan
if it has the same request line, and the same values for those headers. Every other header may differ, so no list of
variable headers is needed.
"""

from __future__ import annotations

import re
from functools import lru_cache
from itertools import repeat
from typing import TYPE_CHECKING, Any, Final, NamedTuple

from orbit_net._base.lru import BoundedDict
from orbit_net._rpc.http2.metadata import check_binary
from orbit_net._rpc.server.web.exchange import Request, is_host

if TYPE_CHECKING:
    from orbit_net._rpc.server.call import ServerStream
    from orbit_net._rpc.server.web.dispatcher import Dispatcher
    from orbit_net._rpc.server.web.exchange import Exchange

FIELD_OVERHEAD: Final = 28
"""HTTP/2 counts 32 bytes for each field, of which the colon, the space and the line ending are four."""
_MAX_SIZE: Final = 8_192
"""Bytes of a plain head: enough for a token and cookies. With the next three, it bounds the memory of the caches."""
_MAX_FIELDS: Final = 64
_MAX_PLANS: Final = 4
"""Plans for each connection, one for each method."""
_MAX_LAYOUTS: Final = 128
"""Sequences of header names for the whole process, about one for each kind of client."""
_MAX_DIGITS: Final = 9
"""Digits of a plain ``content-length``."""

_PRINTABLE: Final = bytes(range(0x20, 0x7F))
_REQUEST_LINE: Final = re.compile(rb"([A-Z]+) (/[!-~]*) HTTP/1\.1")
_TOKEN: Final = re.compile(rb"[-!#$%&'*+.^_`|~0-9A-Za-z]+")
_LEFT_TO_H11: Final = frozenset({b"transfer-encoding", b"expect", b"upgrade"})
"""The headers that change how the bytes after a head are read."""


class _Layout(NamedTuple):
    """The header names of a plain head, in lower case."""

    names: tuple[bytes, ...]
    has_repeats: bool
    has_binary: bool


class _Plan(NamedTuple):
    """A decision of the dispatcher, and the headers on which it depends. The value of an absent one is None."""

    names: tuple[bytes, ...]
    values: list[bytes | None]
    plan: Any
    timeout: float | None


class PlainHead(NamedTuple):
    """A parsed head. ``data`` is its bytes, ``line`` its request line, and ``length`` the size of its body."""

    data: bytes
    line: bytes
    layout: _Layout
    request: Request
    length: int


@lru_cache(_MAX_LAYOUTS)
def _layout_of(written: tuple[bytes, ...]) -> _Layout | None:
    """Return the layout of a head with these names, or None if the head is not plain."""
    names = tuple(name.lower() for name in written)
    if not all(map(_TOKEN.fullmatch, names)) or not _LEFT_TO_H11.isdisjoint(names):
        return None
    if names.count(b"host") != 1 or names.count(b"content-length") > 1:
        return None
    return _Layout(names, len(set(names)) < len(names), any(name.endswith(b"-bin") for name in names))


def parse_plain(data: bytes) -> PlainHead | None:
    """Return the head at the start of ``data``, or None unless it is complete and plain."""
    end = data.find(b"\r\n\r\n", 0, _MAX_SIZE)
    if end < 0:
        return None
    text = data[:end]
    line, *lines = text.split(b"\r\n", _MAX_FIELDS)
    # The line endings that were split at must be the only bytes that are not printable.
    if not lines or len(text.translate(None, _PRINTABLE)) != 2 * len(lines):
        return None
    names, separators, values = zip(*map(bytes.partition, lines, repeat(b": ")))  # noqa: B905 - a keyword is slow
    layout, start = _layout_of(names), _REQUEST_LINE.fullmatch(line)
    if layout is None or start is None or not all(separators):
        return None
    headers = list(zip(layout.names, map(bytes.strip, values)))  # noqa: B905
    request = Request(start[1], start[2], headers, end + 4 + FIELD_OVERHEAD * len(headers))
    length = request.get(b"content-length")
    if length is not None and not (length.isdigit() and len(length) <= _MAX_DIGITS):
        return None
    if not is_host(request.get(b"host") or b""):
        return None
    return PlainHead(data[: end + 4], line, layout, request, int(length or 0))


class PlainHeads:
    """Parses and dispatches the plain heads of one connection. ``max_header_list`` is the dispatcher's limit."""

    __slots__ = ("_dispatcher", "_last", "_max_header_list", "_plans")

    def __init__(self, dispatcher: Dispatcher, max_header_list: int) -> None:
        self._dispatcher = dispatcher
        self._max_header_list = max_header_list
        self._last: PlainHead | None = None
        self._plans: BoundedDict[bytes, _Plan] = BoundedDict(_MAX_PLANS)

    def parse(self, data: bytes) -> PlainHead | None:
        """Like :func:`parse_plain`. The same bytes as last time give the same request, with its decoded metadata."""
        if self._last is None or not data.startswith(self._last.data):
            self._last = parse_plain(data)
        return self._last

    def dispatch(self, head: PlainHead, exchange: Exchange) -> ServerStream[Any, Any] | None:
        """Like :meth:`Dispatcher.dispatch`, with an earlier plan if that holds for ``head``."""
        request = head.request
        if request.plan is not None or not self._depends_only_on_lookups(head):
            return self._dispatcher.dispatch(exchange)
        known = self._plans.get(head.line)
        if known is None or list(map(request.get, known.names)) != known.values:
            return self._dispatch_and_record(head, exchange)
        request.plan, request.timeout = known.plan, known.timeout
        return self._dispatcher.dispatch(exchange)

    def _depends_only_on_lookups(self, head: PlainHead) -> bool:
        """Return whether a head passes the dispatcher's checks of all headers, and has one value for each name."""
        if head.layout.has_repeats or head.request.size > self._max_header_list:
            return False
        if head.layout.has_binary:
            try:
                check_binary(head.request.headers)
            except ValueError:
                return False
        return True

    def _dispatch_and_record(self, head: PlainHead, exchange: Exchange) -> ServerStream[Any, Any] | None:
        request, get = head.request, head.request.get
        found: dict[bytes, bytes | None] = {}
        request.get = lambda name: found.setdefault(name, get(name))
        try:
            call = self._dispatcher.dispatch(exchange)
        finally:
            request.get = get
        if request.plan is not None:
            self._plans[head.line] = _Plan(tuple(found), list(found.values()), request.plan, request.timeout)
        return call
