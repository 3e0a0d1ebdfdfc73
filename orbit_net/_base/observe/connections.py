"""The events of connections, and of what stands between them and calls."""

from __future__ import annotations

from typing import TYPE_CHECKING, Any, ClassVar

from orbit_net._base.observe.event import Occurrence, event
from orbit_net._base.public import set_module

if TYPE_CHECKING:
    from orbit_net._base.observe.calls import Side


@set_module("orbit_net.observe")
@event
class ConnectionOpened(Occurrence):
    """A connection is ready for calls: at a client the server has sent its SETTINGS, at a server TLS is agreed on.

    ``target`` is where a client connects to, the endpoint where there are several; "" at a server. ``peer`` is the
    :class:`~orbit_net.net.Peer`.
    """

    topics: ClassVar = ("connections",)
    side: Side
    target: str
    peer: Any


@set_module("orbit_net.observe")
@event
class ConnectionRefused(Occurrence):
    """No connection has come about: an attempt of a client has failed, or a server has turned a client away."""

    topics: ClassVar = ("connections",)
    side: Side
    target: str
    peer: Any
    reason: str


@set_module("orbit_net.observe")
@event
class ConnectionLost(Occurrence):
    """A connection that was opened has ended otherwise than was agreed."""

    topics: ClassVar = ("connections",)
    side: Side
    target: str
    peer: Any
    reason: str


@set_module("orbit_net.observe")
@event
class ConnectionDrained(Occurrence):
    """A connection that was opened has ended in order: it was idle or too old, or one side has closed it."""

    topics: ClassVar = ("connections",)
    side: Side
    target: str
    peer: Any


@set_module("orbit_net.observe")
@event
class SubchannelChanged(Occurrence):
    """The connection to one endpoint has another state, told as the values of :class:`~orbit_net.client.Connectivity`.

    ``address`` is that of the last connection, where the endpoint has several; "" where it has one.
    """

    topics: ClassVar = ("connections",)
    target: str
    address: str
    before: str
    after: str


@set_module("orbit_net.observe")
@event
class WeightsUpdated(Occurrence):
    """Weighted round robin has weighed the connected servers of a channel anew, by the load that they report.

    ``weights`` are calls a second for a whole server; 0 of those that have reported too short a time ago, or never
    (``early``), or too long ago (``stale``). With less than two others, all get as many calls (``fallback``).
    """

    topics: ClassVar = ("connections",)
    target: str
    weights: tuple[float, ...]
    early: int
    stale: int
    fallback: bool


@set_module("orbit_net.observe")
@event
class OutlierEjected(Occurrence):
    """Outlier detection leaves a server of a channel out for a while: it fails more than the others.

    ``rule`` is ``success_rate`` or ``failure_percentage`` (gRFC A50).
    """

    topics: ClassVar = ("connections",)
    target: str
    address: str
    rule: str


@set_module("orbit_net.observe")
@event
class OutlierSpared(Occurrence):
    """Outlier detection has found a server that fails more than the others, and goes on using it.

    ``reason``: ``enforcement``, where the settings leave out a part of them only, or ``limit``, where too many are out.
    """

    topics: ClassVar = ("connections",)
    target: str
    address: str
    rule: str
    reason: str


@set_module("orbit_net.observe")
@event
class OutlierReturned(Occurrence):
    """A server that was left out gets calls again, or is none of the channel's any more."""

    topics: ClassVar = ("connections",)
    target: str
    address: str


@set_module("orbit_net.observe")
@event
class BreakerMoved(Occurrence):
    """The circuit breaker of an endpoint of a pool is ``closed``, ``open`` or ``half-open`` now."""

    topics: ClassVar = ("connections",)
    target: str
    before: str
    after: str


@set_module("orbit_net.observe")
@event
class PoolConnectionOpened(Occurrence):
    """A pool has made a connection to an endpoint."""

    topics: ClassVar = ("connections",)
    target: str


@set_module("orbit_net.observe")
@event
class PoolConnectionReused(Occurrence):
    """A pool has put a call on a connection that was there."""

    topics: ClassVar = ("connections",)
    target: str


@set_module("orbit_net.observe")
@event
class PoolConnectionClosed(Occurrence):
    """A pool has closed a connection: it was idle or too old, or the pool was closed."""

    topics: ClassVar = ("connections",)
    target: str


@set_module("orbit_net.observe")
@event
class ServerLoad(Occurrence):
    """A server has measured how busy it is, to tell its clients: :class:`~orbit_net.load.LoadMetrics`.

    The utilizations are fractions, of which 1 is all; those that are not known are 0.
    """

    topics: ClassVar = ("connections",)
    application_utilization: float
    cpu_utilization: float
    memory_utilization: float
    calls_per_second: float
    errors_per_second: float
