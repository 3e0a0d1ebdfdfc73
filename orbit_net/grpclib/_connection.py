"""A connected byte stream with the interface of grpclib's protocol object: the result of ``_create_connection``.

Programs reach into grpclib's protocol object to check the server's certificate, to see whether the connection is still
open, and to close it. :class:`Link` provides the attributes that they use for these purposes.

A :class:`Link` does not implement HTTP/2: it only holds the connection's byte stream, in :attr:`Link.stream`. The
grpclib-compatible ``Channel`` wraps a native orbit_net channel. When the native channel needs a connection, it takes
the link's byte stream, and only then starts HTTP/2 on it.
"""

from __future__ import annotations

from contextlib import suppress
from functools import partial
from types import SimpleNamespace
from typing import TYPE_CHECKING, Any, Final

import anyio
from anyio.abc import ByteStream, SocketAttribute
from anyio.streams.tls import TLSAttribute
from grpclib.protocol import H2Protocol, Peer

from orbit_net._base.aio.backend import spawner

if TYPE_CHECKING:
    from collections.abc import Callable, Mapping

__all__ = ["Link"]

_EXTRA_INFO: Final[Mapping[str, Any]] = {
    "peername": SocketAttribute.remote_address,
    "sockname": SocketAttribute.local_address,
    "socket": SocketAttribute.raw_socket,
    "ssl_object": TLSAttribute.ssl_object,
    "peercert": TLSAttribute.peer_certificate,
    "cipher": TLSAttribute.cipher,
}
"""anyio's attribute for each name of asyncio's ``get_extra_info``."""


class Link(H2Protocol):
    """One connection of a channel. Either an asyncio transport drives it as its protocol, or it is given a stream.

    Attributes:
        stream: The bytes of the connection; None until it is connected.
        in_use: Set once the native channel has the stream. Returns whether new calls still go to it.
    """

    def __init__(self) -> None:
        self.stream: ByteStream | None = None
        self.in_use: Callable[[], bool] | None = None
        self._transport: Any = None
        self._bridge: _TransportStream | None = None

    def attach(self, stream: ByteStream) -> None:
        """Use a stream that orbit_net has connected."""
        self.stream = stream
        self.connection_made(_StreamTransport(stream))

    @property
    def handler(self) -> Any:  # type: ignore[override]
        """A snapshot with grpclib's ``connection_lost``."""
        return SimpleNamespace(connection_lost=self.is_closing())

    @property
    def connection(self) -> Any:  # type: ignore[override]
        """This object, which has ``_transport``, :meth:`get_peer`, :meth:`is_closing` and :meth:`close`."""
        return self

    processor = connection

    def get_peer(self) -> Peer:
        """Return the server's address and certificate."""
        return Peer(self._transport)

    def is_closing(self) -> bool:
        """Return whether the connection takes no more calls."""
        if self._transport is None or self._transport.is_closing():
            return True
        return self.in_use is not None and not self.in_use()

    def close(self, reason: str = "") -> None:
        """Close the connection without waiting."""
        if self._transport is not None:
            with suppress(RuntimeError):  # its event loop has ended
                self._transport.abort()

    # --- asyncio's protocol ---

    def connection_made(self, transport: Any) -> None:
        """Record the transport."""
        self._transport = transport
        if self.stream is None:
            self.stream = self._bridge = _TransportStream(transport)

    def data_received(self, data: bytes) -> None:
        """Pass bytes to the stream."""
        assert self._bridge is not None
        self._bridge.feed(data)

    def pause_writing(self) -> None:
        """Make senders wait."""
        assert self._bridge is not None
        self._bridge.writable = anyio.Event()

    def resume_writing(self) -> None:
        """Wake the senders."""
        assert self._bridge is not None
        self._bridge.writable.set()

    def connection_lost(self, exc: BaseException | None) -> None:
        """End the stream."""
        if self._bridge is not None:
            self._bridge.end(exc)


class _StreamTransport:
    """The part of an asyncio transport that describes and closes a connection, for a byte stream on either loop."""

    def __init__(self, stream: ByteStream) -> None:
        self._stream = stream
        self._spawn = spawner()
        self._is_closed = False

    def get_extra_info(self, name: str, default: Any = None) -> Any:
        return self._stream.extra(_EXTRA_INFO[name], default) if name in _EXTRA_INFO else default

    def is_closing(self) -> bool:
        return self._is_closed

    def close(self) -> None:
        if not self._is_closed:
            self._is_closed = True
            self._spawn(self._close)

    abort = close

    async def _close(self) -> None:
        with suppress(Exception):  # there is no caller to raise it to
            await anyio.aclose_forcefully(self._stream)


class _TransportStream(ByteStream):
    """A byte stream over an asyncio transport. Reading pauses while received bytes wait, so the buffer is bounded."""

    def __init__(self, transport: Any) -> None:
        self._transport = transport
        self._received = bytearray()
        self._readable = anyio.Event()
        self._has_ended = False
        self._error: BaseException | None = None
        self.writable = anyio.Event()
        self.writable.set()

    def feed(self, data: bytes) -> None:
        if self._received:
            self._transport.pause_reading()
        self._received += data
        self._readable.set()

    def end(self, error: BaseException | None) -> None:
        self._has_ended, self._error = True, error
        self._readable.set()
        self.writable.set()

    async def receive(self, max_bytes: int = 65536) -> bytes:
        await self._readable.wait()
        if not self._received:
            if self._error is not None:
                raise anyio.BrokenResourceError from self._error
            raise anyio.EndOfStream
        data = bytes(self._received[:max_bytes])
        del self._received[:max_bytes]
        if not self._received and not self._has_ended:
            self._readable = anyio.Event()
            if not self._transport.is_closing():
                self._transport.resume_reading()
        return data

    async def send(self, item: bytes) -> None:
        if self._has_ended or self._transport.is_closing():
            raise anyio.BrokenResourceError from self._error
        self._transport.write(item)
        await self.writable.wait()

    async def send_eof(self) -> None:
        if self._transport.is_closing():
            return
        if self._transport.can_write_eof():
            self._transport.write_eof()
        else:  # TLS
            self._transport.close()

    async def aclose(self) -> None:
        self._transport.abort()

    @property
    def extra_attributes(self) -> Mapping[Any, Callable[[], Any]]:
        info = self._transport.get_extra_info
        found = {key: partial(info, name) for name, key in _EXTRA_INFO.items() if info(name) is not None}
        if (tls := info("ssl_object")) is not None:
            found[TLSAttribute.peer_certificate_binary] = partial(tls.getpeercert, binary_form=True)
        return found
