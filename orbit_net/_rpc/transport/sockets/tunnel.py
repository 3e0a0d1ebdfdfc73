"""Tunnelling through an HTTP proxy with CONNECT (RFC 9110 §9.3.6, RFC 9112 §4)."""

from __future__ import annotations

import os
from functools import partial
from typing import TYPE_CHECKING, Any, Final

import anyio
import anyio.lowlevel
from anyio.abc import ByteStream

from orbit_net._rpc.transport.sockets.connector import connect
from orbit_net._rpc.transport.sockets.proxy import choose_proxy
from orbit_net.errors import ConnectError

if TYPE_CHECKING:
    from collections.abc import Awaitable, Callable, Mapping

    from orbit_net._rpc.transport.sockets.address import TcpAddress
    from orbit_net._rpc.transport.sockets.proxy import Proxy


_LONGEST: Final = 16_384
"""The size limit in bytes of a proxy's response head."""
_CHUNK: Final = 4_096
_SHOWN: Final = 120
_BEGINNING: Final = b"HTTP/1."


def proxy_for(target: str, proxy: str | None) -> bool:
    """Return whether ``target`` is reached through an HTTP proxy, given by ``proxy`` or by environment variables.

    Raises :class:`ConfigurationError` for an invalid proxy URL.
    """
    return choose_proxy(proxy, target, os.environ) is not None


def tunnel_for(
    target: str, proxy: str | None, *, timeout: float, tcp_keepalive: float | None = None
) -> Callable[[], Awaitable[ByteStream]] | None:
    """Return a function that connects to ``target`` through its proxy, or None to connect directly.

    The HTTP CONNECT proxy is given by ``proxy`` or by environment variables (see :func:`choose_proxy`). Opening the
    tunnel may take half of ``timeout``, so that a slow proxy is reported by name before the whole connection attempt
    times out.
    """
    chosen = choose_proxy(proxy, target, os.environ)
    if chosen is None:
        return None
    return partial(connect_through, *chosen, timeout=timeout / 2, tcp_keepalive=tcp_keepalive)


async def connect_through(
    proxy: Proxy, address: TcpAddress, *, timeout: float, tcp_keepalive: float | None = None
) -> ByteStream:
    """Open a tunnel to ``address`` through ``proxy``, which resolves the name.

    Raises :class:`ConnectError` with the proxy and its response, or after ``timeout`` seconds. Cancellation closes the
    connection.
    """
    stream: ByteStream | None = None
    try:
        with anyio.fail_after(timeout):
            stream = await connect(proxy.address, tcp_keepalive=tcp_keepalive)
            rest = await _open(stream, proxy, address)
    except BaseException as error:
        if stream is not None:
            # An unresponsive proxy would not complete a graceful close either.
            await anyio.aclose_forcefully(stream)
        reason = _reason(error, timeout)
        if reason is None:
            raise
        raise ConnectError(f"cannot connect to {address} through the proxy {proxy}: {reason}") from error.__cause__
    return _Prefixed(stream, rest) if rest else stream


class _TunnelError(Exception):
    """The proxy did not open a tunnel."""


def _reason(error: BaseException, timeout: float) -> str | None:
    match error:
        case _TunnelError() | ConnectError():
            return str(error)
        case TimeoutError():
            return f"it did not answer within {timeout:g} s"
        case anyio.EndOfStream() | anyio.BrokenResourceError() | anyio.ClosedResourceError() | OSError():
            return "it closed the connection instead of answering"
    return None


async def _open(stream: ByteStream, proxy: Proxy, address: TcpAddress) -> bytes:
    """Send CONNECT and read the response. Return any bytes after it, which belong to the tunnel."""
    import h11  # noqa: PLC0415 - only needed with a proxy

    http = h11.Connection(h11.CLIENT, max_incomplete_event_size=_LONGEST)
    headers = [("Host", address.authority)]
    if proxy.authorization is not None:
        headers.append(("Proxy-Authorization", proxy.authorization))
    try:
        request = h11.Request(method="CONNECT", target=address.authority, headers=headers)
    except (h11.LocalProtocolError, UnicodeError):
        raise _TunnelError("the host name is not valid in an HTTP request") from None
    await stream.send(http.send(request) + http.send(h11.EndOfMessage()))
    while True:
        answer = http.trailing_data[0]
        # Check the first bytes early: another protocol may never send a blank line.
        if not _looks_like_http(answer):
            raise _TunnelError(f"the proxy does not speak HTTP: it sent {_text(answer)}")
        try:
            event = http.next_event()
        except h11.RemoteProtocolError as error:
            if error.error_status_hint == 431:
                raise _TunnelError(f"the proxy's response has more than {_LONGEST} bytes of headers") from None
            raise _TunnelError(f"the proxy does not speak HTTP: it sent {_text(answer)}") from None
        if isinstance(event, h11.Response):
            if event.status_code < 300:
                return http.trailing_data[0]
            raise _TunnelError(f"the proxy answered CONNECT with {_text(answer)}{_advice(event.status_code, proxy)}")
        if event is h11.NEED_DATA:  # otherwise an interim response, RFC 9110 §15.2
            http.receive_data(await stream.receive(_CHUNK))


def _looks_like_http(answer: bytes) -> bool:
    return answer.startswith(_BEGINNING) or _BEGINNING.startswith(answer)


def _text(answer: bytes) -> str:
    """Return the response's first line, escaped and truncated, for an error message."""
    line = answer.split(b"\n", 1)[0].rstrip(b"\r")
    return repr(line[:_SHOWN].decode("latin-1")) + ("…" if len(line) > _SHOWN else "")


def _advice(status: int, proxy: Proxy) -> str:
    if status != 407:
        return ""
    return ": it does not accept the credentials" if proxy.authorization else ": it wants credentials in its URL"


class _Prefixed(ByteStream):
    """A byte stream whose first bytes were already read."""

    def __init__(self, stream: ByteStream, early: bytes) -> None:
        self._stream = stream
        self._early = early

    async def receive(self, max_bytes: int = 65_536) -> bytes:
        if not self._early:
            return await self._stream.receive(max_bytes)
        await anyio.lowlevel.checkpoint()
        data, self._early = self._early[:max_bytes], self._early[max_bytes:]
        return data

    async def send(self, item: bytes) -> None:
        await self._stream.send(item)

    async def send_eof(self) -> None:
        await self._stream.send_eof()

    async def aclose(self) -> None:
        await self._stream.aclose()

    @property
    def extra_attributes(self) -> Mapping[Any, Callable[[], Any]]:
        return self._stream.extra_attributes
