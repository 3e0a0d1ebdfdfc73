"""Listening on a Unix socket: a live one is never taken from its server, a dead one is replaced, our own is removed."""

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
    """A listener of anyio whose file goes when it is closed, if the file is still that of its socket."""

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
        """Remove the file: nobody connects any more. Does not wait.

        To be done before the socket is closed: while it is open no other file can have its inode, and no other server
        takes its path.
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
        """Those of the listener itself."""
        return self._listener.extra_attributes


async def listen_unix(path: str, *, backlog: int) -> Listener[SocketStream]:
    """Listen on a path, or on an abstract name; raises :class:`OSError` with EADDRINUSE for a path that is taken.

    Cancellation: nothing listens.
    """
    if path.startswith("\0"):
        return await anyio.create_unix_listener(path, backlog=backlog)
    #     A finds a dead socket …  removes it, binds
    #     B finds the same …                          removes A's, binds: A listens where nobody comes
    #
    async with _alone(path):
        _check(path)
        return UnixListener(await anyio.create_unix_listener(path, backlog=backlog), path)


def _check(path: str) -> None:
    """Raise :class:`OSError` unless there is nothing, or a socket that nobody listens on: anyio replaces that."""
    try:
        if not stat.S_ISSOCK(os.stat(path).st_mode):
            raise OSError(errno.EADDRINUSE, "there is a file that is no socket")
        if _is_live(path):
            raise OSError(errno.EADDRINUSE, "it is in use: a server listens there")
    except FileNotFoundError:
        if os.path.islink(path):
            raise OSError(errno.EADDRINUSE, "there is a link to nowhere") from None


def _is_live(path: str) -> bool:
    """Whether anybody listens on a socket: only a refusal says that nobody does."""
    with _socket.socket(_socket.AF_UNIX, _socket.SOCK_STREAM) as probe:
        probe.setblocking(False)  # a server whose backlog is full is there, and would let us wait
        try:
            probe.connect(path)
        except FileNotFoundError:
            raise
        except OSError as error:
            return error.errno != errno.ECONNREFUSED
        return True


@asynccontextmanager
async def _alone(path: str) -> AsyncIterator[None]:
    """Hold a lock on the folder: of two servers that find a dead socket, the second must find the first one's.

    Where folders cannot be locked, or somebody else keeps the lock, it goes without.
    """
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
                    await anyio.sleep(_PAUSE)  # not in a thread: all of them might wait for the one that holds it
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
