"""Waiting for what arrives at a socket, in the cheapest way that the event loop has."""

from __future__ import annotations

import sys
from typing import TYPE_CHECKING, Any, Protocol

import anyio
from anyio import wait_readable

from orbit_net._base.aio.backend import running_loop

if TYPE_CHECKING:
    from collections.abc import Awaitable
    from socket import socket


class Arrivals(Protocol):
    """What one task at a time asks for the next bytes of a socket that had none."""

    def next(self, room: int) -> Awaitable[bytes]:
        """Wait until there is something, and return at most ``room`` bytes, none at the end; raises OSError.

        Cancellation loses nothing. A second task is refused with :class:`anyio.BusyResourceError`.
        """

    def close(self) -> None:
        """End the waiting with :class:`anyio.ClosedResourceError`; the socket is about to be closed."""


def arrivals_of(socket: socket) -> Arrivals:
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
