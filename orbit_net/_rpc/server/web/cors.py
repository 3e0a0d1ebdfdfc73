"""Cross-origin resource sharing (WHATWG Fetch, "CORS protocol")."""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

if TYPE_CHECKING:
    from collections.abc import Sequence

    from orbit_net._rpc.http2.header_block import Field
    from orbit_net._rpc.server.web.exchange import Exchange, Request
    from orbit_net._rpc.server.web.settings import WebSettings


_STATUS: Final = (b"grpc-status", b"grpc-message", b"grpc-status-details-bin")
_ENCODINGS: Final = (b"grpc-encoding", b"connect-content-encoding")
_MAX_AGE: Final = b"7200"
"""Seconds that a browser may cache a preflight: Chromium's maximum."""
_FORM_TYPES: Final = (b"text/plain", b"multipart/form-data", b"application/x-www-form-urlencoded")
_VARY: Final = (b"vary", b"origin")


class Cors:
    """The CORS headers for the allowed origins."""

    def __init__(self, settings: WebSettings) -> None:
        credentials = [(b"access-control-allow-credentials", b"true")] if settings.cors_credentials else []
        self._origins: dict[bytes | None, Sequence[Field]] = {
            origin: ((b"access-control-allow-origin", origin), *credentials)
            for origin in map(str.encode, settings.cors_origins)
        }
        self._others = self._origins.get(b"*", ())
        self.vary: Sequence[Field] = (_VARY,) if self._origins else ()
        """The fields for every response, so that a cache keeps those for different origins apart."""

    def allow(self, request: Request) -> Sequence[Field]:
        """Return the fields that let the request's origin read the response; none if it is not allowed."""
        origin = request.get(b"origin")
        return () if origin is None else self._origins.get(origin, self._others)


def is_preflight(request: Request) -> bool:
    """Return whether a browser asks for permission to send a request."""
    return request.method == b"OPTIONS" and request.get(b"access-control-request-method") is not None


def needs_preflight(content_type: bytes) -> bool:
    """Return whether a browser asks before it sends a POST of this content type to another origin."""
    return b"/" in content_type and not any(each in content_type.lower() for each in _FORM_TYPES)


def may_be_forged(exchange: Exchange) -> bool:
    """Return whether a POST that needs no preflight may come from a foreign page. Browsers name the origin of each.

    The allowed origin ``*`` does not count, because such a POST has cookies.
    """
    origin, site, allowed = exchange.request.get(b"origin"), exchange.request.get(b"sec-fetch-site"), exchange.origin
    if origin is None or site == b"same-origin":
        return False
    # Browsers send sec-fetch-site only to https and localhost.
    own = exchange.site.host(exchange).lower()
    if site is None and origin.decode("latin-1") in (f"{exchange.site.scheme(exchange)}://{own}", f"https://{own}"):
        return False
    return not allowed or allowed[0][1] != origin


def preflight_fields(request: Request) -> list[Field]:
    """Return the answer to an allowed origin's preflight. Any header may be metadata, so all are allowed."""
    method = (request.get(b"access-control-request-method") or b"").strip()  # a REST route may have any
    fields = [
        (b"access-control-allow-methods", b"GET, POST" if method in (b"", b"GET", b"POST") else method),
        (b"access-control-max-age", _MAX_AGE),
        (b"vary", b"access-control-request-method, access-control-request-headers"),
    ]
    if requested := (request.get(b"access-control-request-headers") or b"").strip():
        fields.append((b"access-control-allow-headers", requested))
    return fields


def with_cors(origin: Sequence[Field], fields: Sequence[Field]) -> Sequence[Field]:
    """Return a response's ``fields``, and for an allowed ``origin`` the headers that expose them to scripts."""
    if not origin:
        return fields
    names = dict.fromkeys([*_STATUS, *_ENCODINGS, *(name for name, _ in fields)])
    return [*fields, *origin, (b"access-control-expose-headers", b", ".join(names))]
