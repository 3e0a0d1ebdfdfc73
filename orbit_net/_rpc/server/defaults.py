"""Chooses the defaults of server settings that depend on which gRPC services are registered.

Orbit nodes and clients ping every 30 s, even without calls, and send messages of up to 16 MiB. gRPC's usual defaults
would reject both, so a server with an Orbit service permits them automatically.
"""

from __future__ import annotations

from dataclasses import dataclass
from typing import TYPE_CHECKING, Final, Protocol

from orbit_net._rpc.http2.keepalive import LEAST_TIME, LEAST_TIME_OF_PINGS

if TYPE_CHECKING:
    from collections.abc import Iterable


@dataclass(frozen=True, slots=True)
class Defaults:
    """The maximum request size in bytes, and the keepalive enforcement policy."""

    max_message: int
    ping_interval: float
    without_calls: bool


GENERAL: Final = Defaults(4_194_304, LEAST_TIME_OF_PINGS, without_calls=False)
"""gRPC's usual defaults."""

_ORBIT: Final = frozenset({"orbit.shared", "orbit.transactions", "orbit.consensus"})
"""The protobuf packages of Orbit. A server of any of them has nodes as clients."""
_NODES: Final = Defaults(16_777_216, 20.0, without_calls=True)
"""The ping interval is two thirds of a node's, so that a ping after a delayed one does not count as too early."""


class Transport(Protocol):
    """The client transport settings that a server must match. ``TransportConfig`` implements it."""

    @property
    def max_message_size(self) -> int:
        """The maximum message size in bytes, in both directions."""

    @property
    def keep_alive_interval(self) -> float | None:
        """Idle seconds after which a client sends a keepalive ping, or None for never."""


def defaults_for(paths: Iterable[str]) -> Defaults:
    """Return the defaults for a server of these method paths: Orbit's if any method belongs to Orbit."""
    packages = {path.removeprefix("/").partition("/")[0].rpartition(".")[0] for path in paths}
    return _NODES if packages & _ORBIT else GENERAL


def permitted_interval(interval: float | None) -> float:
    """Return the minimum ping interval to enforce on clients that ping every ``interval`` seconds."""
    return _NODES.ping_interval if interval is None else min(_NODES.ping_interval, max(interval, LEAST_TIME) * 2 / 3)
