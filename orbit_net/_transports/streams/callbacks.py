"""Cancels the ``invoke`` callbacks of a stream once, as :mod:`orbit_net._rpc.cancellation` does a handler.

Only a server with ``cancellation="once"`` on asyncio uses this. It costs each invocation a second cancel scope.
"""

from __future__ import annotations

import logging
from typing import TYPE_CHECKING, Any, Final

import anyio

from orbit_net._base.aio.backend import current_backend
from orbit_net._base.aio.steps import Replaceable
from orbit_net._base.aio.user_errors import task_scope
from orbit_net._rpc.cancellation import Cancellation

if TYPE_CHECKING:
    from collections.abc import Callable, Coroutine

    from orbit_net._rpc.cancellation import Running

_log: Final = logging.getLogger("orbit_net.messaging")


class Callbacks:
    """The running callbacks of one stream. ``current_task()`` returns the asyncio task that calls it."""

    def __init__(self, current_task: Callable[[], object], cleanup_timeout: float) -> None:
        self._current_task = current_task
        self._new_scope = current_backend().new_scope  # hot path: anyio.CancelScope() looks up the event loop
        self._cleanup_timeout = cleanup_timeout
        self._running: dict[anyio.CancelScope, tuple[Running, anyio.CancelScope]] = {}
        """The task and the outer scope of each callback, by its inner scope."""
        self._cancellations: dict[anyio.CancelScope, Cancellation] = {}
        self._is_cancelled = False

    async def run(self, function: Callable[..., Coroutine[Any, Any, None]], *args: object) -> None:
        """Await ``function(*args)``, unless the stream has ended. This must be a whole task of a ``TaskOwner``."""
        if self._is_cancelled:
            return
        outer, inner = task_scope.get(), self._new_scope()
        assert outer is not None
        steps = Replaceable(function(*args))
        self._running[inner] = (self._current_task(), steps), outer
        has_returned = False
        try:
            with inner:
                await steps
                has_returned = True
        except RuntimeError:
            # The callback has left a scope of its own open. The exit of the outer scope fails too, and that is logged.
            if not has_returned:
                raise
        except anyio.get_cancelled_exc_class():
            if inner not in self._cancellations:
                raise
        finally:
            del self._running[inner]
            if inner in self._cancellations:
                self._cancellations.pop(inner).end()

    def cancel(self) -> None:
        """Cancel the callbacks. Does not block. Call it before their ``TaskOwner`` closes."""
        self._is_cancelled = True
        for inner, (running, outer) in self._running.items():
            self._cancellations[inner] = Cancellation(running, outer, inner, self._cleanup_timeout, _log_slow_cleanup)


def _log_slow_cleanup() -> None:
    _log.warning("an invoke callback has exceeded cleanup_timeout: cancelling it")
