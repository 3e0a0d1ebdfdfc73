"""Tracks which groups of observer events have subscribers, so that other events are never created."""

from __future__ import annotations

from time import perf_counter
from typing import TYPE_CHECKING, Any, Final, Protocol

if TYPE_CHECKING:
    from collections.abc import Callable, Sequence


class Audience(Protocol):
    """An immutable snapshot of a topic's subscribers, so that an operation's start and end reach the same ones."""

    only_counts: bool
    """Whether :meth:`count` may replace the events of an operation, because all subscribers are metrics."""

    def __getitem__(self, kind: type[Any], /) -> Sequence[object]:
        """Return the subscribers of an event class. If there are none, the event need not be created."""

    def tell(self, event: Any) -> None:
        """Emit an :class:`~orbit_net.observe.Event` to its subscribers."""

    def count(self, kind: type[Any], labels: tuple[str, ...], seconds: float) -> None:
        """Record what the metrics would take from an event of this class.

        Call it only if :attr:`only_counts` is true, or for a kind that is no event.
        """


class CallAudience(Protocol):
    """A subscriber to call records: ``begin(record)`` is called at the start of each call."""

    begin: Callable[[Any], object]


class Topics:
    """The current subscribers of each topic, or None, so that an unobserved event costs one attribute read::

        audience = observed.connections
        if audience is not None:
            from orbit_net._base.observe.connections import ConnectionOpened

            audience.tell(ConnectionOpened(...))

    Subscribers of ``calls`` get records instead of events.
    """

    __slots__ = ("actors", "calls", "connections", "directory", "raft", "transactions")

    def __init__(self) -> None:
        self.actors: Audience | None = None
        self.calls: Sequence[CallAudience] | None = None
        self.connections: Audience | None = None
        self.directory: Audience | None = None
        self.raft: Audience | None = None
        self.transactions: Audience | None = None

    def __repr__(self) -> str:
        names = [name for name in self.__slots__ if getattr(self, name) is not None]
        return f"<Topics observed: {', '.join(names) or 'none'}>"


class Stopwatch:
    """The clock for the call durations that observers receive.

    It is ``time.perf_counter``. An event loop's clock costs more, and on Windows before Python 3.13 asyncio's advances
    in steps of 16 ms. :func:`orbit_net.testing.virtual_time` replaces it.
    """

    __slots__ = ("now",)

    def __init__(self) -> None:
        self.now: Callable[[], float] = perf_counter


stopwatch: Final = Stopwatch()
observed: Final = Topics()
"""The subscribers in this process."""
