"""What there is to observe, and whether anybody does: all that the core loads of this package."""

from __future__ import annotations

from time import monotonic
from typing import TYPE_CHECKING, Any, Final, Protocol

if TYPE_CHECKING:
    from collections.abc import Callable, Sequence


class Audience(Protocol):
    """Who observes a topic at a moment: never changed, so that what has begun is told to the same to its end."""

    def __getitem__(self, kind: type[Any], /) -> Sequence[object]:
        """Return who wants to know of events of a class; where that is nobody, none need be made."""

    def tell(self, event: Any) -> None:
        """Tell those who want to know of ``event``, an :class:`~orbit_net.observe.Occurrence`."""


class CallAudience(Protocol):
    """Who observes calls: each is asked by ``begin(call)``, with its record
    (:mod:`orbit_net._base.observe.call_record`)."""

    begin: Callable[[Any], object]


class Topics:
    """Who observes each topic at the moment; None where nobody does.

    Whoever has something to tell asks for one attribute, and goes on::

        audience = observed.connections
        if audience is not None:
            from orbit_net._base.observe.connections import ConnectionOpened
            audience.tell(ConnectionOpened(...))

    Of ``calls`` they are told by records instead.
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
    """The clock by which observers are told how long calls take.

    It is that of the process, and not of an event loop: each call is timed twice, and that in C. While time is virtual
    (:func:`orbit_net.testing.virtual_time`) it is too.
    """

    __slots__ = ("now",)

    def __init__(self) -> None:
        self.now: Callable[[], float] = monotonic


stopwatch: Final = Stopwatch()
observed: Final = Topics()
"""Those of the process."""
