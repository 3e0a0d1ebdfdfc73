"""Remembers each host name's last addresses, so that a client can still connect while lookups fail or hang.

A name whose lookups keep failing is looked up again only after a backoff.
"""

from __future__ import annotations

import logging
from copy import copy
from dataclasses import dataclass
from math import inf
from typing import TYPE_CHECKING, Any, Final, TypeVar, cast

import anyio

from orbit_net._rpc.transport.sockets.connect_errors import connect_error_for
from orbit_net.errors import ConnectError

if TYPE_CHECKING:
    from collections.abc import Awaitable, Callable, Hashable

Found = TypeVar("Found")

_log: Final = logging.getLogger("orbit_net.client")

_MAX_HOSTS: Final = 1_024
_MIN_WAIT: Final = 2.0
"""Seconds for a lookup before the last result is used, unless the previous lookup was slow too."""
_MAX_BACKOFF: Final = 5.0
"""The most seconds between failing lookups. It is short because a restarted node may get its name back at any time."""


@dataclass(slots=True)
class _Host:
    found: Any = None
    error: str = ""
    system_error: OSError | None = None
    duration: float = 0.0
    failing_since: float = inf
    retry_at: float = -inf


class KnownHosts:
    """Uses a name's last result while its lookups fail or hang, and backs off from them. Evicts by LRU.

    An owner that replaces its channels, such as a pool or a node, gives them all the same instance.
    """

    __slots__ = ("_hosts",)

    def __init__(self) -> None:
        self._hosts: dict[Hashable, _Host] = {}

    def keep(self, name: Hashable, found: object) -> None:
        """Store a result that may have come too late, and give the next lookup more time. Thread-safe."""
        if (host := self._hosts.get(name)) is not None:
            host.found, host.duration = found, inf

    async def resolve(
        self, name: Hashable, lookup: Callable[[], Awaitable[Found]], timeout: float, *, is_kept: bool = False
    ) -> Found:
        """Return the result of ``lookup()``, else the last one, else raise :class:`ConnectError`.

        ``timeout`` is that of the caller's connection attempt. ``is_kept`` means that a late result reaches
        :meth:`keep`. Otherwise only longer waits can tell a slow lookup from one that hangs.
        """
        host = self._hosts[name] = self._hosts.pop(name, _Host())
        if len(self._hosts) > _MAX_HOSTS:
            del self._hosts[next(iter(self._hosts))]
        began = anyio.current_time()
        if began >= host.retry_at:
            wait = inf if host.found is None else min(max(_MIN_WAIT, 3 * host.duration), 0.75 * timeout)
            try:
                with anyio.move_on_after(wait):
                    found = host.found = await lookup()
                    host.failing_since, host.retry_at = inf, -inf
                    return found
                host.error = f"timed out after {wait:g} s"
            except ConnectError as error:
                host.error = str(error)
                # A copy has no traceback, which would keep the frames of the lookup alive.
                host.system_error = copy(error.__cause__) if isinstance(error.__cause__, OSError) else None
            finally:
                host.duration = anyio.current_time() - began
            if is_kept:
                host.duration = 0.0
            # Half of the outage so far: exponential, and a brief failure delays nothing.
            host.failing_since = min(host.failing_since, began)
            host.retry_at = began + min((began - host.failing_since) / 2, _MAX_BACKOFF)
        if host.found is None:
            raise connect_error_for(host.error, host.system_error)
        _log.debug("resolving %s failed, using its last addresses: %s", name, host.error)
        return cast("Found", host.found)
