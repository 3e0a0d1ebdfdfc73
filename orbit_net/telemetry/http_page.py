"""A minimal HTTP/1.1 server for one page, used for the Prometheus metrics endpoint."""

from __future__ import annotations

import logging
from typing import TYPE_CHECKING, Final, Self

import anyio
import anyio.lowlevel

from orbit_net._base.aio.tasks import Openable, TaskOwner
from orbit_net._base.aio.user_errors import reraise_fatal
from orbit_net._rpc.server.acceptor import Acceptor
from orbit_net._rpc.transport.loss import LOST
from orbit_net._rpc.transport.socket import close_stream
from orbit_net.errors import ConfigurationError
from orbit_net.net import listen, parse_address, tls_for
from orbit_net.server import ConnectionLimits, ServerSettings

if TYPE_CHECKING:
    from collections.abc import Awaitable, Callable, Iterable

    from anyio.abc import ByteStream

__all__ = ["HttpPage"]

_log: Final = logging.getLogger("orbit_net.server")

_MAX_HEAD: Final = 16_384
"""Bytes of a request's head; browsers send cookies of some KiB."""
_TIMEOUT: Final = 30.0
"""The timeout of a request and its response, in seconds."""
_LIMITS: Final = ConnectionLimits(total=64, per_peer=16)

_PLAIN: Final = "text/plain; charset=utf-8"


class HttpPage(Openable):
    """Serves the result of ``await parts()`` at ``path`` on ``address``, without TLS or authentication.

    It yields to the event loop between parts. Each connection serves one request.
    """

    def __init__(
        self, address: str, path: str, content_type: str, parts: Callable[[], Awaitable[Iterable[bytes]]]
    ) -> None:
        self._where = parse_address(address)
        if tls_for(address, None) is not None:
            raise ConfigurationError(f"the address {address!r} requires TLS, but this page is served only in plaintext")
        self._path = path
        self._content_type = content_type
        self._parts = parts
        self._tasks = TaskOwner("a page")
        self._acceptor = Acceptor(ServerSettings(connections=_LIMITS), self._serve)
        self.addresses: tuple[str, ...] = ()
        """The bound addresses."""

    async def open(self) -> Self:
        """Start serving. Raises :class:`ConfigurationError` if the address cannot be bound."""
        self._tasks.check_new()
        listeners, targets = await listen(self._where)
        await self._tasks.open()
        self._tasks.start_soon(self._guard)
        for listener in listeners:
            self._acceptor.start(self._tasks, listener)
        self.addresses = tuple(targets)
        return self

    async def aclose(self) -> None:
        """Stop serving, and cancel the requests in progress."""
        self._acceptor.stop()
        await self._tasks.close()

    async def _guard(self) -> None:
        try:
            await anyio.sleep_forever()
        finally:
            self._acceptor.stop()  # the acceptor is shielded, so a loop that shuts down first would not cancel it

    async def _serve(self, transport: ByteStream) -> None:
        try:
            with anyio.move_on_after(_TIMEOUT):
                await transport.send(await self._answer(await _head(transport)))
                await transport.send_eof()
        except (anyio.EndOfStream, *LOST):
            pass  # the client disconnected
        finally:
            await close_stream(transport, 1.0)

    async def _answer(self, head: bytes) -> bytes:
        """Return the response to a request whose head is ``head``; b"" stands for one that is too long."""
        method, _, rest = head.partition(b"\r\n")[0].partition(b" ")
        target, _, version = rest.partition(b" ")
        if not head:
            return _response("431 Request Header Fields Too Large", _PLAIN, b"")
        if not version.startswith(b"HTTP/1."):
            return _response("400 Bad Request", _PLAIN, b"")
        if target.partition(b"?")[0] != self._path.encode():
            return _response("404 Not Found", _PLAIN, f"see {self._path}\n".encode())
        if method not in (b"GET", b"HEAD"):
            return _response("405 Method Not Allowed", _PLAIN, b"", "Allow: GET, HEAD\r\n")
        body = await self._body()
        if body is None:
            return _response("500 Internal Server Error", _PLAIN, b"see the log\n")
        return _response("200 OK", self._content_type, body, headers_only=method == b"HEAD")

    async def _body(self) -> bytes | None:
        """Return the page; None, with a line in the log, where that fails."""
        parts = []
        try:
            for part in await self._parts():
                parts.append(part)
                await anyio.lowlevel.checkpoint()
        except BaseException as error:  # noqa: BLE001 - a user's own parts may raise anything
            reraise_fatal(error)
            _log.exception("generating the page %s failed", self._path)
            return None
        return b"".join(parts)

    def __repr__(self) -> str:
        return f"<HttpPage {self._path} on {', '.join(self.addresses) or 'no address'}>"


async def _head(transport: ByteStream) -> bytes:
    """Read a request's head, up to the blank line. Return b"" if it is too long."""
    received = b""
    while b"\r\n\r\n" not in received:
        if len(received) > _MAX_HEAD:
            return b""
        received += await transport.receive(4_096)
    return received


def _response(status: str, content_type: str, body: bytes, more: str = "", *, headers_only: bool = False) -> bytes:
    head = f"HTTP/1.1 {status}\r\nContent-Type: {content_type}\r\nContent-Length: {len(body)}\r\n{more}"
    return f"{head}Connection: close\r\n\r\n".encode() + (b"" if headers_only else body)
