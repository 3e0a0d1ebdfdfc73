"""A byte stream directly on a non-blocking socket, bypassing the event loop's transports.

uvloop reports a socket's error once, and then closes its watcher of that socket. A later wait for reading would never
end, and one for writing would raise RuntimeError. Nothing tells a callback that it was the last. But a socket that has
failed never blocks again. So on such a loop, a task waits only if the socket has just said that it would block.
"""

from __future__ import annotations

import socket as _socket
from contextlib import suppress
from typing import TYPE_CHECKING, Any, Final, Protocol

import anyio
import anyio.lowlevel
from anyio import abc, wait_readable, wait_writable

from orbit_net._base.aio.backend import may_drop_watchers, resume_now, running_loop
from orbit_net._base.aio.overlapped import OverlappedReader, OverlappedSender, is_proactor, running_proactor
from orbit_net._base.fork import close_in_child
from orbit_net._base.public import set_module

if TYPE_CHECKING:
    from collections.abc import Awaitable, Callable, Mapping, Sequence
    from socket import socket


class ReadWaiter(Protocol):
    """Waits for data on an empty socket, for one task at a time."""

    def next(self, room: int) -> Awaitable[bytes]:
        """Wait for data and return at most ``room`` bytes, or ``b""`` at EOF. Raises :class:`OSError`.

        Cancellation loses no data. A second concurrent task gets :class:`anyio.BusyResourceError`.
        """

    def close(self) -> None:
        """Fail a pending wait with :class:`anyio.ClosedResourceError`, before the socket is closed."""


def read_waiter(socket: socket) -> ReadWaiter:
    """Return the best :class:`ReadWaiter` for the running event loop."""
    if proactor := running_proactor():
        return OverlappedReader(proactor, socket)
    loop = running_loop()
    has_selector = hasattr(loop, "add_reader") and not is_proactor(loop)  # trio has none
    return _SelectorWaiter(loop, socket) if has_selector else _PortableWaiter(socket)


class _PortableWaiter:
    """Registers for readability on each wait. Works on any anyio backend."""

    __slots__ = ("_socket",)

    def __init__(self, socket: socket) -> None:
        self._socket = socket

    async def next(self, room: int) -> bytes:
        while True:
            await wait_readable(self._socket)
            try:
                return self._socket.recv(room)
            except (BlockingIOError, InterruptedError):
                continue

    def close(self) -> None:
        anyio.notify_closing(self._socket)


class _SelectorWaiter:
    """Stays registered with asyncio's selector, which saves two system calls per wait.

    The selector's callback resumes the task at once, which saves an iteration of the event loop.
    """

    __slots__ = ("_closed", "_loop", "_may_drop", "_number", "_socket", "_waiter", "_watching")

    def __init__(self, loop: Any, socket: socket) -> None:
        self._loop = loop
        self._may_drop = may_drop_watchers(loop)
        self._socket = socket
        self._number = socket.fileno()
        self._waiter: Any = None
        self._watching = self._closed = False

    async def next(self, room: int) -> bytes:
        if self._waiter is not None and not self._waiter.done():
            raise anyio.BusyResourceError("reading from")
        while True:
            if not self._watching and self._socket.fileno() != self._number:
                raise anyio.ClosedResourceError
            is_ready = self._may_drop and self._has_input()
            waiter = self._waiter = self._loop.create_future()
            if is_ready:
                self._loop.call_soon(_resume, waiter)  # other tasks run first, as with the watcher
            elif not self._watching:
                self._watching = True
                self._loop.add_reader(self._number, self._readable)
            await waiter
            if self._closed:
                raise anyio.ClosedResourceError
            try:
                return self._socket.recv(room)
            except (BlockingIOError, InterruptedError):
                continue

    def _has_input(self) -> bool:
        """Return whether a read would return data or EOF. Raises the socket's error."""
        try:
            self._socket.recv(1, _socket.MSG_PEEK)
        except (BlockingIOError, InterruptedError):
            return False
        return True

    def _readable(self) -> None:
        waiter = self._waiter
        # No task is reading: unregister, or the selector would fire on every iteration.
        if waiter is None or waiter.done():
            self._unregister()
        else:
            resume_now(waiter)

    def _unregister(self) -> None:
        if self._watching:
            self._watching = False
            if self._socket.fileno() == self._number:  # once it is closed, another socket may have its number
                self._loop.remove_reader(self._number)

    def close(self) -> None:
        self._unregister()
        self._closed = True
        if self._waiter is not None and not self._waiter.done():
            self._waiter.set_result(None)
        if self._socket.fileno() == self._number:
            anyio.notify_closing(self._socket)


def _resume(waiter: Any) -> None:
    if not waiter.done():
        resume_now(waiter)


_CHUNK: Final = 65_536
_MAX_READ: Final = 262_144
"""The largest default read. Larger buffers fragment the heap around a growing message, so that glibc returns the
memory after each message. Faulting it in again costs far more than the additional reads."""
_YIELD_AFTER: Final = 1_048_576
"""Bytes read or written without waiting, after which the task yields to the event loop."""
_MAX_PARTS: Final = 64
"""Buffers per ``sendmsg`` call, below every system's IOV_MAX."""
_SCATTERS: Final = hasattr(_socket.socket, "sendmsg")


def anyio_address(address: Any) -> Any:
    """Return an IPv6 address as anyio does: a host, with its scope if it has one, and a port."""
    if not isinstance(address, tuple) or len(address) != 4:
        return address
    host, port, _, scope = address
    return f"{host.partition('%')[0]}%{scope}" if scope else host, port


@set_module("orbit_net.net")
@abc.SocketStream.register  # a subclass would have to implement a private property
class SocketStream(abc.ByteStream):
    """A byte stream on a non-blocking socket that awaits only when the socket would block.

    One task may receive while another sends. A cancelled :meth:`send` keeps its unsent bytes for the next one, so
    frames are never torn.
    """

    def __init__(self, connected: _socket.socket) -> None:
        connected.setblocking(False)
        close_in_child(connected)
        self._socket = connected
        self._closed = False
        self._is_full = False
        self._read_size = _CHUNK
        self._received = self._sent = self._taken = 0
        self._unsent: list[bytes | memoryview] = []
        self._read_waiter = read_waiter(connected)
        self._may_drop = may_drop_watchers(running_loop())
        proactor = running_proactor()
        self._sender = OverlappedSender(proactor, connected) if proactor else connected

    async def receive(self, max_bytes: int | None = None) -> bytes:
        """Return up to ``max_bytes`` of received data. Raises :class:`anyio.EndOfStream` at EOF.

        The default size adapts between 64 KiB and 256 KiB.
        """
        if self._closed:
            raise anyio.ClosedResourceError
        room, data = max_bytes or self._read_size, None
        if self._received >= _YIELD_AFTER:
            self._received = 0
            await anyio.lowlevel.checkpoint()
        try:
            if self._is_full:
                data = self._receive_now(room)
            # After a short read the socket is probably empty: wait instead of wasting a system call.
            if data is None:
                self._is_full, self._received = False, 0
                data = await self._read_waiter.next(room)
        except OSError as error:
            raise self._lost(error) from error
        size = len(data)
        if not size:
            raise anyio.EndOfStream
        self._is_full = size == room
        self._received += size
        # Grow the buffer during a large transfer.
        if self._is_full:
            self._read_size = min(2 * room, _MAX_READ)
        elif size < room >> 2:
            self._read_size = _CHUNK
        return data

    def _receive_now(self, room: int) -> bytes | None:
        try:
            return self._socket.recv(room)
        except (BlockingIOError, InterruptedError):
            return None

    def send_now(self, pieces: Sequence[bytes | memoryview]) -> bool:
        """Send as much as the socket accepts without blocking. Return False if :meth:`flush` must send the rest.

        An error also returns False, and :meth:`flush` raises it.
        """
        unsent = self._unsent
        unsent += pieces if _SCATTERS else (b"".join(pieces),)  # or each frame header would be a packet
        try:
            while unsent:
                self._advance(self._send_some(unsent))
        except OSError:
            return False
        return True

    def _send_some(self, pieces: list[bytes | memoryview]) -> int:
        if len(pieces) == 1 or not _SCATTERS:
            return self._sender.send(pieces[0])
        return self._socket.sendmsg(pieces if len(pieces) <= _MAX_PARTS else pieces[:_MAX_PARTS])

    def _advance(self, size: int) -> None:
        """Drop ``size`` sent bytes from the buffer."""
        self._sent += size
        self._taken += size
        unsent, count = self._unsent, 0
        for piece in unsent:
            if len(piece) > size:
                break
            size -= len(piece)
            count += 1
        del unsent[:count]
        if size:
            unsent[0] = memoryview(unsent[0])[size:]

    async def flush(self) -> None:
        """Send the buffered bytes. Raises :class:`anyio.BrokenResourceError` if the connection is lost."""
        while self._unsent:
            if self._closed:
                raise anyio.ClosedResourceError
            try:
                if isinstance(self._sender, OverlappedSender):
                    await self._sender.wait(self._unsent[0])
                else:
                    if self._socket.fileno() < 0:  # closed directly, as the grpclib adapter does
                        raise anyio.ClosedResourceError
                    if self._may_drop:
                        with suppress(BlockingIOError, InterruptedError):
                            self._advance(self._send_some(self._unsent))
                            continue
                    await wait_writable(self._socket)
                self._sent = 0
                if self._unsent:  # send_now() may have sent the rest meanwhile
                    self._advance(self._send_some(self._unsent))
            except (BlockingIOError, InterruptedError):
                continue
            except OSError as error:
                raise self._lost(error) from error
        if self._sent >= _YIELD_AFTER:
            self._sent = 0
            await anyio.lowlevel.checkpoint()

    async def send(self, item: bytes) -> None:
        """Send all of ``item``."""
        if not self.send_now((item,)) or self._sent >= _YIELD_AFTER:
            await self.flush()

    def _socket_state(self) -> tuple[socket, int, int]:
        """Return the socket, how many bytes it has taken in all, and how many wait for it."""
        return self._socket, self._taken, sum(map(len, self._unsent))

    def _lost(self, error: OSError) -> Exception:
        return anyio.ClosedResourceError() if self._closed else anyio.BrokenResourceError(str(error))

    async def send_eof(self) -> None:
        """Flush, then shut down the sending side."""
        await self.flush()
        with suppress(OSError):  # the peer has closed the connection already
            self._socket.shutdown(_socket.SHUT_WR)

    async def aclose(self) -> None:
        """Close the socket. Waiting tasks get :class:`anyio.ClosedResourceError`."""
        if not self._closed:
            self._closed = True
            self._read_waiter.close()
            self._sender.close()
            self._socket.close()
        await anyio.lowlevel.checkpoint()

    @property
    def extra_attributes(self) -> Mapping[Any, Callable[[], Any]]:
        """The values of :class:`anyio.abc.SocketAttribute`."""
        raw, keys = self._socket, abc.SocketAttribute
        has_port = raw.family in (_socket.AF_INET, _socket.AF_INET6)
        found: dict[Any, Callable[[], Any]] = {
            keys.family: lambda: raw.family,
            keys.raw_socket: lambda: raw,
            keys.local_address: lambda: anyio_address(raw.getsockname()),
        }
        if has_port:
            found[keys.local_port] = lambda: raw.getsockname()[1]
        with suppress(OSError):  # not connected any more
            peer = anyio_address(raw.getpeername())
            found[keys.remote_address] = lambda: peer
            if has_port:
                found[keys.remote_port] = lambda: peer[1]
        return found

    def __repr__(self) -> str:
        return f"<SocketStream {'closed' if self._closed else self._socket.fileno()}>"
