"""A listening socket that can be closed without an await, while a task waits for its connections.

anyio's ``wait_readable`` does not allow that on asyncio. It unregisters the descriptor when its task next runs, and by
then another socket may have the same number.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Any

import anyio

from orbit_net._base.aio.backend import running_loop, wakeups

if TYPE_CHECKING:
    from socket import socket


class ListeningSocket:
    """Waits for the connections of ``raw``, for one task at a time."""

    __slots__ = ("_is_watched", "_loop", "_number", "raw")

    def __init__(self, raw: socket) -> None:
        self.raw = raw
        self._number = raw.fileno()
        loop = running_loop()
        self._loop: Any = loop if hasattr(loop, "add_reader") else None  # trio has none
        self._is_watched = False

    async def wait(self) -> None:
        """Wait until a connection is queued. Cancel this before :meth:`close`."""
        if self._loop is None:
            await anyio.wait_readable(self.raw)
            return
        readable = wakeups(self._loop)()
        try:
            self._loop.add_reader(self._number, readable.set)
        except NotImplementedError:  # a Proactor loop on which overlapped I/O is not available
            self._loop = None
            await anyio.wait_readable(self.raw)
            return
        self._is_watched = True
        try:
            await readable.wait()
        finally:
            self._unregister()

    def _unregister(self) -> None:
        if self._is_watched:
            self._is_watched = False
            self._loop.remove_reader(self._number)

    def close(self) -> None:
        """Close the socket, which resets its queued connections. Idempotent."""
        if self._loop is not None:
            self._unregister()
        elif self.raw.fileno() == self._number:
            anyio.notify_closing(self.raw)
        self.raw.close()
