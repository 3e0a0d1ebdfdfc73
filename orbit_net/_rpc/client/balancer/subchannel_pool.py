"""Subchannels by what they connect to, so that there is one for each address."""

from __future__ import annotations

from typing import TYPE_CHECKING, Self

import anyio

from orbit_net._base.aio.tasks import Openable, TaskOwner
from orbit_net._base.public import set_module
from orbit_net._rpc.transport.credentials import Credentials
from orbit_net.errors import ConfigurationError

if TYPE_CHECKING:
    from collections.abc import Callable, Hashable

    from orbit_net._base.aio.tasks import Tasks
    from orbit_net._rpc.client.subchannel import Subchannel
    from orbit_net._rpc.transport.tls import TlsConfig


_CLOSE_GRACE = 2.0


@set_module("orbit_net.client")
class SubchannelPool(Openable):
    """Lets channels of equal settings share their connections.

    Channels that are given the same pool, and connect to the same address with the same settings, certificates and
    keepalive, use one connection. A channel that is closed gives back what it used: its calls go on to their end, and a
    connection that no channel uses any more is closed after its last call. Use it by ``async with``, around the
    channels.

    Example::

        async with SubchannelPool() as shared, Channel(target, subchannels=shared) as first: ...
    """

    def __init__(self) -> None:
        self._by_key: dict[Hashable, Subchannel] = {}
        self._users: dict[Hashable, int] = {}
        self._retired: dict[Subchannel, None] = {}
        self._credentials: dict[TlsConfig, Credentials] = {}
        self._owner = TaskOwner("a pool of subchannels")
        self._tasks: Tasks | None = None

    async def open(self) -> Self:
        """Begin; connections are made by the channels."""
        await self._owner.open()
        self._tasks = self._owner
        return self

    async def aclose(self) -> None:
        """Close every connection; the channels go first."""
        self.close()
        await self._owner.close(self._finish)

    async def _finish(self) -> None:
        with anyio.move_on_after(_CLOSE_GRACE):
            await self.wait_idle()

    def attach(self, tasks: Tasks) -> None:
        """Use the task group of an owner instead of ``async with``."""
        self._tasks = tasks

    @property
    def subchannels(self) -> tuple[Subchannel, ...]:
        """All that are in use."""
        return tuple(self._by_key.values())

    def credentials(self, tls: TlsConfig) -> Credentials:
        """Return the certificates of ``tls``, the same every time: each channel that uses them watches the files."""
        found = self._credentials.get(tls)
        if found is None:
            found = self._credentials[tls] = Credentials.for_client(tls)
        return found

    def take(self, key: Hashable, make: Callable[[], Subchannel], observer: Callable[[Subchannel], None]) -> Subchannel:
        """Return the subchannel of ``key``, made by ``make`` if it is the first; ``observer`` is told of its states."""
        if self._tasks is None:
            raise ConfigurationError("the pool of subchannels is not open: use it inside 'async with'")
        subchannel = self._by_key.get(key)
        if subchannel is None:
            subchannel = self._by_key[key] = make()
            subchannel.start(self._tasks)
        # A new tuple: an observer that is being told may take or give back a
        # subchannel, and the round goes on over the old.
        subchannel.observers = (*subchannel.observers, observer)
        self._users[key] = self._users.get(key, 0) + 1
        return subchannel

    def give_back(self, key: Hashable, observer: Callable[[Subchannel], None]) -> None:
        """Say that a user does not need the subchannel of ``key``; without any it takes no more calls and ends."""
        subchannel = self._by_key[key]
        subchannel.observers = tuple(one for one in subchannel.observers if one != observer)
        self._users[key] -= 1
        # Nobody else calls this address, in whichever channel.
        if not self._users[key]:
            del self._by_key[key], self._users[key]
            # It finishes its calls in the pool, which has to know it to wait for it, and only for as long as it lives.
            self._retired = {one: None for one in self._retired if one.lives}
            self._retired[subchannel] = None
            subchannel.retire()

    def close(self) -> None:
        """End all connections, and fail the calls on them."""
        for subchannel in (*self._by_key.values(), *self._retired):
            subchannel.close()

    async def wait_idle(self) -> None:
        """Wait until no connection is open or ending."""
        for subchannel in (*self._by_key.values(), *self._retired):
            await subchannel.wait_idle()

    def __repr__(self) -> str:
        return f"<SubchannelPool of {len(self._by_key)}>"
