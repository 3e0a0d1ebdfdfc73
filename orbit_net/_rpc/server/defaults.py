"""What a server is set to where its settings leave it open: by the services that it has.

gRPC's own defaults are for servers that strangers call. The nodes of an Orbit cluster keep their connections alive by a
PING every 30 s, calls or not, and send messages of 16 MiB; so does Orbit's own client. A server with a service of Orbit
permits that without being told, because neither its clients nor whoever starts it would know why connections end.
"""

from __future__ import annotations

from dataclasses import dataclass
from typing import TYPE_CHECKING, Final, Protocol

from orbit_net._rpc.http2.keepalive import LEAST_TIME, LEAST_TIME_OF_PINGS

if TYPE_CHECKING:
    from collections.abc import Iterable


@dataclass(frozen=True, slots=True)
class Defaults:
    """Bytes of one request, seconds between two pings of a client, and whether it may ping without calls."""

    max_message: int
    ping_interval: float
    without_calls: bool


GENERAL: Final = Defaults(4_194_304, LEAST_TIME_OF_PINGS, without_calls=False)
"""As in all of gRPC."""

_ORBIT: Final = frozenset({"orbit.shared", "orbit.transactions", "orbit.consensus"})
"""The packages of the wire contract: whoever serves one of them has nodes for clients, whatever code it is made of."""
_NODES: Final = Defaults(16_777_216, 20.0, without_calls=True)
"""Two thirds of the seconds between the pings of a node, so that none comes too early because the last was late."""


class Transport(Protocol):
    """What a server has to know of its clients' transport; a ``TransportConfig`` says it."""

    @property
    def max_message_size(self) -> int:
        """Bytes of one message, both ways."""

    @property
    def keep_alive_interval(self) -> float | None:
        """Seconds of silence after which a client pings; None for never."""


def defaults_for(paths: Iterable[str]) -> Defaults:
    """Return those of a server of the methods ``/package.Service/Method``: one of Orbit's among them is enough."""
    packages = {path.removeprefix("/").partition("/")[0].rpartition(".")[0] for path in paths}
    return _NODES if packages & _ORBIT else GENERAL


def permitted_interval(interval: float | None) -> float:
    """Return the seconds between two pings that a server permits to clients that ping every ``interval`` seconds."""
    return _NODES.ping_interval if interval is None else min(_NODES.ping_interval, max(interval, LEAST_TIME) * 2 / 3)
