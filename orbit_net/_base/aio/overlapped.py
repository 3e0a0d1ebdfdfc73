"""Socket waits for asyncio's Proactor loop, the default on Windows, which has overlapped I/O instead of readiness.

On that loop, anyio emulates readiness with a thread that calls ``select()``. The thread fails above 512 sockets, and
ends before ``atexit`` hooks run. So this module waits for sockets with overlapped operations instead.

When an overlapped operation is cancelled, asyncio discards its result, even if the operation has already completed. To
lose no result, this module ties each operation to its socket, and not to the task that waits for it. If that task is
cancelled, the operation continues, and the next wait on the socket takes it over.
"""

from __future__ import annotations

import errno
import socket
import struct
from contextlib import suppress
from importlib import import_module
from typing import TYPE_CHECKING, Any, Final

import anyio

from orbit_net._base.aio.backend import asyncio_module, running_loop
from orbit_net._base.system import WINDOWS

if TYPE_CHECKING:
    from collections.abc import Callable

_DISCONNECTED: Final = (59, 64)
"""ERROR_UNEXP_NET_ERR and ERROR_NETNAME_DELETED: overlapped I/O reports these for ENOTCONN and ECONNRESET."""
_ERROR_OPERATION_ABORTED: Final = 995


def running_proactor() -> Any:
    """Return the I/O completion port of the running event loop. Without one that we can use, anyio does the waiting."""
    found = getattr(running_loop(), "_proactor", None) if WINDOWS else None
    return found if hasattr(found, "_register") and hasattr(found, "_register_with_iocp") else None


def is_proactor(loop: object) -> bool:
    """Return whether ``loop`` is a Proactor loop, whose ``add_reader`` only raises."""
    return WINDOWS and isinstance(loop, asyncio_module().ProactorEventLoop)


class _Operation:
    """At most one overlapped operation, and the task that waits for it."""

    __slots__ = ("_closed", "_future", "_proactor", "_socket", "_waiter")

    def __init__(self, proactor: Any, raw: socket.socket) -> None:
        self._proactor = proactor
        self._socket = raw
        self._future: Any = None
        self._waiter: Any = None
        self._closed = False

    async def _complete(self, action: str, start: Callable[..., Any], *args: object) -> None:
        """Wait for the current operation, or else for ``start(socket, *args)``. Always yields to the event loop."""
        self._check_open()
        if self._waiter is not None and not self._waiter.done():
            raise anyio.BusyResourceError(action)
        if self._future is None:
            self._future = start(self._socket, *args)
        future = self._future
        waiter = self._waiter = future.get_loop().create_future()

        def wake(_: object) -> None:
            if not waiter.done():
                waiter.set_result(None)

        future.add_done_callback(wake)
        try:
            await waiter
        finally:
            future.remove_done_callback(wake)
        self._check_open()

    def _check_open(self) -> None:
        if self._closed:
            raise anyio.ClosedResourceError

    def _take(self) -> Any:
        """Return the operation's result or raise its error, once. Raises :class:`BlockingIOError` until it ends."""
        if not self._future.done():
            raise BlockingIOError
        try:
            return self._future.result()
        except OSError as error:
            if getattr(error, "winerror", None) in _DISCONNECTED or isinstance(error, ConnectionResetError):
                raise ConnectionResetError(errno.ECONNRESET, "Connection reset by peer") from None
            raise
        finally:
            self._future = None

    def close(self) -> None:
        """Fail a pending wait with :class:`anyio.ClosedResourceError`. Call it before the socket is closed."""
        self._closed = True
        future, self._future = self._future, None
        if future is not None:
            future.cancel()  # also keeps asyncio from logging an error that was never retrieved


class OverlappedReader(_Operation):
    """Waits for data with a receive of zero bytes, so the data stays in the socket and an idle one holds no buffer."""

    __slots__ = ()

    async def next(self, room: int) -> bytes:
        """Wait for data and return at most ``room`` bytes, or ``b""`` at EOF. Raises :class:`OSError`."""
        while True:
            await self._complete("reading from", self._proactor.recv, 0)
            self._take()
            with suppress(BlockingIOError):
                return self._socket.recv(room)


class OverlappedSender(_Operation):
    """Sends like a non-blocking socket. Data that would block must be offered again until it is reported as sent."""

    __slots__ = ()

    def send(self, data: bytes | memoryview) -> int:
        """Return how many bytes of ``data`` were sent. Raises :class:`BlockingIOError` if none were yet."""
        sent: int = self._socket.send(data) if self._future is None else self._take()
        return sent

    async def wait(self, data: bytes | memoryview) -> None:
        """Wait until :meth:`send` can make progress with ``data``."""
        await self._complete("writing to", self._proactor.send, data)


class OverlappedAcceptor(_Operation):
    """Accepts like a non-blocking listening socket.

    It calls AcceptEx itself, because asyncio's accept cannot be stopped without losing a connection, and leaks a socket
    and logs an error when a client resets its connection early.
    """

    __slots__ = ("_accepted", "_overlapped")

    async def wait(self) -> None:
        """Wait until :meth:`accept` has a connection or an error. Raises :class:`OSError`."""
        await self._complete("accepting from", self._start)

    def _start(self, listener: socket.socket) -> Any:
        api = import_module("_overlapped")
        self._proactor._register_with_iocp(listener)  # noqa: SLF001
        overlapped = self._overlapped = api.Overlapped(0)
        accepted = self._accepted = socket.socket(listener.family)

        def finish(*_: object) -> Any:
            overlapped.getresult()
            accepted.setsockopt(socket.SOL_SOCKET, api.SO_UPDATE_ACCEPT_CONTEXT, struct.pack("P", listener.fileno()))
            return accepted.getpeername()

        try:
            overlapped.AcceptEx(listener.fileno(), accepted.fileno())
            return self._proactor._register(overlapped, listener, finish)  # noqa: SLF001
        except BaseException:
            accepted.close()
            raise

    def accept(self) -> tuple[socket.socket, Any]:
        """Return the oldest connection and its peer's address. Raises :class:`BlockingIOError` if there is none."""
        if self._future is not None and self._future.done():
            try:
                return self._accepted, self._take()
            except OSError as error:
                self._accepted.close()
                if getattr(error, "winerror", None) != _ERROR_OPERATION_ABORTED:
                    raise
        return self._socket.accept()

    async def settle(self) -> None:
        """End what a cancelled :meth:`wait` has left. If that has taken a connection, :meth:`accept` returns it."""
        if self._future is not None:
            self._overlapped.cancel()
            with anyio.CancelScope(shield=True):
                await self.wait()

    def close(self) -> None:
        """End the operation, and close a connection that it has taken. Call it before the listener is closed."""
        is_unclaimed = self._future is not None
        super().close()
        if is_unclaimed:
            self._accepted.close()
