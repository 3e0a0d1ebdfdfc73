"""A connected socket as a byte stream: no transport of the event loop stands between it and a connection."""

from __future__ import annotations

import socket as _socket
import sys
from contextlib import suppress
from typing import TYPE_CHECKING, Any, Final, Protocol

import anyio
import anyio.lowlevel
from anyio import abc, wait_readable, wait_writable

from orbit_net._base.aio.backend import running_loop
from orbit_net._base.fork import close_in_child
from orbit_net._base.public import set_module

if TYPE_CHECKING:
    from collections.abc import Awaitable, Sequence
    from socket import socket


class ReadWaiter(Protocol):
    """What one task at a time asks for the next bytes of a socket that had none."""

    def next(self, room: int) -> Awaitable[bytes]:
        """Wait until there is something, and return at most ``room`` bytes, none at the end; raises OSError.

        Cancellation loses nothing. A second task is refused with :class:`anyio.BusyResourceError`.
        """

    def close(self) -> None:
        """End the waiting with :class:`anyio.ClosedResourceError`; the socket is about to be closed."""


def arrivals_of(socket: socket) -> ReadWaiter:
    """Return the waiting for ``socket`` on the event loop that runs."""
    loop = running_loop()
    # Trio has no such method, and asyncio's usual loop on Windows has one that cannot be used.
    return _Watched(loop, socket) if hasattr(loop, "add_reader") and sys.platform != "win32" else _Awaited(socket)


class _Awaited:
    """Asks for the next readiness each time: trio, and whatever anyio knows."""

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


class _Watched:
    """Stays with asyncio's selector, which costs two system calls and much else each time that it is asked anew.

    What is readable is read at once, from the loop's callback: else the selector would tell of it again before the task
    has its turn.
    """

    __slots__ = ("_kept", "_loop", "_number", "_room", "_socket", "_waiter", "_watching")

    def __init__(self, loop: Any, socket: socket) -> None:
        self._loop = loop
        self._socket = socket
        self._number = socket.fileno()
        self._waiter: Any = None
        self._watching = False
        self._room = 0
        self._kept: bytes | None = None

    async def next(self, room: int) -> bytes:
        kept, self._kept = self._kept, None
        if kept is not None:
            self._kept = kept[room:] or None
            return kept[:room]
        if self._waiter is not None and not self._waiter.done():
            raise anyio.BusyResourceError("reading from")
        self._room = room
        waiter = self._waiter = self._loop.create_future()
        if not self._watching:
            self._watching = True
            self._loop.add_reader(self._number, self._read)
        try:
            data: bytes = await waiter
        except BaseException:
            # Cancelled after the bytes had come, and before this task had its turn.
            if waiter.done() and not waiter.cancelled() and waiter.exception() is None:
                self._kept = waiter.result()
            raise
        return data

    def _read(self) -> None:
        waiter = self._waiter
        # Nobody reads at the moment, and the selector would tell of it all the time.
        if waiter is None or waiter.done():
            self._forget()
            return
        try:
            data = self._socket.recv(self._room)
        except (BlockingIOError, InterruptedError):
            return
        except OSError as error:
            waiter.set_exception(error)
        else:
            waiter.set_result(data)

    def _forget(self) -> None:
        if self._watching:
            self._watching = False
            self._loop.remove_reader(self._number)

    def close(self) -> None:
        self._forget()
        if self._waiter is not None and not self._waiter.done():
            self._waiter.set_exception(anyio.ClosedResourceError())
        anyio.notify_closing(self._socket)


_CHUNK: Final = 65_536
_TURN: Final = 1_048_576
"""Bytes that one direction may move without having waited, before other tasks get a turn."""
_MOST_PARTS: Final = 64
"""Pieces of one system call; every system takes some more."""
_SCATTERS: Final = hasattr(_socket.socket, "sendmsg")


@set_module("orbit_net.net")
class SocketStream(abc.SocketStream):
    """Reads and writes a non-blocking socket, and waits only when that would block.

    One task may receive while another sends. What is sent goes to the system at once; a cancelled :meth:`send` keeps
    what is left, and so nothing is torn: it leaves with the next one.
    """

    def __init__(self, connected: _socket.socket) -> None:
        connected.setblocking(False)
        close_in_child(connected)
        self._socket = connected
        self._closed = False
        self._is_full = False
        self._room = _CHUNK
        self._received = self._sent = 0
        self._unsent: list[bytes | memoryview] = []
        self._arrivals = arrivals_of(connected)

    async def receive(self, max_bytes: int | None = None) -> bytes:
        """Return what has arrived, at most ``max_bytes``; raises :class:`anyio.EndOfStream` at the end.

        Without ``max_bytes`` there is room for 64 KiB, and for up to 1 MiB while all of that was used.
        """
        if self._closed:
            raise anyio.ClosedResourceError
        room, data = max_bytes or self._room, None
        if self._received >= _TURN:
            self._received = 0
            await anyio.lowlevel.checkpoint()
        try:
            if self._is_full:
                data = self._receive_now(room)
            # What came last was less than there was room for: the socket is empty, or as good as. To ask it would be a
            # system call for nothing; and while this waits, what arrives gathers for one chunk.
            if data is None:
                # Should this be cancelled with bytes in hand, the next one has to get them first, and not newer ones.
                self._is_full, self._received = False, 0
                data = await self._arrivals.next(room)
        except OSError as error:
            raise self._lost(error) from error
        size = len(data)
        if not size:
            raise anyio.EndOfStream
        self._is_full = size == room
        self._received += size
        # A large message is on its way: the fewer pieces it comes in, the less each byte costs.
        if self._is_full:
            self._room = min(2 * room, _TURN)
        elif size < room >> 2:
            self._room = _CHUNK
        return data

    def _receive_now(self, room: int) -> bytes | None:
        try:
            return self._socket.recv(room)
        except (BlockingIOError, InterruptedError):
            return None

    def send_now(self, pieces: Sequence[bytes | memoryview]) -> bool:
        """Send what the system takes at once, in the order given; False where :meth:`flush` has to send the rest.

        An error counts as a rest: :meth:`flush` raises it.
        """
        unsent = self._unsent
        unsent += pieces
        try:
            while unsent:
                self._advance(self._send_some(unsent))
        except OSError:
            return False
        return True

    def _send_some(self, pieces: list[bytes | memoryview]) -> int:
        if len(pieces) == 1 or not _SCATTERS:
            return self._socket.send(pieces[0])
        return self._socket.sendmsg(pieces if len(pieces) <= _MOST_PARTS else pieces[:_MOST_PARTS])

    def _advance(self, size: int) -> None:
        """Forget ``size`` bytes that were sent."""
        self._sent += size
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
        """Send what is left, and raise :class:`anyio.BrokenResourceError` where that cannot be."""
        while self._unsent:
            if self._closed:
                raise anyio.ClosedResourceError
            await wait_writable(self._socket)
            self._sent = 0
            try:
                self._advance(self._send_some(self._unsent))
            except (BlockingIOError, InterruptedError):
                continue
            except OSError as error:
                raise self._lost(error) from error
        if self._sent >= _TURN:
            self._sent = 0
            await anyio.lowlevel.checkpoint()

    async def send(self, item: bytes) -> None:
        """Send all of ``item``."""
        if not self.send_now((item,)) or self._sent >= _TURN:
            await self.flush()

    def _lost(self, error: OSError) -> Exception:
        return anyio.ClosedResourceError() if self._closed else anyio.BrokenResourceError(str(error))

    async def send_eof(self) -> None:
        """Close our direction, when all has been sent."""
        await self.flush()
        with suppress(OSError):  # the peer has closed the connection already
            self._socket.shutdown(_socket.SHUT_WR)

    async def aclose(self) -> None:
        """Close the socket; whoever waits for it gets :class:`anyio.ClosedResourceError`."""
        if not self._closed:
            self._closed = True
            self._arrivals.close()
            self._socket.close()
        await anyio.lowlevel.checkpoint()

    @property
    def _raw_socket(self) -> _socket.socket:
        """What anyio makes the attributes of: addresses, ports and the socket itself."""
        return self._socket

    def __repr__(self) -> str:
        return f"<SocketStream {'closed' if self._closed else self._socket.fileno()}>"
