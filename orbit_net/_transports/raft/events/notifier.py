"""Delivers leader and term changes to the application's event handlers, in order and from one task.

Applications start a job when their own node is elected, and end it when that leadership is lost. So the loss of the
node's own leadership is the one event that is never dropped:

- If the queue overflows behind a slow handler, other events are dropped instead.
- Closing the node cancels the running callback and discards the queue, but it still delivers this loss, to each handler
  that was notified of the election. These callbacks are shielded from cancellation, and together get ``_CLOSE_GRACE``.

Callbacks never overtake each other, since a job could then start after its end. A callback that holds up other events
is therefore only logged.

One cancel scope surrounds all callbacks, and not each of them. A handler may enter a task group when it is elected, and
exit it in a later callback.

A leader that steps down before its first commit gets neither ``on_leader_elected`` nor ``on_leader_lost``.
"""

from __future__ import annotations

import logging
from collections import deque
from collections.abc import Iterable
from contextlib import contextmanager
from math import inf
from typing import TYPE_CHECKING, Any, Final, NamedTuple

import anyio

from orbit_net._base.aio.tasks import Signal
from orbit_net._base.aio.user_errors import reraise_fatal
from orbit_net._base.contracts import Method, check_awaitable, implements
from orbit_net._base.log.rate_limit import OUTAGE, LogRateLimiter
from orbit_net._base.validation import invalid_argument
from orbit_net.errors import RaftError

if TYPE_CHECKING:
    from collections.abc import Callable, Iterator

    from orbit_net._transports.raft.state_machine import RaftEventHandler
    from orbit_net.model import NodeId

_log: Final = logging.getLogger("orbit_net.raft")

_LIMIT: Final = 256
"""Maximum queued events, so that a handler that hangs costs neither memory nor driver time."""
_SLOW: Final = 5.0
"""Seconds that events wait for one callback before a warning. Even a slow cluster has a new leader by then."""
_CLOSE_GRACE: Final = 5.0
"""Seconds that closing a leader waits for its handlers: enough to end a job, and well within a container's 10 s."""

_ELECTED: Final = "on_leader_elected"
_LOST: Final = "on_leader_lost"
_TERM: Final = "on_term_changed"
_HANDLER: Final = (
    Method(_ELECTED, ("leader", "term"), is_plain=False, is_required=False),
    Method(_LOST, ("leader", "term"), is_plain=False, is_required=False),
    Method(_TERM, ("term",), is_plain=False, is_required=False),
)


class _Event(NamedTuple):
    """A call of a handler's method. ``is_own`` is whether it is about this node's leadership."""

    method: str
    arguments: tuple[Any, ...]
    is_own: bool = False

    @property
    def is_own_loss(self) -> bool:
        return self.is_own and self.method == _LOST


class _Callback(NamedTuple):
    """A running call of a handler. ``is_last`` is whether no other handler waits for the same event."""

    handler: RaftEventHandler
    event: _Event
    is_last: bool


class EventNotifier:
    """Delivers the events of the node ``node_id`` to :class:`RaftEventHandler` objects.

    :meth:`run` and :meth:`watch` each need a task, and must be cancelled together.
    """

    def __init__(self, node_id: NodeId, handlers: Iterable[RaftEventHandler]) -> None:
        if not isinstance(handlers, Iterable):
            raise invalid_argument("handlers", handlers, "a list of RaftEventHandler objects")
        self._node_id = node_id
        self._term = 0
        self._leader: NodeId | None = None
        self._queue: deque[_Event] = deque()
        self._changed = Signal()
        self._callback: _Callback | None = None
        self._loss: _Event | None = None
        """The event that will end the leadership of which the handlers were last notified, if that is this node's."""
        self._awaiting_loss: list[RaftEventHandler] = []
        self._scope: anyio.CancelScope | None = None
        self._closes_at = inf
        self._handlers: tuple[RaftEventHandler, ...] = ()
        for handler in handlers:
            self.add(handler)

    def add(self, handler: RaftEventHandler) -> None:
        """Add a handler. It receives events from now on."""
        implements("handler", handler, "a RaftEventHandler", _HANDLER)
        self._handlers = (*self._handlers, handler)
        if self._loss is not None and not self._is_delivering_loss:
            self._awaiting_loss.append(handler)

    def remove(self, handler: RaftEventHandler) -> None:
        """Remove a handler."""
        self._handlers = tuple(each for each in self._handlers if each is not handler)
        self._awaiting_loss = [each for each in self._awaiting_loss if each is not handler]

    def update_state(self, term: int, leader: NodeId | None) -> None:
        """Queue the events for a change of term or leader."""
        if term == self._term and leader == self._leader:
            return
        # A term can pass without any leader.
        if self._leader is not None:
            self._put(_Event(_LOST, (self._leader, self._term), self._leader == self._node_id))
        if term != self._term:
            self._put(_Event(_TERM, (term,)))
        if leader is not None:
            self._put(_Event(_ELECTED, (leader, term), leader == self._node_id))
        self._term, self._leader = term, leader
        self._changed.set()

    def _put(self, event: _Event) -> None:
        if len(self._queue) >= _LIMIT:
            del self._queue[1 if self._queue[0] == self._loss else 0]
        self._queue.append(event)

    # --- delivery --------------------------------------------------------------------------------

    async def run(self, stop_node: Callable[[], None]) -> None:
        """Deliver the events until the node closes. Then call ``stop_node()``, and deliver its loss of leadership."""
        try:
            with self._shielded():
                while not self._is_closing:
                    if self._queue:
                        await self._deliver(self._queue.popleft())
                    else:
                        await self._changed.wait()
                stop_node()
                await self._deliver_loss()
        except GeneratorExit:  # the event loop is gone
            raise
        except BaseException:  # asyncio's shutdown, which ignores shields, or a handler's SystemExit
            await self._finish(stop_node)
            raise
        await self._finish(stop_node)

    async def _finish(self, stop_node: Callable[[], None]) -> None:
        """Deliver what an interrupted callback has left of the loss.

        After the grace period, each handler still runs until it first waits.
        """
        self._start_closing()
        stop_node()
        while self._awaiting_loss:
            with self._shielded():
                await self._deliver_loss()

    @contextmanager
    def _shielded(self) -> Iterator[None]:
        """Run a block that only :meth:`_start_closing` cancels."""
        try:
            with anyio.CancelScope(shield=True, deadline=self._closes_at) as self._scope:
                yield
        finally:
            interrupted, self._callback = self._callback, None
        if interrupted is not None and interrupted.event.is_own_loss:
            text = "%s is closing, and has cancelled on_leader_lost of the Raft event handler %r after %g s"
            _log.warning(text, self._node_id, interrupted.handler, _CLOSE_GRACE)

    async def _deliver(self, event: _Event) -> None:
        if event.is_own_loss:
            await self._deliver_loss()
            return
        if event.is_own:
            self._loss = event._replace(method=_LOST)
        handlers = self._handlers
        for number, handler in enumerate(handlers, 1):
            if self._is_closing:
                return
            if event.is_own and any(handler is each for each in self._handlers):
                self._awaiting_loss.append(handler)
            await self._call(handler, event, is_last=number == len(handlers))

    @property
    def _is_delivering_loss(self) -> bool:
        return self._callback is not None and self._callback.event.is_own_loss

    async def _deliver_loss(self) -> None:
        while self._loss is not None and self._awaiting_loss:
            handler = self._awaiting_loss.pop(0)
            await self._call(handler, self._loss, is_last=not self._awaiting_loss)
        self._loss = None

    async def _call(self, handler: RaftEventHandler, event: _Event, *, is_last: bool) -> None:
        self._callback = _Callback(handler, event, is_last)
        self._changed.set()
        try:
            pending = getattr(handler, event.method)(*event.arguments)
            check_awaitable("each method of a RaftEventHandler", pending)
            await pending
        except BaseException as error:  # noqa: BLE001 - a handler may raise anything
            reraise_fatal(error)
            # It may find that the node has stopped, or that the program has closed the stream of its events.
            is_over = isinstance(error, RaftError | anyio.ClosedResourceError | anyio.BrokenResourceError)
            level = logging.DEBUG if self._is_closing and is_over else logging.ERROR
            _log.log(level, "Raft event handler %r failed", handler, exc_info=True)
        self._callback = None
        self._changed.set()

    # --- slow callbacks --------------------------------------------------------------------------

    async def watch(self) -> None:
        """Log the callbacks that hold up other events, until cancelled. Then make :meth:`run` end."""
        limiter, cancelled = LogRateLimiter(OUTAGE), anyio.get_cancelled_exc_class()
        try:
            while True:
                while self._callback is None or (self._callback.is_last and not self._queue):
                    await self._changed.wait()
                callback = self._callback
                with anyio.move_on_after(_SLOW):
                    await self._wait_returned(callback)
                    continue
                _log.log(
                    limiter.level(anyio.current_time()),
                    "%s: %s of the Raft event handler %r has held up other events for %g s, so a loss of leadership "
                    "may go unnoticed; run long work in a task of its own",
                    self._node_id,
                    callback.event.method,
                    callback.handler,
                    _SLOW,
                )
                await self._wait_returned(callback)
        except cancelled:
            self._start_closing()
            raise

    async def _wait_returned(self, callback: _Callback) -> None:
        while self._callback is callback:
            await self._changed.wait()

    @property
    def _is_closing(self) -> bool:
        return self._closes_at < inf

    def _start_closing(self) -> None:
        self._closes_at = min(self._closes_at, anyio.current_time() + _CLOSE_GRACE)
        self._changed.set()
        if self._scope is None:
            return
        if self._callback is None or self._is_delivering_loss:
            self._scope.deadline = self._closes_at
        else:
            self._scope.cancel()
