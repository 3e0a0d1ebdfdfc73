"""A reference-counted pool of subchannels, which channels can share."""

from __future__ import annotations

from typing import TYPE_CHECKING, Self

import anyio

from orbit_net._base.aio.lifecycle import Openable
from orbit_net._base.aio.tasks import TaskOwner
from orbit_net._base.public import set_module
from orbit_net._rpc.client.subchannel import Subchannel, queue_of
from orbit_net._rpc.deadline import detached
from orbit_net._rpc.transport.security.credentials import Credentials, credentials_of
from orbit_net.errors import ConfigurationError

if TYPE_CHECKING:
    from collections.abc import Callable, Hashable
    from ssl import SSLContext

    from orbit_net._base.aio.tasks import Tasks
    from orbit_net._rpc.transport.security.tls import TlsConfig


_CLOSE_GRACE = 2.0


@set_module("orbit_net.client")
class SubchannelPool(Openable):
    """Lets channels share connections.

    Channels with the same pool use one connection per address if their connection settings and certificates match.
    Closing a channel does not interrupt its open calls; a connection that no channel uses is closed after its last
    call. Enter the pool with ``async with`` before its channels. A channel with the default policy, pick first,
    keeps a connection of its own.

    Example::

        async with SubchannelPool() as shared, Channel(target, balancing=RoundRobin(), subchannels=shared) as first: ...
    """

    def __init__(self) -> None:
        self._by_key: dict[Hashable, Subchannel] = {}
        self._users: dict[Hashable, dict[Callable[[Subchannel], None], int]] = {}  # with their connection limits
        self._retired: dict[Subchannel, None] = {}
        self._credentials: dict[TlsConfig | SSLContext, Credentials] = {}
        self._owner = TaskOwner("a pool of subchannels")
        self._tasks: Tasks | None = None

    async def open(self) -> Self:
        """Open the pool. Its channels open connections on demand."""
        with detached():  # its tasks may outlive a handler that opens it
            await self._owner.open()
        self._tasks = self._owner
        return self

    async def aclose(self) -> None:
        """Close all connections and wait for them to end. Close the channels first."""
        self.close()
        await self._owner.close(self._finish)

    async def _finish(self) -> None:
        with anyio.move_on_after(_CLOSE_GRACE):
            await self.wait_idle()

    def attach(self, tasks: Tasks) -> None:
        """Open the pool and run its connections in the given task group, as an alternative to ``async with``."""
        self._tasks = tasks

    @property
    def subchannels(self) -> tuple[Subchannel, ...]:
        """The subchannels that are in use."""
        return tuple(self._by_key.values())

    def credentials(self, tls: TlsConfig | SSLContext) -> Credentials:
        """Return the loaded certificates for the TLS configuration ``tls``, cached so that channels share them."""
        found = self._credentials.get(tls)
        if found is None:
            found = self._credentials[tls] = credentials_of(tls)
        return found

    def take(self, key: Hashable, make: Callable[[], Subchannel], observer: Callable[[Subchannel], None]) -> Subchannel:
        """Return the shared subchannel for ``key`` and count a reference to it; ``make`` creates it if it is new.

        ``observer`` is called when the subchannel's connectivity state changes.
        """
        if self._tasks is None:
            raise ConfigurationError("the pool of subchannels is not open: use it inside 'async with'")
        subchannel = self._by_key.get(key)
        if subchannel is None:
            subchannel = self._by_key[key] = make()
            subchannel.start(self._tasks)
        # Replace the tuple instead of mutating it: this may run while the observers are being notified.
        subchannel.observers = (*subchannel.observers, observer)
        self._users.setdefault(key, {})[observer] = 1
        return subchannel

    def _set_max_connections(self, key: Hashable, observer: Callable[[Subchannel], None], limit: int) -> None:
        """Set one user's limit on a subchannel's connections. The largest limit applies (gRFC A105)."""
        users = self._users[key]
        users[observer] = limit
        self._by_key[key]._set_max_connections(max(users.values()))  # noqa: SLF001

    def give_back(self, key: Hashable, observer: Callable[[Subchannel], None]) -> None:
        """Release a reference to the shared subchannel for ``key``. After the last one, it drains and closes."""
        subchannel = self._by_key[key]
        subchannel.observers = tuple(one for one in subchannel.observers if one != observer)
        del self._users[key][observer]
        if self._users[key]:
            queue_of(subchannel).max_connections = max(self._users[key].values())
        else:
            del self._by_key[key], self._users[key]
            # Track it until it has drained, so that wait_idle() covers it.
            self._retired = {one: None for one in self._retired if one.lives}
            self._retired[subchannel] = None
            subchannel.retire()

    def close(self) -> None:
        """Close all connections, failing their open calls."""
        for subchannel in (*self._by_key.values(), *self._retired):
            subchannel.close()

    async def wait_idle(self) -> None:
        """Wait until no connection is open or draining."""
        for subchannel in (*self._by_key.values(), *self._retired):
            await subchannel.wait_idle()

    def __repr__(self) -> str:
        return f"<SubchannelPool of {len(self._by_key)}>"
