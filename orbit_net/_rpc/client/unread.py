"""The replies that have left a call's stream, but have not reached the application.

One is left by a receive that was cancelled while it had a reply. More are left by a *drain*: a wait for the status,
such as the exit of a block. It has to take the replies from the stream, or flow control might hold up the status.

Another task may be reading those replies. It cannot always be seen: it may be busy with the last one, or not have
started yet. So a drain keeps what it takes, and the reader receives from here, also after the call has closed. While a
reader is known, a drain that has reached the limit waits for it. Otherwise it discards the rest, and a later receive
raises an error at the gap.

One task or thread may leave the block while another still reads the call. An exit that waits for the status then also
waits for that reader's receive, and the reader's replies do not shorten the limited time. An error status is raised in
both.

While the reader is busy between receives, the client keeps its replies, and it can read them after the block. The limit
is 4 MiB, or ``stream_window`` if that is larger. What happens at the limit depends on the reader:

- If it has been in a receive since the exit began, the exit waits up to 30 s for its next receive.
- Otherwise, or after that time, the client discards the further replies. A receive that reaches this gap raises
  ``LocalProtocolError``.
"""

from __future__ import annotations

from collections import deque
from typing import TYPE_CHECKING, Any, Final, Protocol

import anyio
import anyio.lowlevel

from orbit_net._base.aio.backend import current_backend
from orbit_net._base.observe.topics import stopwatch
from orbit_net._rpc.burst import Burst
from orbit_net._rpc.http2.deframer import PREFIX_SIZE
from orbit_net.errors import LocalProtocolError

if TYPE_CHECKING:
    from collections.abc import Awaitable, Callable

    from orbit_net._rpc.receivers import Receivers

    Keep = Callable[[bytes], Awaitable[None]]
    ReadStatus = Callable[[Keep], Awaitable[None]]

_MIN_LIMIT: Final = 4_194_304
"""Bytes that a drain keeps, unless the stream's window is larger: as many as grpclib buffers by default."""
_READER_TIMEOUT: Final = 30.0
"""Seconds that a full drain waits for a reader's next receive: as long as an exit waits for a silent server."""


class DrainTimeout(Protocol):
    """The time limit of a drain, which depends on whether the replies are read."""

    def on_unread(self) -> None:
        """A reply was kept while no reader is known."""

    def on_reader(self) -> None:
        """A task is receiving."""


class UnreadReplies:
    """The unread replies of one call, in order. ``window`` is the flow-control window of its stream."""

    __slots__ = (
        "_burst",
        "_has_gap",
        "_has_reader",
        "_is_draining",
        "_limit",
        "_reader",
        "_receivers",
        "_size",
        "_timeout",
        "_waiting",
        "messages",
    )

    def __init__(self, receivers: Receivers, window: int) -> None:
        self.messages: deque[bytes] = deque()
        self._receivers = receivers
        self._limit = max(window, _MIN_LIMIT)
        self._size = 0
        self._waiting = 0
        """The receives that are waiting for the drain, and so do not use the stream."""
        self._burst = Burst()
        self._timeout: DrainTimeout | None = None
        self._is_draining = False
        self._has_reader = False
        self._reader: Any = None
        """The task of the last receive."""
        self._has_gap = False

    # --- called by a receive ---

    async def take(self) -> bytes | None:
        """Return the next reply, or None if the receive has to use the stream. Safe to cancel."""
        self._note_reader()
        if self.messages and self._burst.is_over(stopwatch.now()):
            await anyio.lowlevel.checkpoint()
        await self.wait_for_drain(lambda: bool(self.messages) or self._has_gap)
        if self.messages:
            message = self.messages.popleft()
            self._size -= len(message) + PREFIX_SIZE
            return message
        if self._has_gap:
            raise LocalProtocolError(
                f"cannot receive: the replies after the first {self._limit} unread bytes were discarded while the call "
                "waited for its status; read them before that"
            )
        return None

    async def wait_for_drain(self, is_ready: Callable[[], bool] = bool) -> None:
        """Wait until no drain uses the stream, or ``is_ready()``."""
        self._waiting += 1
        self._receivers.notify()  # a drain may be waiting for this receive to leave the stream
        try:
            while self._is_draining and not is_ready():
                await self._receivers.wait()
        finally:
            self._waiting -= 1

    def discard(self) -> None:
        """Drop the replies, which the application does not want."""
        self.messages.clear()
        self._size = 0
        self._has_gap = False

    def on_cancelled(self, message: bytes | None) -> None:
        """Record that a receive was cancelled, and take its reply back if it had one."""
        self._has_reader = False
        if message is not None:
            self.messages.appendleft(message)
            self._size += len(message) + PREFIX_SIZE

    def on_received(self) -> None:
        """Record the task of a receive that has its result. It may have started before the drain."""
        self._reader = current_backend().current_task()

    def _note_reader(self) -> None:
        self._has_reader = True
        if self._timeout is not None:
            self._timeout.on_reader()

    # --- called by a drain ---

    async def drain(self, read_status: ReadStatus, timeout: DrainTimeout | None) -> None:
        """Await ``read_status(keep)`` as the only user of the stream, and then the receives that are in progress."""
        try:
            await self._drain(read_status, timeout)
        except Exception:
            await self._wait_for_receives()
            raise
        await self._wait_for_receives()

    async def _drain(self, read_status: ReadStatus, timeout: DrainTimeout | None) -> None:
        receivers = self._receivers
        while self._is_draining:
            await receivers.wait()
        self._is_draining = True
        self._has_reader = False
        self._reader = None
        self._timeout = timeout
        try:
            if receivers.active:
                self._note_reader()
            while receivers.active - receivers.in_hooks > self._waiting:  # a hook may wait for the end of the drain
                await receivers.wait()
            if self.messages:
                self._report_unread()
            await read_status(self._keep)
        finally:
            self._timeout = None
            self._is_draining = False
            receivers.notify()

    async def _keep(self, message: bytes) -> None:
        """Keep a reply. If it is beyond the limit, wait until the reader has caught up."""
        self._report_unread()
        was_full = self._size >= self._limit
        if was_full and not self._has_reader:
            self._has_gap = True
        if self._has_gap:
            self._receivers.notify()
            return
        self.messages.append(message)
        self._size += len(message) + PREFIX_SIZE
        self._receivers.notify()
        while was_full and self._has_reader and self._size >= self._limit:
            with anyio.move_on_after(_READER_TIMEOUT) as waiting:
                await self._receivers.wait()
            if waiting.cancelled_caught:
                self._has_reader = False

    def _report_unread(self) -> None:
        # Only the time limit follows the task: a reader may start one for each receive, and so come back.
        has_left = not self._receivers.active and self._reader is not None and _has_ended(self._reader)
        if self._timeout is not None and (has_left or not self._has_reader):
            self._timeout.on_unread()

    async def _wait_for_receives(self) -> None:
        while self._receivers.active > self._receivers.in_hooks or self._receivers.waiting:
            await self._receivers.wait()


def _has_ended(task: Any) -> bool:
    """Return whether a task of asyncio or of trio has ended."""
    if hasattr(task, "done"):
        return bool(task.done())
    nursery = getattr(task, "parent_nursery", None)
    return nursery is not None and task not in nursery.child_tasks
