"""The messages of ``send_nowait`` and ``broadcast`` on their way through a call's hooks.

Hooks run later, and may change a message or ask whose call it is. So each gets its own copy, and the call's context.
"""

from __future__ import annotations

from collections import deque
from copy import deepcopy
from functools import partial
from typing import TYPE_CHECKING, Any

import anyio

from orbit_net._base.aio.backend import current_backend
from orbit_net._base.aio.tasks import Signal

if TYPE_CHECKING:
    from collections.abc import Awaitable, Callable
    from contextvars import Context


def snapshot(message: Any, message_type: Any, data: bytes, codec: Any) -> Callable[[], Any]:
    """Return a function that makes copies of ``message`` as it is now. ``data`` is its encoding by ``codec``."""
    if hasattr(message_type, "FromString") and isinstance(message, message_type):
        is_binary = getattr(codec, "is_usual", False)
        return partial(message_type.FromString, data if is_binary else message.SerializeToString())
    return partial(deepcopy, deepcopy(message))


class Offers:
    """The messages that still have to pass one call's async hooks.

    A task of its own passes them to ``send(message, compress)`` in order. ``size`` is their encoded size in bytes,
    which the caller bounds. An exception of ``send`` goes to ``fail``.
    """

    __slots__ = ("_emptied", "_fail", "_messages", "_scope", "_send", "_task", "size")

    def __init__(
        self, send: Callable[[Any, bool], Awaitable[None]], fail: Callable[[BaseException], Awaitable[None]]
    ) -> None:
        self.size = 0
        self._send = send
        self._fail = fail
        self._messages: deque[tuple[Callable[[], Any], bool, int]] = deque()
        self._emptied = Signal()
        self._scope: anyio.CancelScope | None = None
        self._task: object = None

    def add(self, copy: Callable[[], Any], size: int, context: Context, *, compress: bool) -> None:
        """Queue the :func:`snapshot` of a message of ``size`` bytes. Does not block."""
        self._messages.append((copy, compress, size))
        self.size += size
        if self._scope is None:
            self._scope = anyio.CancelScope()
            self._task = context.copy().run(current_backend().spawn, self._run, self._scope)

    async def _run(self, scope: anyio.CancelScope) -> None:
        try:
            with scope:
                try:
                    while self._messages:
                        copy, compress, size = self._messages.popleft()
                        await self._send(copy(), compress)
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
