"""The error texts and the log line for calls that time out before they get a stream."""

from __future__ import annotations

import logging
from typing import TYPE_CHECKING, Final

import anyio

from orbit_net._base.log.rate_limit import OUTAGE, LogRateLimiter

if TYPE_CHECKING:
    from collections.abc import Sequence

    from orbit_net._rpc.client.stream import ClientConnection
    from orbit_net.errors import OrbitError

_log: Final = logging.getLogger("orbit_net.client")


def is_http1_pool(connection: ClientConnection) -> bool:
    """Return whether ``connection`` stands for several HTTP/1.1 connections, whose number the client limits."""
    return getattr(connection, "is_pool", False)


def still_waiting(name: str, *, is_resolving: bool) -> str:
    """Return the text for a call that has timed out before the connection attempt had an outcome."""
    return f"the channel was still {'resolving' if is_resolving else 'connecting to'} {name}"


class StreamShortage:
    """Reports the timeouts of calls that wait for a stream to ``name``. ``setting`` limits the connections."""

    __slots__ = ("_limiter", "_name", "_setting")

    def __init__(self, name: str, setting: str) -> None:
        self._name = name
        self._setting = setting
        self._limiter = LogRateLimiter(OUTAGE)

    def report(self, connections: Sequence[ClientConnection], limit: int, error: OrbitError | None) -> str:
        """Log one timeout, at most once a minute as a warning, and return the text for the call's error.

        ``connections`` are full, ``limit`` is the value of the setting, and ``error`` is why no other could be opened.
        """
        streams = max(connection.capacity for connection in connections)
        if is_http1_pool(connections[0]):
            cause = f"the client's limit of {streams} concurrent requests is reached"
            remedy = "WebProtocol.max_connections"
        else:
            count = "1 connection" if len(connections) == 1 else f"{len(connections)} connections"
            cause = f"the server's limit of {streams} concurrent streams (MAX_CONCURRENT_STREAMS) is reached on {count}"
            remedy = f"that limit or {self._setting} (now {limit})"
        if error is not None:
            cause = f"{cause}, and opening another failed ({error})"
        text = f"{cause}; close unused streams, or raise {remedy}"
        level, extra = self._limiter.level(anyio.current_time()), {"peer": self._name}
        _log.log(level, "a call to %s timed out waiting for a free stream: %s", self._name, text, extra=extra)
        return f"the call was waiting for a free stream to {self._name}: {text}"
