"""The queue of one stream's responses that wait for the peer to read, and the rules that bound their memory.

A result exists before its size is known, and its method has already run. So the limits work in this order:

1. A stream with a large backlog reads no further requests (:attr:`Backlog.is_full`, about 21 MiB by default). The
   invocations that are already running can still add to the backlog, as when all wait for the same query.
2. A stream whose peer has stopped reading loses its large results, the newest first, while all backlogs together
   exceed ``Budget.max_stalled``. It has stopped if no byte was sent for ``PeerTimeoutSettings.stall``, or for
   :data:`_SHORT_STALL` once half of the limit below is in use.
3. A result that would exceed ``Budget.max_responses``, or the server's memory budget if that is lower, is dropped
   unless it is next to be sent.

The peer gets an error in place of each dropped result.
"""

from __future__ import annotations

import logging
from collections import deque
from typing import TYPE_CHECKING, Any, Final

from orbit_net._transports.streams.memory_quota import MIN_SHARE
from orbit_net._transports.streams.reply_to import LOST
from orbit_net.model import InvocationFailure, InvocationValue

if TYPE_CHECKING:
    from orbit_net._base.log.rate_limit import LogRateLimiter
    from orbit_net._rpc.transport.timers import Timer
    from orbit_net._transports.streams.memory_quota import Budget
    from orbit_net._transports.streams.wire_message import WireMessage
    from orbit_net.server import ServerStream

_log: Final = logging.getLogger("orbit_net.messaging")

_OVERHEAD: Final = 512
"""Bytes of a queued response in addition to its text."""
_SMALL: Final = 4_096
"""Bytes up to which a response is never dropped: the error in its place would save little."""
_SHORT_STALL: Final = 5.0
"""Seconds without progress that count as a stall when memory is short. It frees room for the peers that do read."""
_POLL: Final = 1.0
"""Seconds between checks of a large backlog's progress, which raises no event until a whole message is sent."""


class Backlog:
    """The unsent responses of ``call``, which are charged to ``budget``. ``warnings`` limits the log of dropped ones.

    Attributes:
        responses: Each response with its charge in bytes. The first is being sent.
        is_full: Whether the stream must not read further requests. It is updated by :meth:`add` and :meth:`pop`.
    """

    __slots__ = (
        "_budget",
        "_call",
        "_limit",
        "_moved_at",
        "_position",
        "_rejections",
        "_sent",
        "_size",
        "_timer",
        "_warnings",
        "is_full",
        "responses",
    )

    def __init__(self, call: ServerStream[Any, Any], budget: Budget, warnings: LogRateLimiter) -> None:
        self.responses: deque[tuple[WireMessage, int]] = deque()
        self.is_full = False
        self._call = call
        self._budget = budget
        self._limit: int = min(budget.max_responses, call._call_state.context.memory.limit)
        self._warnings = warnings
        self._size = 0
        self._rejections = 0
        self._sent = 0
        self._timer: Timer | None = None
        self._position = (0, 0)
        self._moved_at = 0.0

    def add(self, response: WireMessage, *, is_admitted: bool) -> None:
        """Queue a response. That of a request which was not admitted is free, but fills the backlog by itself."""
        content, budget = response.content, self._budget
        if not is_admitted:
            self._rejections += 1
            self.is_full = True
            self.responses.append((response, 0))
            return
        size = _OVERHEAD
        if isinstance(content, InvocationValue):
            size += len(content.value)
            if size > _SMALL and self.responses and budget.responses + size > self._limit:
                size = _drop(response, size, "too many responses are waiting to be read")
                self._warn(1, f"unread responses have reached the limit of {self._limit} bytes")
        elif isinstance(content, InvocationFailure):
            size += len(content.description)
        self.responses.append((response, size))
        self._size += size
        budget.responses += size
        if self._size > MIN_SHARE:
            self.is_full = self.is_full or self._size > budget.max_backlog
            if self._timer is None:
                self._watch()

    def pop(self) -> None:
        """Release the first response, which was sent."""
        size = self.responses.popleft()[1]
        self._sent += 1
        self._size -= size
        self._budget.responses -= size
        if self.is_full:
            self._rejections -= not size
            self.is_full = self._rejections > 0 or self._size > self._budget.max_backlog

    def close(self) -> None:
        """Release all responses, because the stream has ended."""
        self.responses.clear()
        self._budget.responses -= self._size
        self._size = 0
        if self._timer is not None:
            self._call._call_state.context.timers.cancel(self._timer)

    def _watch(self) -> None:
        """Record whether the peer has read anything since the last check, and schedule the next one."""
        state = self._call._call_state
        now = state.context.timers.now()
        position = self._sent, -state.stream.queued_bytes
        if self._timer is None or position > self._position:
            self._moved_at = now
        self._position = position
        self._timer = state.context.timers.add(now + _POLL, self)

    def expire(self) -> None:
        """Drop results if the peer has stalled and they take too much memory. Called by the timer."""
        if self._size <= MIN_SHARE:
            self._timer = None
            return
        self._watch()
        context, budget = self._call._call_state.context, self._budget
        stalled = context.timers.now() - self._moved_at
        is_short = budget.responses > self._limit // 2
        if stalled >= context.settings.patience.stall:
            dropped = self._shrink(budget.max_stalled)
        elif is_short and stalled >= _SHORT_STALL:
            dropped = self._shrink(self._limit // 2)
        else:
            return
        if dropped:
            self._warn(dropped, f"it has read nothing for {stalled:.0f} s")

    def _shrink(self, limit: int) -> int:
        """Drop results until all backlogs together are within ``limit`` bytes, and return their number."""
        dropped = 0
        for index in range(len(self.responses) - 1, 0, -1):
            if self._budget.responses <= limit or self._size <= MIN_SHARE:
                break
            response, size = self.responses[index]
            if size > _SMALL and isinstance(response.content, InvocationValue):
                remaining = _drop(response, size, "the peer is not reading its responses")
                self.responses[index] = response, remaining
                self._size -= size - remaining
                self._budget.responses -= size - remaining
                dropped += 1
        return dropped

    def _warn(self, count: int, reason: str) -> None:
        level = self._warnings.level(self._call._call_state.context.timers.now())
        _log.log(level, "dropped %d invocation results for %s: %s", count, self._call.peer, reason)

    def __repr__(self) -> str:
        return f"<Backlog of {len(self.responses)} responses, {self._size} bytes>"


def _drop(response: WireMessage, size: int, reason: str) -> int:
    """Replace a result that is charged ``size`` bytes with an error, and return the new charge."""
    response.content = InvocationFailure(f"the result of {size - _OVERHEAD} bytes was dropped: {reason}", LOST)
    return _OVERHEAD
