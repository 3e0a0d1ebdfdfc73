"""The messages of ``ServerStream.send_nowait`` that still have to pass the call's async hooks."""

from __future__ import annotations

from collections import deque
from typing import TYPE_CHECKING, Any

import anyio

from orbit_net._base.aio.backend import current_backend
from orbit_net._base.aio.tasks import Signal

if TYPE_CHECKING:
    from collections.abc import Awaitable, Callable


class Offers:
    """A queue of accepted messages, which a task of its own passes to ``send(message, compress)`` in order.

    ``size`` is their encoded size in bytes, which the caller bounds. An exception of ``send`` goes to ``fail``.
    """

    __slots__ = ("_emptied", "_fail", "_messages", "_scope", "_send", "_task", "size")

    def __init__(
        self, send: Callable[[Any, bool], Awaitable[None]], fail: Callable[[BaseException], Awaitable[None]]
    ) -> None:
        self.size = 0
        self._send = send
        self._fail = fail
        self._messages: deque[tuple[Any, bool, int]] = deque()
        self._emptied = Signal()
        self._scope: anyio.CancelScope | None = None
        self._task: object = None

    def add(self, message: Any, size: int, *, compress: bool) -> None:
        """Queue a message of ``size`` bytes. Does not block."""
        self._messages.append((message, compress, size))
        self.size += size
        if self._scope is None:
            self._scope = anyio.CancelScope()
            self._task = current_backend().spawn(self._run, self._scope)

    async def _run(self, scope: anyio.CancelScope) -> None:
        try:
            with scope:
                try:
                    while self._messages:
                        message, compress, size = self._messages.popleft()
                        await self._send(message, compress)
                        self.size -= size
                except Exception as error:  # noqa: BLE001 - user code, with no caller to raise it to
                    await self._fail(error)
        finally:
            self._messages.clear()
            self.size, self._scope = 0, None
            self._emptied.set()

    async def wait_sent(self) -> None:
        """Wait until no message is left."""
        while self._scope is not None:
            await self._emptied.wait()

    def close(self) -> None:
        """Discard the remaining messages, because the call has ended."""
        self._messages.clear()
        if self._scope is not None:
            self._scope.cancel()
