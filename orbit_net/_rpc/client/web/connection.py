"""The base class of the HTTP transports that carry a client's gRPC-Web and Connect calls.

It has the interface of a native gRPC connection, so a subchannel can use either kind.
"""

from __future__ import annotations

import logging
from abc import ABC, abstractmethod
from time import time
from typing import TYPE_CHECKING, Final

import anyio
from anyio import TypedAttributeProvider

from orbit_net._base.aio.backend import is_loop_shutdown, wakeups
from orbit_net._base.aio.tasks import Signal, TaskOwner
from orbit_net._base.aio.user_errors import reraise_fatal
from orbit_net._base.validation import shown
from orbit_net._rpc.client.web.stream import WebTemplate
from orbit_net._rpc.http2 import Counters
from orbit_net._rpc.transport.connection import RecurringTasks
from orbit_net._rpc.transport.stream import Failure
from orbit_net._rpc.web_format import metadata_fields
from orbit_net.errors import InternalError
from orbit_net.status import Status

if TYPE_CHECKING:
    from collections.abc import Callable, Sequence

    from orbit_net._rpc.client.web.stream import ClientExchange, WebClientStream
    from orbit_net._rpc.http2 import HeaderTemplate
    from orbit_net._rpc.http2.header_block import Field
    from orbit_net._rpc.transport.sockets.socket import Peer
    from orbit_net.errors import OrbitError

_log: Final = logging.getLogger("orbit_net.net")

_END_GRACE: Final = 0.1
"""Seconds, up to twice as many, that a body gets to end after its status. Only then is its connection reusable."""


class WebConnection(ABC):
    """A :class:`ClientConnection` whose streams are HTTP exchanges.

    A stream counts against ``capacity`` from its opening, although a unary request starts only with its message.
    """

    error: OrbitError | None = None
    on_change: Callable[[], None] | None = None
    attributes = TypedAttributeProvider()
    pinged_too_often = going_away = False
    lives = True
    is_pool = True
    """Whether ``capacity`` is our own limit on HTTP/1.1 connections or requests, which a subchannel must not exceed."""
    tasks: RecurringTasks
    _running = _closed = _is_watching_ends = False

    def __init__(self, peer: Peer, capacity: int) -> None:
        self.peer = peer
        self.capacity = capacity
        self.counters = Counters()
        self.new_wakeup = wakeups()
        self._streams: dict[WebClientStream, None] = {}
        self._ending: dict[WebClientStream, None] = {}
        self._changed = Signal()

    @abstractmethod
    def request(
        self, stream: WebClientStream, template: HeaderTemplate, extra: Sequence[Field], body: bytes | None
    ) -> ClientExchange | None:
        """Start a request, or fail the stream and return None. A ``body`` of None is streamed."""

    def _obstacle(self, template: WebTemplate) -> str | None:
        """Return why this transport cannot carry the kind of call, if it cannot."""
        return None

    @abstractmethod
    async def _serve(self) -> None:
        """Run until the connection ends."""

    # --- lifecycle ---

    async def run(self) -> None:
        try:
            async with TaskOwner("a connection") as tasks:
                self.tasks, self._running = RecurringTasks(tasks), True
                self._notify()
                await self._serve()
        except BaseException as error:  # noqa: BLE001 - a bug here or in a custom byte stream ends only this connection
            reraise_fatal(error)
            if not is_loop_shutdown(error):
                _log.exception("internal error in %r", self)
                self.error = InternalError(f"the connection failed: {shown(error)}")
        finally:
            self._closed = True
            self.close(str(self.error or "the connection was closed"))

    def close(self, message: str = "the connection was closed") -> None:
        self.lives = False
        for stream in list(self._streams):
            stream.fail(Failure(Status.UNAVAILABLE, message) if stream.started else unsent(message))
        self._changed.set()
        self._notify()

    async def wait_closed(self) -> None:
        while not self._closed:
            await self._changed.wait()

    def _notify(self) -> None:
        if self.on_change is not None:
            self.on_change()

    @property
    def usable(self) -> bool:
        return self.lives and self.error is None

    @property
    def ready(self) -> bool:
        return self._running and self.usable

    # --- streams ---

    @property
    def can_open(self) -> bool:
        return self.usable and len(self._streams) < self.capacity

    @property
    def open_streams(self) -> int:
        return len(self._streams)

    def wake_writer(self) -> None:  # noqa: B027 - an exchange holds nothing back
        pass

    def open_stream(
        self,
        template: HeaderTemplate,
        extra: Sequence[Field] = (),
        early: Sequence[Field] = (),
        max_message: int | None = None,
        *,
        more: bool = False,
    ) -> WebClientStream:
        assert isinstance(template, WebTemplate)
        limit = template.settings.max_receive_message if max_message is None else max_message
        stream = template.adapter(self, template, [*early, *metadata_fields(extra)], limit)
        self._streams[stream] = None
        self.counters.opened += 1
        self.counters.opened_at = time()
        if (obstacle := self._obstacle(template)) is not None:
            stream.fail(Failure(Status.UNIMPLEMENTED, obstacle))
        elif template.client_streaming:
            stream.start(None)
        return stream

    def expect_end(self, stream: WebClientStream) -> None:
        """End ``stream``, whose outcome has arrived, if its body does not end shortly."""
        self._ending[stream] = None
        if not self._is_watching_ends:
            self._is_watching_ends = True
            self.tasks.begin(self._watch_ends)

    async def _watch_ends(self) -> None:
        # One task for all streams, so that no call has to start a timer.
        overdue: list[WebClientStream] = []
        while True:
            await anyio.sleep(_END_GRACE)
            while overdue:
                self._ending.pop(overdue[-1], None)
                overdue.pop().end_early()
            if not (overdue := list(self._ending)):
                break
        self._is_watching_ends = False

    def release(self, stream: WebClientStream) -> None:
        """Remove a stream whose call has ended."""
        del self._streams[stream]
        self._ending.pop(stream, None)
        self.counters.failed += not stream.ended
        self._notify()

    def __repr__(self) -> str:
        return f"<{type(self).__name__} {self.peer} {'open' if self.lives else 'closed'}, {len(self._streams)} streams>"


def unsent(reason: str) -> Failure:
    """Return the failure of a request that never left the client, which is retried transparently."""
    return Failure(Status.UNAVAILABLE, reason, unprocessed=True, unsent=True)
