"""A channelz trace: a ring buffer of the latest events of one channel or subchannel."""

from __future__ import annotations

from collections import deque
from dataclasses import dataclass
from enum import IntEnum
from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from collections.abc import Callable, Iterable


class Severity(IntEnum):
    """The severity of a trace event, with channelz's numbers."""

    INFO = 1
    WARNING = 2
    ERROR = 3


@dataclass(frozen=True, slots=True)
class TraceEvent:
    """Something that happened at ``time``, in seconds since the epoch; ``child``: id and name of the subchannel."""

    time: float
    text: str
    severity: Severity = Severity.INFO
    child: tuple[int, str] | None = None


class Trace:
    """A ring buffer of ``size`` events. ``count`` includes the evicted ones."""

    def __init__(self, size: int, clock: Callable[[], float]) -> None:
        self.created = clock()
        self.count = 0
        self._clock = clock
        self._events: deque[TraceEvent] = deque(maxlen=size)

    def add(self, text: str, severity: Severity = Severity.INFO, *, child: tuple[int, str] | None = None) -> None:
        """Append an event with the current time."""
        # gRFC A3: num_events_logged includes evicted events, so that a reader sees how many are missing.
        self.count += 1
        self._events.append(TraceEvent(self._clock(), text, severity, child))

    @property
    def events(self) -> Iterable[TraceEvent]:
        """The retained events, the oldest first."""
        return tuple(self._events)

    def __repr__(self) -> str:
        return f"<Trace {len(self._events)} of {self.count} events>"
