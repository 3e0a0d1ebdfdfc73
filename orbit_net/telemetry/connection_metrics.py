"""Metrics of connections, those of gRFC A94 among them, of pools and of circuit breakers."""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

from orbit_net.observe import (
    BreakerMoved,
    ConnectionDrained,
    ConnectionLost,
    ConnectionOpened,
    ConnectionRefused,
    PoolConnectionClosed,
    PoolConnectionOpened,
    PoolConnectionReused,
    ServerLoad,
)
from orbit_net.telemetry.instruments import counter, gauge

if TYPE_CHECKING:
    from orbit_net.observe import Occurrence
    from orbit_net.telemetry.call_names import CallNames
    from orbit_net.telemetry.registry import Tallies

__all__ = ["INSTRUMENTS", "KINDS", "count_connection"]

_TARGET: Final = ("grpc.target",)

_MADE: Final = counter(
    "grpc.subchannel.connection_attempts_succeeded", "{attempt}", _TARGET, "Connections that clients have made"
)
_FAILED: Final = counter(
    "grpc.subchannel.connection_attempts_failed", "{attempt}", _TARGET, "Attempts of clients to connect that failed"
)
_ENDED: Final = counter(
    "grpc.subchannel.disconnections", "{disconnection}", _TARGET, "Connections of clients that have ended, however"
)
_OPEN: Final = gauge("grpc.subchannel.open_connections", "{connection}", _TARGET, "Connections that clients have")
_LOST: Final = counter(
    *("orbit.connections.lost", "{connection}", ("orbit.side",)),
    "Connections that have ended otherwise than one side wanted, at clients and at servers",
)
_ACCEPTED: Final = counter("orbit.server.connections.accepted", "{connection}", (), "Connections that servers took")
_TURNED_AWAY: Final = counter(
    "orbit.server.connections.refused", "{connection}", (), "Clients that servers have turned away"
)
_SERVED: Final = gauge("orbit.server.connections.open", "{connection}", (), "Connections that servers have")
_POOLED: Final = gauge("orbit.pool.connections", "{connection}", _TARGET, "Connections that pools have")
_OPENINGS: Final = counter("orbit.pool.openings", "{connection}", _TARGET, "Connections that pools have made")
_REUSES: Final = counter("orbit.pool.reuses", "{call}", _TARGET, "Calls for which a pool had a connection already")
_BREAKER: Final = gauge(
    "orbit.breaker.open", "{breaker}", _TARGET, "1 while the circuit breaker of an endpoint is not closed, else 0"
)
_LOAD: Final = gauge(
    *("orbit.server.utilization", "1", ("orbit.resource",)),
    "What a server uses of the application, the cpu and the memory that it has, as it tells its clients; 1 is all",
)

INSTRUMENTS: Final = (
    *(_MADE, _FAILED, _ENDED, _OPEN, _LOST, _ACCEPTED, _TURNED_AWAY, _SERVED),
    *(_POOLED, _OPENINGS, _REUSES, _BREAKER, _LOAD),
)
KINDS: Final = (
    *(ConnectionOpened, ConnectionRefused, ConnectionLost, ConnectionDrained),
    *(PoolConnectionOpened, PoolConnectionReused, PoolConnectionClosed, BreakerMoved, ServerLoad),
)


def count_connection(event: Occurrence, tallies: Tallies, names: CallNames) -> None:
    """Count an event of one of :data:`KINDS`."""
    match event:
        case ConnectionOpened(side="server"):
            tallies.add(_ACCEPTED)
            tallies.add(_SERVED)
        case ConnectionOpened():
            tallies.add(_MADE, names.target(event.target))
            tallies.add(_OPEN, names.target(event.target))
        case ConnectionRefused():
            if event.side == "server":
                tallies.add(_TURNED_AWAY)
            else:
                tallies.add(_FAILED, names.target(event.target))
        case ConnectionLost() | ConnectionDrained():
            _end(event, tallies, names)
        case PoolConnectionOpened():
            tallies.add(_OPENINGS, names.target(event.target))
            tallies.add(_POOLED, names.target(event.target))
        case PoolConnectionReused():
            tallies.add(_REUSES, names.target(event.target))
        case PoolConnectionClosed():
            tallies.add(_POOLED, names.target(event.target), number=-1)
        case BreakerMoved():
            tallies.set(_BREAKER, names.target(event.target), number=event.after != "closed")
        case ServerLoad():
            tallies.set(_LOAD, "application", number=event.application_utilization)
            tallies.set(_LOAD, "cpu", number=event.cpu_utilization)
            tallies.set(_LOAD, "memory", number=event.memory_utilization)


def _end(event: ConnectionLost | ConnectionDrained, tallies: Tallies, names: CallNames) -> None:
    if isinstance(event, ConnectionLost):
        tallies.add(_LOST, event.side)
    if event.side == "server":
        tallies.add(_SERVED, number=-1)
    else:
        tallies.add(_ENDED, names.target(event.target))
        tallies.add(_OPEN, names.target(event.target), number=-1)
