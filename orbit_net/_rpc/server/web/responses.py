"""Completes and sends the head of each web response, by the rules of RFC 9110 that all transports share.

An error response has these additions for HTTP clients:

- Each entry of the error's ``details`` also has its content as readable JSON, under the key ``debug``, if the server
  knows the entry's message type.
- If the details include a ``RetryInfo`` with a delay, the response has that delay in the header ``retry-after``.
- A 401 response has a ``Bearer`` challenge in the header ``www-authenticate``, unless you set that header yourself.

Google's REST clients send the query parameter ``$alt=json``. Such a request gets Google's formats:

- An error is ``{"error": {"code": 404, "message": "…", "status": "NOT_FOUND", "details": […]}}``.
- A stream is one JSON array. If the stream fails, the last element is such an error.
"""

from __future__ import annotations

import logging
import time
from email.utils import formatdate
from functools import cache, lru_cache
from typing import TYPE_CHECKING, Final

from h2.errors import ErrorCodes

from orbit_net._rpc.http2 import HeaderTemplate
from orbit_net._rpc.server.web.cors import with_cors
from orbit_net.errors import LocalProtocolError

if TYPE_CHECKING:
    from collections.abc import Sequence

    from orbit_net._rpc.http2.header_block import Field
    from orbit_net._rpc.server.web.exchange import Exchange, Request

_log: Final = logging.getLogger("orbit_net.server")

_NO_SNIFF: Final = (b"x-content-type-options", b"nosniff")
"""Keeps browsers from rendering a message or an error as HTML."""
_UNBUFFERED: Final = (b"x-accel-buffering", b"no")
"""Without it, nginx holds back a stream until its buffer is full."""
_REPLACEABLE: Final = frozenset({b"content-type", b"cache-control"})
_NO_CONTENT: Final = (204, 205, 304)


@cache
def head_template(http_status: int, content_type: bytes, *fields: Field) -> HeaderTemplate:
    """Return the constant part of a response's head. No argument may come from a request: the cache is unbounded."""
    return HeaderTemplate([(b":status", b"%d" % http_status), (b"content-type", content_type), _NO_SNIFF, *fields])


def respond(
    exchange: Exchange, template: HeaderTemplate, fields: Sequence[Field], body: bytes, status: int | None = None
) -> None:
    """Send a whole response. Never raises: one that the client cannot accept is reset."""
    if not exchange.writable:
        return
    status, template, fields = _head(exchange, template, fields, status)
    exchange.sent_status = status
    body = b"" if status in _NO_CONTENT else body
    exchange.sent_bytes = 0 if exchange.request.method == b"HEAD" else len(body)
    try:
        exchange.respond(template, fields, None if status in (204, 304) else body)
    except LocalProtocolError as error:
        _log.error("the response headers of %s could not be sent: %s", exchange.request.path[:256], error)
        exchange.reset(ErrorCodes.INTERNAL_ERROR)


def start(exchange: Exchange, template: HeaderTemplate, fields: Sequence[Field], status: int | None = None) -> None:
    """Start a streamed response, or send all of one that can have no content. Raises :class:`LocalProtocolError`."""
    status, completed, extra = _head(exchange, template, fields, status)
    if status in _NO_CONTENT:
        respond(exchange, template, [field for field in fields if field[0] != b"content-length"], b"", status)
    elif exchange.writable:
        exchange.start(completed, extra if _UNBUFFERED[0] in dict(extra) else [*extra, _UNBUFFERED])
        exchange.sent_status = status
        if exchange.request.method == b"HEAD":
            exchange.end()


def _head(
    exchange: Exchange, template: HeaderTemplate, fields: Sequence[Field], status: int | None
) -> tuple[int, HeaderTemplate, Sequence[Field]]:
    usual = int(template.fields[0][1])
    status, dated = status or usual, exchange.adds_date
    if fields or exchange.fields or status != 200 or usual != 200:
        fields = [*fields, *exchange.fields]
        named = dict(fields)
        dated = dated or b"date" in named
        if status == 401 and b"www-authenticate" not in named:  # §15.5.2
            fields.append((b"www-authenticate", named.get(b"trailer-www-authenticate") or _challenge(exchange.request)))
        elif status == 200 and _is_unmodified(exchange.request, named):
            status = 304
        dropped = _REPLACEABLE.intersection(named)
        if status in _NO_CONTENT:
            dropped |= {b"content-type", b"content-encoding"}
        template = _variant(template, status, dropped)
    fields = with_cors(exchange.origin, fields)
    return status, template, fields if dated else [*fields, _date(int(time.time()))]


@cache
def _variant(template: HeaderTemplate, status: int, dropped: frozenset[bytes]) -> HeaderTemplate:
    kept = [field for field in template.fields[1:] if field[0] not in dropped]
    return HeaderTemplate([(b":status", b"%d" % status), *kept])


@lru_cache(maxsize=1)
def _date(second: int) -> Field:
    return b"date", formatdate(second, usegmt=True).encode()


def _challenge(request: Request) -> bytes:
    """Return the challenge of RFC 6750 §3."""
    has_token = (request.get(b"authorization") or b"").lower().startswith(b"bearer ")
    return b'Bearer error="invalid_token"' if has_token else b'Bearer realm="api"'


def _is_unmodified(request: Request, response: dict[bytes, bytes]) -> bool:
    """Return whether the client already has this response, by the validators that the handler has set (§13.2.2)."""
    if request.method not in (b"GET", b"HEAD"):
        return False
    if tags := {tag.removeprefix(b"W/") for tag in request.elements(b"if-none-match")}:
        return b"etag" in response and not tags.isdisjoint((b"*", response[b"etag"].removeprefix(b"W/")))
    return b"last-modified" in response and response[b"last-modified"] == request.get(b"if-modified-since")
