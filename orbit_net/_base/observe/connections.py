"""Observer events of connections, load balancing and connection pools."""

from __future__ import annotations

from typing import TYPE_CHECKING, Any, ClassVar

from orbit_net._base.observe.event import Event, event
from orbit_net._base.public import set_module

if TYPE_CHECKING:
    from orbit_net._base.observe.calls import Side


@set_module("orbit_net.observe")
@event
class ConnectionOpened(Event):
    """A connection is ready: a client has received the server's SETTINGS, or a server has completed TLS.

    ``target`` is the endpoint that a client connected to, and "" on a server. ``peer`` is a
    :class:`~orbit_net.net.Peer`.
    """

    topics: ClassVar = ("connections",)
    side: Side
    target: str
    peer: Any


@set_module("orbit_net.observe")
@event
class ConnectionRefused(Event):
    """A client's connection attempt failed, or a server rejected a connection."""

    topics: ClassVar = ("connections",)
    side: Side
    target: str
    peer: Any
    reason: str


@set_module("orbit_net.observe")
@event
class ConnectionLost(Event):
    """An open connection ended with an error."""

    topics: ClassVar = ("connections",)
    side: Side
    target: str
    peer: Any
    reason: str


@set_module("orbit_net.observe")
@event
class ConnectionDrained(Event):
    """An open connection closed gracefully: it was idle or reached its maximum age, or one side closed it."""

    topics: ClassVar = ("connections",)
    side: Side
    target: str
    peer: Any


@set_module("orbit_net.observe")
@event
class SubchannelChanged(Event):
    """A subchannel changed state. ``before`` and ``after`` are values of :class:`~orbit_net.client.Connectivity`.

    ``address`` is that of the last connection if the endpoint has several addresses, else "".
    """

    topics: ClassVar = ("connections",)
    target: str
    address: str
    before: str
    after: str


@set_module("orbit_net.observe")
@event
class WeightsUpdated(Event):
    """Weighted round robin recomputed the weights of a channel's endpoints from their load reports.

    ``weights`` are calls per second at full utilization. They are 0 for the ``early`` endpoints, which are in their
    blackout period or have not reported, and for the ``stale`` ones, whose report has expired. With fewer than two
    usable weights, all endpoints get equal shares (``fallback``).
    """

    topics: ClassVar = ("connections",)
    target: str
    weights: tuple[float, ...]
    early: int
    stale: int
    fallback: bool


@set_module("orbit_net.observe")
@event
class OutlierEjected(Event):
    """Outlier detection temporarily ejected an endpoint that fails more often than the others.

    ``rule`` is ``success_rate`` or ``failure_percentage`` (gRFC A50).
    """

    topics: ClassVar = ("connections",)
    target: str
    address: str
    rule: str


@set_module("orbit_net.observe")
@event
class OutlierEjectionSkipped(Event):
    """Outlier detection found an outlier but did not eject it.

    ``reason`` is ``enforcement`` (the enforcement percentage) or ``limit`` (the maximum ejection percentage).
    """

    topics: ClassVar = ("connections",)
    target: str
    address: str
    rule: str
    reason: str


@set_module("orbit_net.observe")
@event
class OutlierUnejected(Event):
    """An ejected endpoint gets calls again, or was removed from the channel."""

    topics: ClassVar = ("connections",)
    target: str
    address: str


@set_module("orbit_net.observe")
@event
class BreakerStateChanged(Event):
    """A connection pool's circuit breaker changed state."""

    topics: ClassVar = ("connections",)
    target: str
    before: str
    after: str


@set_module("orbit_net.observe")
@event
class PoolConnectionOpened(Event):
    """A connection pool opened a connection to an endpoint."""

    topics: ClassVar = ("connections",)
    target: str


@set_module("orbit_net.observe")
@event
class PoolConnectionReused(Event):
    """A connection pool assigned a call to an existing connection."""

    topics: ClassVar = ("connections",)
    target: str


@set_module("orbit_net.observe")
@event
class PoolConnectionClosed(Event):
    """A connection pool has closed a connection: it was idle or too old, or the pool was closed."""

    topics: ClassVar = ("connections",)
    target: str


@set_module("orbit_net.observe")
@event
class ServerLoad(Event):
    """A server's :class:`~orbit_net.orca.LoadMetrics` measured its load.

    Utilizations are fractions, where 1 is full use. Unknown ones are 0.
    """

    topics: ClassVar = ("connections",)
    application_utilization: float
    cpu_utilization: float
    memory_utilization: float
    calls_per_second: float
    errors_per_second: float


@set_module("orbit_net.observe")
@event
class CallQueued(Event):
    """A call or an actor's turn has waited 50 ms or more for a busy event loop, or was shed because of overload.

    ``seconds`` is its wait. If it was ``shed``, that is the queue delay at the time.
    """

    topics: ClassVar = ("connections",)
    method: str
    seconds: float
    shed: bool
