"""Callbacks that notify long-lived calls of a graceful shutdown."""

from __future__ import annotations

import logging
from inspect import iscoroutine
from typing import TYPE_CHECKING, Final

from orbit_net._base.aio.tasks import Signal
from orbit_net._base.aio.user_errors import reraise_fatal

if TYPE_CHECKING:
    from collections.abc import Callable


_log: Final = logging.getLogger("orbit_net.server")


class DrainNotifier:
    """The drain callbacks of one server's open calls. ``started`` is true once the server drains."""

    __slots__ = ("_calls", "_removed", "last", "started")

    def __init__(self) -> None:
        self.started = False
        self._calls: dict[object, Callable[[], None]] = {}
        self.last: dict[object, Callable[[], None]] = {}
        """The callbacks of the calls on which others depend, and which are therefore ended after them."""
        self._removed = Signal()

    def add(self, call: object, notify: Callable[[], None]) -> None:
        """Register a call's callback. It runs immediately if the drain has started."""
        self._calls[call] = notify
        if self.started:
            self._notify(notify)

    def remove(self, call: object) -> None:
        """Unregister a call that has ended."""
        self._calls.pop(call, None)
        self.last.pop(call, None)
        self._removed.set()

    def start(self) -> None:
        """Run all callbacks, once. Their exceptions are logged."""
        if not self.started:
            self.started = True
            for notify in list(self._calls.values()):
                self._notify(notify)

    def _notify(self, notify: Callable[[], object]) -> None:
        try:
            if iscoroutine(result := notify()):
                result.close()
                raise TypeError("an on_drain callback is not awaited: pass a plain function, such as event.set")
        except BaseException as error:  # noqa: BLE001 - user code
            reraise_fatal(error)
            _log.error("the on_drain callback %r failed", notify, exc_info=True)

    async def wait_empty(self) -> None:
        """Wait until all registered calls have ended."""
        while self._calls:
            await self._removed.wait()

    def __repr__(self) -> str:
        return f"<DrainNotifier {'draining' if self.started else 'serving'}, {len(self._calls)} calls>"
