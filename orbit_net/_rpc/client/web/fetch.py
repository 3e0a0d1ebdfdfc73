"""Carries gRPC-Web and Connect calls in Pyodide, over the ``fetch`` of a browser or another JavaScript runtime.

Further rules:

- A target that is only a path, such as ``"/api"``, is on the page's own origin.
- The browser handles TLS, proxies and connections, so the channel is always ``READY`` and ``wait_for_ready`` has no
  effect.
- The browser drops metadata such as ``cookie``, joins repeated values with commas, and opens at most six HTTP/1.1
  connections to an origin.
"""

from __future__ import annotations

import sys
from functools import partial
from importlib import import_module
from typing import TYPE_CHECKING, Any, Final

from orbit_net._base.aio.tasks import Signal
from orbit_net._rpc.client.web.connection import WebConnection
from orbit_net._rpc.http2 import HeaderBlock
from orbit_net._rpc.http2.hpack import list_size
from orbit_net._rpc.transport.stream import Failure
from orbit_net.status import Status

if TYPE_CHECKING:
    from collections.abc import Sequence

    from orbit_net._rpc.client.web.stream import WebClientStream, WebTemplate
    from orbit_net._rpc.http2 import HeaderTemplate
    from orbit_net._rpc.http2.header_block import Field
    from orbit_net._rpc.transport.sockets.socket import Peer

_NOT_SENT: Final = frozenset(
    {
        b"accept-encoding",
        b"connect-accept-encoding",
        b"grpc-accept-encoding",
        b"grpc-previous-rpc-attempts",
        b"user-agent",
    }
)
"""Headers that the browser owns, or that the usual CORS rules of servers would reject."""
_UNKNOWN_CAUSE: Final = (
    "the server is unreachable, or its CORS rules do not allow this origin and these headers; "
    "the browser's console has the cause"
)


class FetchClient(WebConnection):
    """Always ready: the runtime opens, limits and secures the connections."""

    def __init__(self, peer: Peer, *, cookies: bool) -> None:
        super().__init__(peer, sys.maxsize)
        self._credentials = "include" if cookies else "same-origin"

    def _obstacle(self, template: WebTemplate) -> str | None:
        if template.client_streaming:
            return "fetch cannot stream a request, so only unary and server-streaming calls work in a browser"
        return None

    async def _serve(self) -> None:
        while self.lives:
            await self._changed.wait()

    def request(
        self, stream: WebClientStream, template: HeaderTemplate, extra: Sequence[Field], body: bytes | None
    ) -> _Exchange:
        method, scheme, path, host = (value.decode() for _, value in template.fields[:4])
        fields = (*template.fields[4:], *extra)
        options: dict[str, Any] = {
            "method": method,
            "headers": [[name.decode(), value.decode()] for name, value in fields if name not in _NOT_SENT],
            "credentials": self._credentials,
            "redirect": "manual",
        }
        if method != "GET":
            options["body"] = body
        exchange = _Exchange(stream)
        self.tasks.begin(partial(exchange.run, f"{scheme}://{host}", path, options))
        return exchange


class _Exchange:
    queued = 0

    def __init__(self, stream: WebClientStream) -> None:
        self._stream = stream
        self._js = import_module("js")
        self._controller = self._js.AbortController.new()
        self._resumed = Signal()

    async def run(self, origin: str, path: str, options: dict[str, Any]) -> None:
        ffi, stream, cause = import_module("pyodide.ffi"), self._stream, _UNKNOWN_CAUSE
        options = ffi.to_js(options | {"signal": self._controller.signal}, dict_converter=self._js.Object.fromEntries)
        try:
            response = await self._js.fetch(origin + path, options)
            cause = "the connection was lost in the middle of the response"
            await self._read(response)
        except ffi.JsException as error:
            if not stream.done:  # only the name: the text may quote the URL's query
                stream.fail(Failure(Status.UNAVAILABLE, f"fetch from {origin} failed with {error.name}: {cause}"))

    async def _read(self, response: Any) -> None:
        stream = self._stream
        if response.type == "opaqueredirect":
            stream.fail(Failure(Status.UNKNOWN, "the server answered with a redirect, which is not followed"))
            return
        fields = [(b":status", b"%d" % response.status)]
        # The runtime has decompressed the body.
        fields += [(k.encode(), v.encode("latin-1", "replace")) for k, v in response.headers if k != "content-encoding"]
        stream.on_head(HeaderBlock(fields, list_size(fields)))
        reader = response.body.getReader() if response.body else None
        while reader is not None and not stream.done and not (part := await reader.read()).done:
            stream.on_body(part.value.to_bytes())
            while stream.full and not stream.done:
                await self._resumed.wait()
        stream.on_end()

    def write(self, data: bytes, *, end: bool) -> bool:
        raise AssertionError("a streamed request is rejected before it starts")

    def write_now(self, size: int) -> bool:
        return True

    async def room(self) -> None:
        pass

    def resume(self) -> None:
        self._resumed.set()

    def abort(self) -> None:
        self._controller.abort()
        self._resumed.set()

    release = abort
