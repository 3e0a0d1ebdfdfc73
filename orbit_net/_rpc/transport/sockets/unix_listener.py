"""Listens on a Unix socket path.

The listener replaces a stale socket file, but never a live one. It removes its own socket file when it closes.
"""

from __future__ import annotations

import errno
import os
import socket as _socket
import stat
import time
from contextlib import contextmanager, suppress
from typing import TYPE_CHECKING, Any, Final

import anyio
import anyio.lowlevel
from anyio.abc import Listener, SocketStream

from orbit_net._rpc.transport.sockets.binding import MAX_BACKLOG, as_listener

if TYPE_CHECKING:
    from collections.abc import Callable, Iterator, Mapping

    from anyio.abc import TaskGroup


_TIMEOUT: Final = 10.0
"""Seconds to wait for the lock on a folder; it is held for the time of a few system calls."""
_PAUSE: Final = 0.005


class SocketFile:
    """The file of a Unix socket that this process has just bound."""

    def __init__(self, path: str) -> None:
        self.path = path
        self._file = _identity(path)
        self._owner = os.getpid()  # a forked child leaves the file to its parent

    def unlink(self) -> None:
        """Remove the file, unless another socket has replaced it. Idempotent."""
        file, self._file = self._file, None
        if file is not None and self._owner == os.getpid() and _identity(self.path) == file:
            with suppress(OSError):  # the folder may be gone, or read-only by now
                os.unlink(self.path)


class UnixListener(Listener[SocketStream]):
    """A Unix socket listener that removes its file on close, unless another socket has replaced it."""

    def __init__(self, listener: Listener[SocketStream], path: str) -> None:
        self._listener = listener
        self._file = SocketFile(path)

    async def accept(self) -> SocketStream:
        """Wait for the next connection."""
        accepted: SocketStream = await self._listener.accept()  # type: ignore[attr-defined]
        return accepted

    async def serve(self, handler: Callable[[SocketStream], Any], task_group: TaskGroup | None = None) -> None:
        """Hand each connection to ``handler`` in a task of its own."""
        await self._listener.serve(handler, task_group)

    def unlink(self) -> None:
        """Remove the socket file. Does not wait.

        Call it before closing the socket. Afterwards, another server could have bound the same path, and its file might
        be removed by mistake.
        """
        self._file.unlink()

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
    await anyio.lowlevel.checkpoint()
    if path.startswith("\0"):
        return await as_listener(_listening_socket(path, backlog))
    # Without the lock, two servers could both find a stale socket, and the second would remove the first one's new
    # file.
    with _directory_lock(path) as lock:
        with anyio.move_on_after(_TIMEOUT):
            while not lock():  # noqa: ASYNC110 - blocked worker threads could starve the lock's holder
                await anyio.sleep(_PAUSE)
        _remove_stale(path)
        return UnixListener(await as_listener(_listening_socket(path, backlog)), path)


def bind_unix(path: str, *, backlog: int) -> tuple[_socket.socket, SocketFile | None]:
    """Listen like :func:`listen_unix` without an event loop. Return the socket, and its file if it has one."""
    if path.startswith("\0"):
        return _listening_socket(path, backlog), None
    with _directory_lock(path) as lock:
        deadline = time.monotonic() + _TIMEOUT
        while not lock() and time.monotonic() < deadline:
            time.sleep(_PAUSE)
        _remove_stale(path)
        return _listening_socket(path, backlog), SocketFile(path)


def _listening_socket(path: str, backlog: int) -> _socket.socket:
    """Bind and listen. anyio's ``create_unix_listener`` would wait for one of the application's threads to bind."""
    raw = _socket.socket(_socket.AF_UNIX, _socket.SOCK_STREAM)
    try:
        raw.bind(path)
        raw.listen(min(backlog, MAX_BACKLOG))
    except BaseException:
        raw.close()
        raise
    return raw


def _remove_stale(path: str) -> None:
    """Remove a stale socket file. Raises :class:`OSError` if anything else is at the path."""
    _check(path)
    with suppress(FileNotFoundError):
        os.unlink(path)


def _check(path: str) -> None:
    """Raise :class:`OSError` unless the path is free or a stale socket, which may be replaced."""
    try:
        if not stat.S_ISSOCK(os.stat(path).st_mode):
            raise OSError(errno.EADDRINUSE, "the path exists and is not a socket")
        if _is_live(path):
            raise OSError(errno.EADDRINUSE, "the socket path is in use: a server listens there")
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


@contextmanager
def _directory_lock(path: str) -> Iterator[Callable[[], bool]]:
    """Yield a function that tries to lock the socket's directory for the block; it returns False if that is held.

    A caller proceeds without the lock if it cannot be had in time, or at all.
    """
    try:
        import fcntl  # noqa: PLC0415 - not on every system

        folder = os.open(os.path.dirname(path) or ".", os.O_RDONLY)
    except (ImportError, OSError):
        yield lambda: True
        return

    def lock() -> bool:
        try:
            fcntl.flock(folder, fcntl.LOCK_EX | fcntl.LOCK_NB)
        except OSError as error:
            return not isinstance(error, BlockingIOError)
        return True

    try:
        yield lock
    finally:
        os.close(folder)


def _identity(path: str) -> tuple[int, int] | None:
    try:
        found = os.lstat(path)
    except OSError:
        return None
    return found.st_dev, found.st_ino
