"""Chooses the protocol, codec and handler of each web request, or answers it directly.

Further rules:

- With TLS, ALPN chooses between HTTP/1.1 and HTTP/2. In plaintext, the server recognises the version from the
  connection's first bytes.
- If you pass your own ``Credentials`` object to ``listen``, ALPN offers only HTTP/2 on that address.
- A unary Connect call sends nothing before its handler ends. Its trailing metadata becomes headers with the prefix
  ``trailer-``.
- Over HTTP/1.1, a client-streaming method with a single reply does not send its headers at its first read, because
  nginx stops forwarding an upload once the response has begun.
- Over HTTP/1.1, a client cancels a call by closing the connection. If the client closes only its sending side of the
  connection, the call is cancelled too.

With a custom codec, the content types have its subtype in place of ``proto`` or ``json``.

- An identity belongs to one request. With native gRPC, ``ServerStream.identify_peer`` records the caller's identity for
  all later calls on the connection. For a web client, it records the identity only for the current request, because a
  proxy may share one connection between users.
- Error messages and metadata cannot inject headers or markup. They are escaped in headers, bodies and events, and
  responses have ``x-content-type-options: nosniff``.

Requests from other origins
---------------------------

- The server accepts only content types for which a browser first sends a CORS preflight, and it denies the preflights
  of other origins. A browser sends the content types of HTML forms without a preflight, so the server rejects those
  types with 415.
- As an exception, the server accepts two kinds of ``POST`` that need no CORS preflight:
  - a REST request without a content type;
  - an upload, which may have any content type, including those of HTML forms.

  For both kinds, the server checks the ``origin`` header itself. It rejects a request from another origin unless
  ``cors_origins`` lists that origin by name. The wildcard ``*`` in ``cors_origins`` is not enough, because a browser
  sends cookies with these requests.

  A rejected upload gets 403. A rejected REST request gets 415. Both messages name ``cors_origins``.

Without ``allowed_hosts``, a plaintext server without interceptors rejects a page on its own machine that calls it by a
DNS name (see ``hosts.py``).
"""

from __future__ import annotations

from base64 import b64decode
from dataclasses import dataclass, replace
from functools import partial
from typing import TYPE_CHECKING, Any, Final
from urllib.parse import parse_qsl

from grpclib.const import Cardinality

from orbit_net._rpc.codec.codec import default_codec, has_default_limit
from orbit_net._rpc.codec.json.codec import WebJsonCodec, dump_json, has_json
from orbit_net._rpc.http2.compression import IDENTITY, KNOWN_ENCODINGS
from orbit_net._rpc.http2.metadata import check_binary
from orbit_net._rpc.http2.non_grpc_body import is_grpc, media_type
from orbit_net._rpc.server.call import ServerStream, reject
from orbit_net._rpc.server.request import NO_HANDLER, Rejection, RequestHead, not_found, parse_count
from orbit_net._rpc.server.web.bindings import matches
from orbit_net._rpc.server.web.catalog import Catalog, typed
from orbit_net._rpc.server.web.cors import Cors, is_preflight, may_be_forged, needs_preflight, preflight_fields
from orbit_net._rpc.server.web.exchange import Request
from orbit_net._rpc.server.web.hosts import HostCheck
from orbit_net._rpc.server.web.http2 import Http2Exchange
from orbit_net._rpc.server.web.http_body import HttpBodyCodec, is_download, is_upload
from orbit_net._rpc.server.web.parameters import system_parameters
from orbit_net._rpc.server.web.plain import ConnectUnary, Download, EventStream, JsonArray, Uncompressed
from orbit_net._rpc.server.web.protocols import (
    Connect,
    Grpc,
    GrpcWeb,
    GrpcWebText,
    WebStream,
    connect_error,
    google_error,
)
from orbit_net._rpc.server.web.responses import head_template, respond
from orbit_net._rpc.server.web.settings import is_closed, warn_of_unused
from orbit_net._rpc.server.web.site import Site
from orbit_net._rpc.server.web.transcoding import RestCodec
from orbit_net.status import Status

if TYPE_CHECKING:
    from collections.abc import Callable, Mapping, Sequence

    from grpclib.const import Handler

    from orbit_net._rpc.codec.codec import AnyCodec
    from orbit_net._rpc.http2 import HeaderBlock
    from orbit_net._rpc.http2.header_block import Field
    from orbit_net._rpc.server.context import ServerContext
    from orbit_net._rpc.server.web.bindings import Binding
    from orbit_net._rpc.server.web.exchange import Exchange
    from orbit_net._rpc.server.web.settings import WebSettings
    from orbit_net._rpc.transport.stream import ConnectionStream

    Call = ServerStream[Any, Any]
    Route = Callable[[Request], Callable[[Exchange], Call | None] | None]


_TEXT: Final = b"text/plain; charset=utf-8"
_JSON: Final = b"application/json"
_EVENTS: Final = b"text/event-stream"
_OCTETS: Final = b"application/octet-stream"
_SAFE: Final = (b"GET", b"HEAD")
_FAMILIES: Final[Mapping[bytes, type[WebStream]]] = {
    b"application/grpc+": Grpc,
    b"application/grpc-web+": GrpcWeb,
    b"application/grpc-web-text+": GrpcWebText,
    b"application/connect+": Connect,
    b"application/": ConnectUnary,
}
"""The adapter for each content type, without the codec's name. Browsers send none of these without a preflight."""


class HttpError(Exception):
    """A request that is answered with an HTTP error status, and is not a call.

    The body is a Connect error in JSON. With the status UNKNOWN, for a request in no known protocol, it is plain text.
    """

    def __init__(self, http_status: int, status: Status, message: str, *fields: Field) -> None:
        super().__init__(message)
        self.http_status = http_status
        self.status = status
        self.fields = fields


@dataclass(frozen=True, slots=True)
class Format:
    """A protocol with a codec. ``context`` has the codec and the response headers."""

    adapter: type[WebStream]
    content_type: str
    context: ServerContext
    is_rest: bool = False


class Dispatcher:
    """The web protocols of one server.

    Args:
        settings: The web settings.
        context: The state that the server's calls share.
        handlers: The server's handlers, by path. It may add more.
        services: The server's services. It may add more.

    Attributes:
        routes: Asked in order about each path that is not a method. A route returns None, or the function that serves
            the request as :meth:`dispatch` does. Either may raise :class:`HttpError`.
    """

    def __init__(
        self, settings: WebSettings, context: ServerContext, handlers: Mapping[str, Handler], services: Sequence[Any]
    ) -> None:
        self.routes: list[Route] = [self._route_fixed, self._route_rest]
        self.site = Site(settings, context, handlers)
        self._settings = settings
        self._context = context
        self._limits = context.settings
        self._receive_limit = context.settings.receive_limit
        self._handlers = handlers
        self._cors = Cors(settings)
        self._hosts = HostCheck(settings.allowed_hosts, has_interceptors=context.chain is not None)
        warn_of_unused(settings)
        own: str = getattr(context.codec, "__content_subtype__", "proto")
        codecs = {own.lower(): context.codec}
        self.json: WebJsonCodec | None = None
        if own == "proto":
            elements = getattr(context.codec, "max_elements", None)
            self.json = codecs["json"] = WebJsonCodec(
                elements or default_codec(self._limits.receive_limit).max_elements,
                by_memory=not elements or has_default_limit(context.codec),
                defaults=settings.json_defaults,
                proto_names=settings.json_proto_names,
                strict=settings.json_strict,
            )
        self._formats = {
            prefix + name.encode(): self.format(adapter, prefix + name.encode(), codec)
            for prefix, adapter in _FAMILIES.items()
            for name, codec in codecs.items()
        }
        for prefix in (b"application/grpc", b"application/grpc-web", b"application/grpc-web-text"):
            self._formats[prefix] = self.format(_FAMILIES[prefix + b"+"], prefix, context.codec)
        self._events = self.format(EventStream, _EVENTS, self.json or context.codec)
        self._array = self.format(JsonArray, _JSON, self.json or context.codec)
        self._file = self.format(Uncompressed, _OCTETS, self.json or context.codec)
        self._download = self.format(Download, _OCTETS, self.json or context.codec)
        self._catalog = Catalog(settings, services, json=self.json is not None)
        self._tolerated = system_parameters(settings.openapi_patch) if settings.json_strict else None

    def format(self, adapter: type[WebStream], content_type: bytes, codec: AnyCodec) -> Format:
        """Return the format in which ``adapter`` sends messages of ``codec``. Create each only once."""
        accepted, vary = self._limits.accept_compression, self._cors.vary
        headers = {name: adapter.template(content_type, accepted, name, vary) for name in (None, *KNOWN_ENCODINGS)}
        malformed = Status.INVALID_ARGUMENT if issubclass(adapter, ConnectUnary) else Status.INTERNAL
        context = replace(self._context, codec=codec, headers=headers, malformed=malformed, is_json=codec is self.json)
        return Format(adapter, content_type.decode(), context)

    # --- HTTP/2 ---

    def takes(self, block: HeaderBlock) -> bool:
        """Return whether an HTTP/2 request is for the web protocols, and not native gRPC."""
        if block.parsed is not None:
            return False
        if type(block.metadata) is Request:
            return True
        content_type = block.get(b"content-type")
        return not is_grpc(content_type) or (
            self.json is not None and media_type(content_type) == b"application/grpc+json"
        )

    def dispatch_stream(self, stream: ConnectionStream) -> Call | None:
        """Dispatch an HTTP/2 request that this :meth:`takes`."""
        return self.dispatch(Http2Exchange(stream, self._context.timers))

    # --- all transports ---

    def dispatch(self, exchange: Exchange) -> Call | None:
        """Return the call that serves a request, for the transport to run, or answer and release it. Never blocks."""
        request = exchange.request
        self.site.begin(exchange)
        if request.plan is not None:
            form, head, exchange.origin = request.plan
            return ServerStream(form.context, self._adapt(exchange, form, head.encoding), head)
        exchange.origin = self._cors.allow(request)
        try:
            if request.size > (limit := self._limits.max_header_list):
                text = f"{request.size} bytes of headers are more than the limit of {limit} (max_header_list)"
                raise HttpError(
                    414 if len(request.path) + len(request.query) > limit else 431, Status.RESOURCE_EXHAUSTED, text
                )
            if self._hosts.is_needed and not self._hosts.admits(exchange):
                raise HttpError(403, Status.PERMISSION_DENIED, "this host is not served (WebSettings.allowed_hosts)")
            if is_preflight(request):
                self._preflight(exchange)
                return None
            if request.method == b"OPTIONS" and request.path == "*":  # RFC 9110 §9.3.7
                self.answer(exchange, 200, _TEXT, b"")
                return None
            if request.path not in self._handlers:
                for route in self.routes:
                    if (serve := route(request)) is not None:
                        return serve(exchange)
            return self._rpc(exchange)
        except HttpError as error:
            self.refuse(exchange, error)
            return None

    def answer(
        self, exchange: Exchange, http_status: int, content_type: bytes, body: bytes, fields: Sequence[Field] = ()
    ) -> None:
        """Send a whole response that is not that of a call, and release the exchange."""
        if http_status >= 400:
            exchange.count_refusal(unserved=True)
        respond(exchange, head_template(http_status, content_type, *self._cors.vary), fields, body)
        if self._settings.access_log:
            self.site.log(exchange, "-")
        exchange.release()

    def refuse(self, exchange: Exchange, error: HttpError) -> None:
        """Answer with ``error``, and release the exchange."""
        if exchange.request.wants_google_json:
            content_type, body = _JSON, dump_json(google_error(error.http_status, error.status, str(error)))
        elif error.status is Status.UNKNOWN:
            content_type, body = _TEXT, f"{error}\n"
        else:
            content_type, body = _JSON, dump_json(connect_error(error.status, str(error)))
        self.answer(exchange, error.http_status, content_type, body.encode(), error.fields)

    def _preflight(self, exchange: Exchange) -> None:
        # A closed service gets no permission either: with it, a page could send native gRPC over HTTP/2.
        if not exchange.origin or is_closed(self._settings, exchange.request.path):
            exchange.origin = ()
            text = "this origin may not call this path (WebSettings.cors_origins, WebSettings.internal_services)"
            raise HttpError(403, Status.PERMISSION_DENIED, text)
        self.answer(exchange, 200, _TEXT, b"", preflight_fields(exchange.request))

    # --- the health endpoint, the OpenAPI document and the API page ---

    def _route_fixed(self, request: Request) -> Callable[[Exchange], None] | None:
        path, settings = request.path, self._settings
        if not path or path not in (settings.health_path, settings.openapi_path, settings.docs_path):
            return None
        # serve --openapi chooses /docs, which may be a collection of the API.
        if path == settings.docs_path and any(
            f"/{'/'.join(each.segments)}{each.verb}" == path for each in self._catalog.bindings
        ):
            return None
        if request.method not in _SAFE:
            raise HttpError(405, Status.UNKNOWN, f"{path} takes GET", (b"allow", b"GET, HEAD"))
        return {settings.health_path: self._health, settings.openapi_path: self._openapi}.get(path, self._page)

    def _page(self, exchange: Exchange) -> None:
        from orbit_net._rpc.server.web.page import page  # noqa: PLC0415 - off by default

        body, fields = page(self._catalog.document(exchange.root), self._settings.docs_path)
        self.answer(exchange, 200, b"text/html; charset=utf-8", body, fields)

    def _openapi(self, exchange: Exchange) -> None:
        self.answer(exchange, 200, _JSON, self._catalog.document(exchange.root))

    def _health(self, exchange: Exchange) -> None:
        name = _query(exchange.request).get("service", "")
        status = self._health_status(name)
        if status is None:
            raise HttpError(404, Status.NOT_FOUND, f"the service {name[:256]!r} is not registered")
        if self._context.drain.started:
            status = "NOT_SERVING"
        http_status = 200 if status == "SERVING" else 503
        self.answer(exchange, http_status, _TEXT, f"{status}\n".encode(), [(b"cache-control", b"no-store")])

    def _health_status(self, name: str) -> str | None:
        """Return the name of a service's status, or None if it is not registered."""
        reporters = self._context.health
        if not reporters:
            return None if name else "SERVING"
        reporter = max(reporters, key=lambda each: each._serves_grpc_health)  # noqa: SLF001 - not public
        status = reporter._health_among(reporters).get(name)  # noqa: SLF001
        return None if status is None else str(status.name)

    # --- REST routes ---

    def _route_rest(self, request: Request) -> Callable[[Exchange], Call | None] | None:
        http_method, allowed = request.method.decode("latin-1"), set[str]()
        found = matches(self._catalog.bindings, request.path)
        for binding, captured in found:
            if binding.allows(http_method):
                if http_method == "HEAD" != binding.http_method and binding.method.server_streaming:
                    # Starting a download is the last resort: a route for HEAD wins even if it is less specific.
                    own = (each for each in found if each[0].http_method == "HEAD" and each[0].allows("HEAD"))
                    binding, captured = next(own, (binding, captured))
                return partial(self._rest, binding, captured)
            allowed.update(filter(binding.allows, (binding.http_method.replace("*", "POST"), "HEAD")))
        if allowed and not self._limits.hide_methods:
            listed = ", ".join(sorted(allowed))
            raise HttpError(405, Status.UNIMPLEMENTED, f"this path takes {listed}", (b"allow", listed.encode()))
        return None

    def _rest(self, binding: Binding, captured: Sequence[str], exchange: Exchange) -> Call | None:
        assert self.json is not None
        request, method = exchange.request, binding.method
        if (error := _unacceptable(binding, exchange)) is not None:
            if self._limits.hide_methods:
                return self._unknown(exchange)
            raise error
        if is_download(binding):
            form = self._download if method.server_streaming else self._file
        elif method.server_streaming:
            form = self._array if request.wants_google_json else self._events
        else:
            form = self._formats[_JSON]
        codec: AnyCodec = RestCodec(self.json, self._catalog.schema, binding, captured, request.query, self._tolerated)
        if is_upload(binding) or is_download(binding):
            codec = HttpBodyCodec(codec, binding, exchange)
        form = Format(form.adapter, form.content_type, replace(form.context, codec=codec), is_rest=True)
        return self.begin(exchange, form, method.path, self.handler_of(method.path), None if binding.has_body else b"")

    # --- calls ---

    def handler_of(self, path: str) -> Handler | None:
        """Return the handler that web clients reach at a method path, or None."""
        if is_closed(self._settings, path):
            return None
        if (handler := self._handlers.get(path)) is not None:
            return typed(path, handler)
        return None if self._context.router is None else NO_HANDLER

    def _rpc(self, exchange: Exchange) -> Call | None:
        request = exchange.request
        handler, hidden = self.handler_of(request.path), self._limits.hide_methods
        query = _query(request) if request.method in _SAFE else None
        try:
            form = self._format_of(exchange, query)
        except HttpError:
            if hidden and self._catalog.bindings:  # the same answer as from a REST route that exists
                return self._unknown(exchange)
            if handler is None and not hidden:
                raise HttpError(404, Status.UNIMPLEMENTED, not_found(request.path)) from None
            if query is not None and not hidden and not self._catalog.is_safe(request.path):
                raise _only_post() from None
            raise
        streams = handler is not None and handler.cardinality is Cardinality.UNARY_STREAM
        if (
            streams
            and request.method != b"HEAD"
            and form is self._formats.get(_JSON)
            and _EVENTS in (request.get(b"accept") or b"")
        ):
            form = self._events
        if handler is not None and (mismatch := self._mismatch(request, form, handler)) is not None:
            if not hidden:
                raise mismatch
            handler = None
        if handler is None and hidden:
            handler, form = NO_HANDLER, _unrouted(form)
        elif handler is None and form.adapter is Connect:
            raise HttpError(404, Status.UNIMPLEMENTED, not_found(request.path))
        if query is None:
            return self.begin(exchange, form, request.path, handler)
        message = self._message_in(query)
        return self.begin(exchange, form, request.path, handler, message, query.get("compression", IDENTITY))

    def _unknown(self, exchange: Exchange) -> Call | None:
        return self.begin(exchange, _unrouted(self._formats[_JSON]), exchange.request.path, NO_HANDLER, b"")

    def _format_of(self, exchange: Exchange, query: Mapping[str, str] | None) -> Format:
        request = exchange.request
        if query is not None:
            encoding = query.get("encoding", "")
            form = self._formats.get(f"application/{encoding}".encode())
            if form is None or form.adapter is not ConnectUnary:
                text = f"the query parameter encoding is {encoding[:64]!r}; use encoding=json or encoding=proto"
                raise HttpError(415, Status.UNKNOWN, text)
            return form
        if request.method != b"POST":
            if not self._limits.hide_methods and self._catalog.is_safe(request.path):
                raise HttpError(405, Status.UNKNOWN, "use GET or POST", (b"allow", b"GET, HEAD, POST"))
            raise _only_post()
        content_type = request.get(b"content-type") or b""
        form = self._formats.get(content_type) or self._formats.get(media_type(content_type))
        if form is None:
            shown = content_type[:64].decode("latin-1")
            text = f"the content-type {shown!r} is not supported; accept-post lists those that are (curl has --json)"
            raise HttpError(415, Status.UNKNOWN, text, (b"accept-post", b", ".join(self._formats)))
        if form.adapter is Grpc and not exchange.has_trailers:
            raise HttpError(505, Status.UNKNOWN, "gRPC needs HTTP/2 with trailers; use gRPC-Web or Connect here")
        return form

    def _mismatch(self, request: Request, form: Format, handler: Handler) -> HttpError | None:
        """Return why a request cannot reach ``handler``, or None."""
        # Any page can make a browser send a GET, whatever the CORS settings.
        if request.method in _SAFE and not self._catalog.is_safe(request.path):
            return _only_post()
        if handler is NO_HANDLER:
            return None
        unary = handler.cardinality is Cardinality.UNARY_UNARY
        if form.adapter is (Connect if unary else ConnectUnary):
            kind, needed = ("unary", "application/") if unary else ("streaming", "application/connect+")
            text = f"{request.path} is a {kind} method: use the content-type {needed}json or {needed}proto"
            return HttpError(415, Status.UNKNOWN, text)
        if form.context.codec is self.json and not (has_json(handler.request_type) and has_json(handler.reply_type)):
            return HttpError(415, Status.UNKNOWN, f"the messages of {request.path} have no JSON form")
        return None

    def _message_in(self, query: Mapping[str, str]) -> bytes:
        message = query.get("message", "").encode("latin-1")
        if query.get("base64") == "1":
            try:
                message = b64decode(message + b"=" * (-len(message) % 4), b"-_", validate=True)
            except ValueError:
                raise HttpError(400, Status.INVALID_ARGUMENT, "the query parameter message is not base64") from None
        if len(message) > (limit := self._receive_limit):
            text = f"a message of {len(message)} bytes is larger than the limit of {limit} (max_receive_message)"
            raise HttpError(429, Status.RESOURCE_EXHAUSTED, text)
        return message

    def begin(
        self,
        exchange: Exchange,
        form: Format,
        path: str,
        handler: Handler | None,
        message: bytes | None = None,
        encoding: str | None = None,
    ) -> Call | None:
        """Return the call of a method, or reject it in the terms of its protocol.

        Args:
            exchange: The request.
            form: Its protocol and codec.
            path: The path of the method.
            handler: Its handler, or None if there is none.
            message: The request message, if it is not in the body.
            encoding: The compression of that message.
        """
        request, adapter, context, limits = exchange.request, form.adapter, form.context, self._limits
        if encoding is None:
            encoding = b",".join(request.elements(adapter.encoding_header)).decode("latin-1").lower()
            encoding = "gzip" if encoding == "x-gzip" else encoding  # RFC 9110 §8.4.1.3
        if encoding in ("", IDENTITY):
            encoding = None
        stream = self._adapt(exchange, form, encoding)
        rejection = self._check(request, adapter, path, handler, encoding)
        if form.is_rest and handler is not None and isinstance(stream, ConnectUnary):
            stream.is_rest, stream.in_pieces = True, handler.cardinality.client_streaming
            if stream.in_pieces and encoding is not None:
                rejection = Rejection(Status.UNIMPLEMENTED, "a streamed upload cannot have a content-encoding")
        if rejection is not None:
            if handler is None:
                exchange.error_status = 404
            elif form.is_rest and rejection.status is Status.UNIMPLEMENTED:  # the encoding (RFC 9110 §15.5.16)
                exchange.error_status = 415
            reject(context, stream, RequestHead(path, handler), rejection)
            return None
        if message is not None:
            stream.supply(message)
        accepts, agent = adapter.accepts(request, encoding), request.get(b"user-agent")
        compression = limits.compression if limits.compression in accepts else None
        user_agent = None if agent is None else agent.decode("latin-1")
        head = RequestHead(path, handler, form.content_type, user_agent, encoding, accepts, compression)
        head.previous_attempts = parse_count(request.get(b"grpc-previous-rpc-attempts"))
        # Over HTTP/1.1, nginx stops forwarding a request once the response has begun.
        head.defers_headers = (
            not exchange.has_trailers and handler is not None and not handler.cardinality.server_streaming
        )
        if message is None and request.path in self._handlers:  # otherwise add_service() may change the result
            request.plan = form, head, exchange.origin
        return ServerStream(context, stream, head)

    def _adapt(self, exchange: Exchange, form: Format, encoding: str | None) -> WebStream:
        return form.adapter(exchange, form.context.headers, self._receive_limit, compressed=encoding is not None)

    def _check(
        self, request: Request, adapter: type[WebStream], path: str, handler: Handler | None, encoding: str | None
    ) -> Rejection | None:
        """Validate the headers of a call, and set the request's timeout."""
        if handler is None:
            return Rejection(Status.UNIMPLEMENTED, not_found(path))
        if encoding is not None and encoding not in self._limits.accept_compression:
            supported = ", ".join([IDENTITY, *self._limits.accept_compression])
            return Rejection(Status.UNIMPLEMENTED, f"the compression {encoding[:64]!r} is not one of {supported}")
        try:
            if (timeout := request.get(adapter.timeout_header)) is not None:
                request.timeout = adapter.parse_timeout(timeout)
            check_binary(request.headers)
        except ValueError as error:
            return Rejection(Status.INVALID_ARGUMENT if issubclass(adapter, Connect) else Status.INTERNAL, str(error))
        return None


def _unacceptable(binding: Binding, exchange: Exchange) -> HttpError | None:
    """Return why a REST route does not take the request's body, or None."""
    request = exchange.request
    content_type, is_post = request.get(b"content-type") or b"", request.method == b"POST"
    if is_upload(binding):
        if is_post and not needs_preflight(content_type) and may_be_forged(exchange):
            return HttpError(403, Status.PERMISSION_DENIED, "this origin may not upload (WebSettings.cors_origins)")
        return None
    if request.method == b"PUT" and request.get(b"content-range"):  # RFC 9110 §14.5
        return HttpError(400, Status.INVALID_ARGUMENT, "this route takes no partial PUT (content-range)")
    # A page can send a POST without a preflight if it has a form's content type, or none.
    if given_type := media_type(content_type):
        acceptable = given_type in (_JSON, b"application/merge-patch+json") or not (is_post or binding.has_body)
        text = "this route needs the content-type application/json (curl has --json)"
    else:
        acceptable = not (is_post and may_be_forged(exchange))
        text = (
            "this origin may not POST without a content-type: name the origin in WebSettings.cors_origins "
            "(with '*' there, send application/json)"
        )
    return None if acceptable else HttpError(415, Status.INVALID_ARGUMENT, text, (b"accept-post", _JSON))


def _unrouted(form: Format) -> Format:
    """Return the format for ``hide_methods``: the interceptors see a call, and then it fails as an unknown method."""
    return replace(form, context=replace(form.context, router=None))


def _query(request: Request) -> dict[str, str]:
    """Return the query parameters. Each character of a value stands for one byte."""
    return dict(parse_qsl(request.query.decode("latin-1"), encoding="latin-1"))


def _only_post() -> HttpError:
    text = "use POST; GET is allowed only for methods with idempotency_level = NO_SIDE_EFFECTS"
    return HttpError(405, Status.UNKNOWN, text, (b"allow", b"POST"))
