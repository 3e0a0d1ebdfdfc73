"""Listening on a Unix socket path: replaces a stale socket file, never a live one, and removes its own on close."""

from __future__ import annotations

import errno
import os
import socket as _socket
import stat
from contextlib import asynccontextmanager, suppress
from typing import TYPE_CHECKING, Any, Final

import anyio
from anyio.abc import Listener, SocketStream

from orbit_net._base.public import set_module

if TYPE_CHECKING:
    from collections.abc import AsyncIterator, Callable, Mapping

    from anyio.abc import SocketListener, TaskGroup


_TIMEOUT: Final = 10.0
"""Seconds to wait for the lock on a folder; it is held for the time of a few system calls."""
_PAUSE: Final = 0.005


@set_module("orbit_net.net")
class UnixListener(Listener[SocketStream]):
    """A Unix socket listener that removes its file on close, unless another socket has replaced it."""

    def __init__(self, listener: SocketListener, path: str) -> None:
        self._listener = listener
        self._path = path
        self._file = _identity(path)
        self._owner = os.getpid()  # a forked child leaves the file to its parent

    async def accept(self) -> SocketStream:
        """Wait for the next connection."""
        return await self._listener.accept()

    async def serve(self, handler: Callable[[SocketStream], Any], task_group: TaskGroup | None = None) -> None:
        """Hand each connection to ``handler`` in a task of its own."""
        await self._listener.serve(handler, task_group)

    def unlink(self) -> None:
        """Remove the socket file. Does not wait.

        Call it before closing the socket: until then, no other file can reuse its inode and no other server takes the
        path.
        """
        file, self._file = self._file, None
        if file is not None and self._owner == os.getpid() and _identity(self._path) == file:
            with suppress(OSError):  # the folder may be gone, or read-only by now
                os.unlink(self._path)

    async def aclose(self) -> None:
        """Remove the file and stop listening."""
        self.unlink()
        await self._listener.aclose()

    @property
    def extra_attributes(self) -> Mapping[Any, Callable[[], Any]]:
        """The attributes of the wrapped listener."""
        return self._listener.extra_attributes


async def listen_unix(path: str, *, backlog: int) -> Listener[SocketStream]:
    """Listen on a path or an abstract name. Raises :class:`OSError` (EADDRINUSE) if the path is in use."""
    if path.startswith("\0"):
        return await anyio.create_unix_listener(path, backlog=backlog)
    # Without the lock, two servers could both find a stale socket, and the second would remove the first one's new
    # file.
    async with _directory_lock(path):
        _check(path)
        return UnixListener(await anyio.create_unix_listener(path, backlog=backlog), path)


def _check(path: str) -> None:
    """Raise :class:`OSError` unless the path is free or a stale socket, which anyio replaces."""
    try:
        if not stat.S_ISSOCK(os.stat(path).st_mode):
            raise OSError(errno.EADDRINUSE, "the path exists and is not a socket")
        if _is_live(path):
            raise OSError(errno.EADDRINUSE, "it is in use: a server listens there")
    except FileNotFoundError:
        if os.path.islink(path):
            raise OSError(errno.EADDRINUSE, "the path is a dangling symbolic link") from None


def _is_live(path: str) -> bool:
    """Return whether a server listens on the socket. Only ECONNREFUSED proves that none does."""
    with _socket.socket(_socket.AF_UNIX, _socket.SOCK_STREAM) as probe:
        probe.setblocking(False)  # a full backlog would block the probe
        try:
            probe.connect(path)
        except FileNotFoundError:
            raise
        except OSError as error:
            return error.errno != errno.ECONNREFUSED
        return True


@asynccontextmanager
async def _directory_lock(path: str) -> AsyncIterator[None]:
    """Hold an exclusive lock on the socket's directory, or proceed without it if it cannot be had in time."""
    try:
        import fcntl  # noqa: PLC0415 - not on every system

        folder = os.open(os.path.dirname(path) or ".", os.O_RDONLY)
    except (ImportError, OSError):
        yield
        return
    try:
        with anyio.move_on_after(_TIMEOUT):
            while True:
                try:
                    fcntl.flock(folder, fcntl.LOCK_EX | fcntl.LOCK_NB)
                except BlockingIOError:
                    await anyio.sleep(_PAUSE)  # polled: blocked worker threads could starve the lock's holder
                except OSError:
                    break
                else:
                    break
        yield
    finally:
        os.close(folder)


def _identity(path: str) -> tuple[int, int] | None:
    try:
        found = os.lstat(path)
    except OSError:
        return None
    return found.st_dev, found.st_ino
