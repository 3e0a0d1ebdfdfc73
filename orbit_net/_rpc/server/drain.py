"""How the calls of a server hear that it drains."""

from __future__ import annotations

import logging
from typing import TYPE_CHECKING, Final

from orbit_net._base.aio.tasks import Signal
from orbit_net._base.aio.user_errors import reraise_fatal

if TYPE_CHECKING:
    from collections.abc import Callable


_log: Final = logging.getLogger("orbit_net.server")


class DrainNotifier:
    """The drain of one server: ``begun``, and who wants to know, each for as long as its call lasts."""

    __slots__ = ("_calls", "_fewer", "begun")

    def __init__(self) -> None:
        self.begun = False
        self._calls: dict[object, Callable[[], None]] = {}
        self._fewer = Signal()

    def add(self, call: object, notify: Callable[[], None]) -> None:
        """Have ``notify()`` called for a call; at once if the drain has begun."""
        self._calls[call] = notify
        if self.begun:
            self._tell(notify)

    def remove(self, call: object) -> None:
        """Forget a call that has ended."""
        self._calls.pop(call, None)
        self._fewer.set()

    def begin(self) -> None:
        """Tell all of them, once. What one raises is logged and keeps no other from hearing."""
        if not self.begun:
            self.begun = True
            for notify in list(self._calls.values()):
                self._tell(notify)

    def _tell(self, notify: Callable[[], None]) -> None:
        try:
            notify()
        except BaseException as error:  # noqa: BLE001 - a handler's may raise anything
            reraise_fatal(error)
            _log.error("%r failed on hearing that the server drains", notify, exc_info=True)

    async def wait_left(self) -> None:
        """Wait until none of those calls is open."""
        while self._calls:
            await self._fewer.wait()

    def __repr__(self) -> str:
        return f"<Departure {'begun' if self.begun else 'to come'}, {len(self._calls)} calls to tell>"
