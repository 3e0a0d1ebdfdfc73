"""A handler's access to the HTTP request and response of its call.

Further rules:

- The headers and cookies that a handler has set are sent even if the call fails.
- A call that fails with UNKNOWN or DEADLINE_EXCEEDED never gets the HTTP status that its handler has set. Without this
  exception, a handler that sets 302 and then crashes or times out would seem to have redirected the client.
- The handler's HTTP status is for REST and other plain HTTP requests, such as those of curl. Clients of gRPC, gRPC-Web
  and Connect always get the status that their protocol requires. The server recognises a unary Connect client by the
  header ``connect-protocol-version``, or by ``connect=v1`` in the query.
- Cookie values are percent-encoded, so user input cannot add a header or an attribute.
"""

from __future__ import annotations

import re
from datetime import timedelta
from typing import TYPE_CHECKING, Any, Final, Literal
from urllib.parse import quote

from orbit_net._base.public import set_module
from orbit_net._rpc.http2.metadata import TRANSPORT_KEYS
from orbit_net._rpc.server.web.cookies import escape, parse_cookies
from orbit_net._rpc.server.web.exchange import request_of, scheme_of
from orbit_net._rpc.web_format import NOT_METADATA
from orbit_net.errors import LocalProtocolError, MetadataError

if TYPE_CHECKING:
    from collections.abc import Mapping

    from orbit_net._rpc.server.web.exchange import Exchange

_TOKEN: Final = re.compile(r"[\w!#$%&'*+.^`|~-]+", re.ASCII)
_LENGTH: Final = re.compile(r"[0-9]{1,18}")
_FILENAME: Final = re.compile(r';\s*filename=(?:"((?:[^"\\]|\\.)*)"|([^";]+))', re.IGNORECASE)
_COOKIE_OCTETS: Final = "!#$&'()*+/:<=>?@[]^`{|}"
_RESERVED: Final = TRANSPORT_KEYS | {"date", "trailer", "x-content-type-options"}


@set_module("orbit_net.server")
class HttpContext:
    """The HTTP request and response of a call: ``current_call().http``. Blocking handlers may use it too.

    Over native gRPC, changes to the response have no effect. For a web client they raise :class:`LocalProtocolError`
    once a streamed response has started.
    """

    __slots__ = ("_exchange", "_request", "_status", "_stream")

    def __init__(self, stream: Any, /) -> None:
        self._stream = stream
        self._exchange: Exchange | None = getattr(stream, "exchange", None)
        self._request = request_of(stream.headers) if self._exchange is None else self._exchange.request
        self._status: int | None = None

    @property
    def method(self) -> str:
        """The request's method, such as ``GET``."""
        return self._request.method.decode("latin-1")

    @property
    def url(self) -> str:
        """The request's absolute URL with its query, not decoded. The client chooses its host."""
        request, exchange = self._request, self._exchange
        if exchange is None:
            base = f"{scheme_of(self._stream.connection.attributes)}://{request.host}"
        else:
            base = f"{exchange.site.scheme(exchange)}://{exchange.site.host(exchange)}{exchange.root}"
        return base + escape(request.path.encode("latin-1") + (b"?" + request.query if request.query else b""))

    @property
    def client(self) -> str:
        """The client's IP address: the peer's, or the one that ``WebSettings.trusted_proxies`` have forwarded."""
        exchange = self._exchange
        return str(self._stream.connection.peer.host) if exchange is None else exchange.site.client(exchange)

    @property
    def cookies(self) -> Mapping[str, str]:
        """The request's cookies, with percent-decoded values."""
        return parse_cookies(self._request.headers)

    @property
    def status(self) -> int | None:
        """The status of the response, from 200 to 599, or None for the one that the call's result implies.

        Clients of gRPC, gRPC-Web and Connect always get the status that their protocol requires. An error keeps its own
        unless this is at least 300; UNKNOWN and DEADLINE_EXCEEDED always do.
        """
        return self._status

    @status.setter
    def status(self, status: int | None) -> None:
        if status is not None and status not in range(200, 600):
            raise LocalProtocolError(f"an HTTP status must be a number from 200 to 599, not {status!r:.40}")
        if getattr(self._stream, "is_plain", False) and self._unsent() is not None:
            self._stream.chosen_status = status
        self._status = status

    def add_header(self, name: str, value: str) -> None:
        """Add a response header, which is sent also with an error. What is not printable ASCII is percent-encoded.

        ``content-length`` counts only for a stream of ``HttpBody``. Raises :class:`MetadataError` for a name that is
        invalid or belongs to the protocol.
        """
        name = _checked("header", name, value).lower()
        is_length = name == "content-length" and _LENGTH.fullmatch(value)
        if not is_length and (name in _RESERVED or name.encode().startswith((b"grpc-", *NOT_METADATA))):
            raise MetadataError(f"the header {name!r} is reserved for the protocol")
        if (exchange := self._unsent()) is None:
            return
        if name == "content-disposition":
            value = _with_utf8_filename(value)
        if is_length:
            exchange.length = int(value)
        else:
            exchange.fields = [*exchange.fields, (name.encode(), escape(value).strip().encode())]

    def set_cookie(
        self,
        name: str,
        value: str,
        *,
        max_age: int | timedelta | None = None,
        path: str = "/",
        domain: str | None = None,
        secure: bool | None = None,
        httponly: bool = True,
        samesite: Literal["lax", "strict", "none"] = "lax",
    ) -> None:
        """Set a cookie, also with an error.

        Args:
            name: The name, an HTTP token.
            value: Any text. It is percent-encoded where necessary, and :attr:`cookies` decodes it.
            max_age: The lifetime in seconds. 0 deletes the cookie, and None keeps it for the browser's session.
            path: The prefix of the paths to which the browser sends it.
            domain: A domain whose hosts all receive it.
            secure: Restrict it to HTTPS. By default that is so if the request used HTTPS, or browsers require it.
            httponly: Hide it from scripts.
            samesite: Which requests from other sites carry it.

        Raises:
            MetadataError: The name or an attribute is invalid.
        """
        _checked("cookie", name, value)
        if samesite.lower() not in ("lax", "strict", "none"):
            raise MetadataError(f"cookie {name!r}: samesite must be 'lax', 'strict' or 'none'")
        if ";" in f"{path}{domain}":
            raise MetadataError(f"cookie {name!r}: a path or domain cannot have a semicolon")
        if secure is None:
            required = samesite.lower() == "none" or name.lower().startswith(("__secure-", "__host-"))
            secure = required or self.url.startswith("https:")
        parts = [f"{name}={quote(value, _COOKIE_OCTETS, errors='replace')}", f"Path={path}"]
        if domain:
            parts.append(f"Domain={domain}")
        if max_age is not None:
            parts.append(f"Max-Age={int(max_age.total_seconds() if isinstance(max_age, timedelta) else max_age)}")
        parts += [flag for flag, wanted in (("Secure", secure), ("HttpOnly", httponly)) if wanted]
        self.add_header("set-cookie", "; ".join([*parts, f"SameSite={samesite.title()}"]))

    def _unsent(self) -> Exchange | None:
        exchange = self._exchange
        if exchange is not None and exchange.sent_status:
            raise LocalProtocolError("cannot change the HTTP response: its headers were already sent")
        return exchange

    def __repr__(self) -> str:
        return f"<HttpContext {escape(self.method)} {escape(self._request.path)}>"


def _with_utf8_filename(disposition: str) -> str:
    """Add ``filename*`` for a name that is not ASCII. Clients need not decode ``filename`` (RFC 6266 §4.3)."""
    found = _FILENAME.search(disposition)
    if found is None or found[0].isascii() or "filename*=" in disposition.lower():
        return disposition
    name = found[2].strip() if found[2] else re.sub(r"\\(.)", r"\1", found[1])
    return f"{disposition.rstrip('; ')}; filename*=UTF-8''{quote(name, '', errors='replace')}"


def _checked(kind: str, name: object, value: object) -> str:
    if not isinstance(name, str) or not _TOKEN.fullmatch(name):
        raise MetadataError(f"{name!r:.80} is not a valid {kind} name")
    if not isinstance(value, str):
        raise MetadataError(f"{kind} {name!r}: the value must be a str, not {type(value).__name__}")
    return name
