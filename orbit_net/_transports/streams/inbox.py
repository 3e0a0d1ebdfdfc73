"""The requests that have arrived on a stream and wait in its HTTP/2 buffer, while the server does not read them."""

from __future__ import annotations

from collections import deque
from typing import TYPE_CHECKING, Any, Final

from orbit_net._rpc.transport.stream import ConnectionStream

if TYPE_CHECKING:
    from collections.abc import Callable

    from orbit_net._rpc.transport.timers import Timer
    from orbit_net.server import ServerStream

LONG_PAUSE: Final = 30.0
"""Seconds after which a pause is reported: the default timeout of links and of Orbit-RS's clients."""


class Inbox:
    """Observes the unread messages of ``call`` between :meth:`pause` and :meth:`resume`.

    ``on_end`` is called if the peer half-closes during a pause. ``on_long_pause`` is called each :data:`LONG_PAUSE`
    seconds of one pause, if messages are waiting.
    """

    __slots__ = ("_arrivals", "_on_end", "_on_long_pause", "_paused_at", "_state", "_timer")

    def __init__(
        self, call: ServerStream[Any, Any], on_end: Callable[[], None], on_long_pause: Callable[[], None]
    ) -> None:
        self._state = call._call_state
        self._on_end = on_end
        self._on_long_pause = on_long_pause
        self._arrivals: deque[tuple[int, float]] = deque()
        """How many messages of the stream had arrived by which time. Each entry covers an unread message."""
        self._paused_at: float | None = None
        self._timer: Timer | None = None

    @property
    def has_data(self) -> bool:
        """Whether a message, or a part of one, is unread."""
        stream = self._state.stream
        return bool(stream.inbox or self._state.unfinished is not None or stream.buffered)

    @property
    def is_exhausted(self) -> bool:
        """Whether only the peer's half-close is left to read."""
        return self._state.stream.ended and not self._state.stream.inbox

    def pause(self) -> None:
        """Start to record arrivals. The call must not receive until :meth:`resume`."""
        stream, timers = self._state.stream, self._state.context.timers
        self._paused_at = timers.now()
        if self._timer is None:
            self._timer = timers.add(self._paused_at + LONG_PAUSE, self)
        if isinstance(stream, ConnectionStream):  # that of a web client reports no arrivals
            stream.watch(self)
        self.set()

    def resume(self) -> None:
        """End a pause."""
        self._paused_at = None
        if isinstance(stream := self._state.stream, ConnectionStream):
            stream.watch(None)

    def set(self) -> None:
        """Record the messages that have arrived. Called by the connection's reader."""
        state, arrivals = self._state, self._arrivals
        while arrivals and arrivals[0][0] <= state.received:
            arrivals.popleft()
        arrived = state.received + len(state.stream.inbox)
        if arrived > (arrivals[-1][0] if arrivals else state.received):
            arrivals.append((arrived, state.context.timers.now()))
        if state.stream.ended and not state.stream.inbox:
            self._on_end()

    def arrival_of_last(self, now: float) -> float:
        """Return the time by which the message that was read last had arrived."""
        arrivals = self._arrivals
        while arrivals and arrivals[0][0] < self._state.received:
            arrivals.popleft()
        return arrivals[0][1] if arrivals else now

    def expire(self) -> None:
        """Report a long pause. Called by the timer, which outlives short pauses because setting it has a cost."""
        self._timer = None
        if self._paused_at is None:
            return
        timers = self._state.context.timers
        if timers.now() >= self._paused_at + LONG_PAUSE:
            self._paused_at = timers.now()
            if self.has_data:
                self._on_long_pause()
        self._timer = timers.add(self._paused_at + LONG_PAUSE, self)

    def close(self) -> None:
        """Stop the timer, because the stream has ended."""
        if self._timer is not None:
            self._state.context.timers.cancel(self._timer)

    def __repr__(self) -> str:
        return f"<Inbox of {len(self._state.stream.inbox)} messages>"
