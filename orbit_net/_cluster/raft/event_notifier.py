"""Telling those who want to know of leaders and terms."""

from __future__ import annotations

import logging
from collections import deque
from typing import TYPE_CHECKING, Any, Final

from orbit_net._base.aio.tasks import Signal
from orbit_net._base.aio.user_errors import let_through

if TYPE_CHECKING:
    from collections.abc import Callable, Coroutine, Iterable

    from orbit_net._cluster.raft.state_machine import RaftEventHandler
    from orbit_net.model import NodeId


_log = logging.getLogger("orbit_net.raft")

_LIMIT: Final = 256


class EventNotifier:
    """Notices what is new, and tells it from a task of its own."""

    def __init__(self, handlers: Iterable[RaftEventHandler]) -> None:
        self._handlers = tuple(handlers)
        self._term = 0
        self._leader: NodeId | None = None
        # A handler that hangs loses the oldest news, and costs neither memory nor the driver's time.
        self._queue: deque[Callable[[RaftEventHandler], Coroutine[Any, Any, None]]] = deque(maxlen=_LIMIT)
        self._more = Signal()

    def add(self, handler: RaftEventHandler) -> None:
        """Tell another one, from the next news on."""
        self._handlers = (*self._handlers, handler)

    def remove(self, handler: RaftEventHandler) -> None:
        """Tell it nothing more."""
        self._handlers = tuple(each for each in self._handlers if each is not handler)

    def update_state(self, term: int, leader: NodeId | None) -> None:
        """Compare with what was known, and queue what is new."""
        if term == self._term and leader == self._leader:
            return
        former, former_term = self._leader, self._term
        # A term may pass without any leader: then there is none to lose.
        if former is not None:
            self._queue.append(lambda handler: handler.on_leader_lost(former, former_term))
        if term != former_term:
            self._queue.append(lambda handler: handler.on_term_changed(term))
        if leader is not None:
            self._queue.append(lambda handler: handler.on_leader_elected(leader, term))
        self._term, self._leader = term, leader
        self._more.set()

    async def run(self) -> None:
        """Tell everything in order, until cancelled."""
        while True:
            while self._queue:
                call = self._queue.popleft()
                for handler in self._handlers:
                    try:
                        await call(handler)
                    except BaseException as error:  # noqa: BLE001 - a handler may raise anything
                        let_through(error)
                        _log.error("%r failed", handler, exc_info=True)
            await self._more.wait()
