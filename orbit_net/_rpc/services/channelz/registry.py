"""The registry of the channels and servers that channelz reports.

Registration is explicit, because the reports contain addresses and certificates, and some channels should stay private.
"""

from __future__ import annotations

from itertools import count
from time import time
from typing import TYPE_CHECKING, TypeVar
from weakref import WeakKeyDictionary, WeakSet, finalize

from orbit_net._base.public import set_module
from orbit_net._rpc.client.channel import Channel
from orbit_net._rpc.client.pool.connection_pool import ConnectionPool
from orbit_net._rpc.server.server import Server
from orbit_net._rpc.services.channelz.entries import ChannelEntry, ServerEntry, SubchannelEntry
from orbit_net._rpc.services.channelz.trace import Trace
from orbit_net.errors import ConfigurationError

if TYPE_CHECKING:
    from collections.abc import Callable, Iterator

    from orbit_net._rpc.client.stream import ClientConnection
    from orbit_net._rpc.client.subchannel import Subchannel


Owner = TypeVar("Owner", Channel, ConnectionPool, Server)


@set_module("orbit_net.channelz")
class ChannelzRegistry:
    """The channels and servers that a :class:`Channelz` service reports. They are held by weak reference.

    ``trace`` is the number of events kept per channel and subchannel. ``clock`` returns seconds since the epoch. A
    channel's calls are counted from its registration; all other counters from the start.
    """

    def __init__(self, *, trace: int = 32, clock: Callable[[], float] = time) -> None:
        if trace < 0:
            raise ConfigurationError(f"the channelz trace length is {trace!r}; it must not be negative")
        self._trace = trace
        self._clock = clock
        self._ids = count(1)
        self._channels: dict[int, ChannelEntry] = {}
        self._servers: dict[int, ServerEntry] = {}
        self._added: WeakSet[Channel | ConnectionPool | Server] = WeakSet()
        self._subchannels: WeakKeyDictionary[Subchannel, SubchannelEntry] = WeakKeyDictionary()

    def add(self, owner: Owner) -> Owner:
        """Register a channel, pool or server, and return it. Registering it again has no effect.

        For a pool, its current channels are reported, with all their calls.
        """
        if not isinstance(owner, Channel | ConnectionPool | Server):
            raise ConfigurationError(f"{owner!r} is neither a Channel, a ConnectionPool nor a Server")
        if owner not in self._added:
            self._added.add(owner)
            if isinstance(owner, Channel):
                self._add_channel(owner)
            elif isinstance(owner, Server):
                self._add_server(owner)
        return owner

    def _add_channel(self, channel: Channel) -> None:
        entry = ChannelEntry(channel, next(self._ids), self._new_trace(), self._entry_of)
        self._channels[entry.id] = entry
        # Not at exit, when the callback's dependencies may be gone.
        finalize(channel, self._forget, entry.id).atexit = False

    def _add_server(self, server: Server) -> None:
        entry = ServerEntry(server, self._ids, self._clock())
        self._servers[entry.id] = entry
        finalize(server, self._servers.pop, entry.id, None).atexit = False

    def _forget(self, channel_id: int) -> None:
        """Drop a garbage-collected channel. Other channels may still use its subchannels."""
        self._channels.pop(channel_id).leave()

    def _new_trace(self) -> Trace:
        return Trace(self._trace, self._clock)

    def _entry_of(self, subchannel: Subchannel) -> SubchannelEntry:
        entry = self._subchannels.get(subchannel)
        if entry is None:
            entry = self._subchannels[subchannel] = SubchannelEntry(subchannel, self._ids, self._new_trace())
        return entry

    @property
    def channels(self) -> list[ChannelEntry]:
        """The channelz data (ID and event trace) of each registered channel that still exists, sorted by ID."""
        # A pool's channels change, so they are collected on each query. Iterate over a copy: add() changes the set.
        for pool in [one for one in self._added if isinstance(one, ConnectionPool)]:
            for channel in pool.channels:
                self.add(channel)
        return list(self._channels.values())

    @property
    def servers(self) -> list[ServerEntry]:
        """The channelz data of each registered server that still exists, sorted by ID."""
        return list(self._servers.values())

    @property
    def subchannels(self) -> list[tuple[SubchannelEntry, Subchannel]]:
        """The subchannels of all channels, without duplicates."""
        return list({pair[0].id: pair for channel in self.channels for pair in channel.subchannels}.values())

    @property
    def sockets(self) -> Iterator[tuple[int, ClientConnection | str]]:
        """Return the connections of all subchannels and servers by ID, and the addresses that the servers listen on."""
        for entry, subchannel in self.subchannels:
            yield from entry.sockets.of(subchannel.connections)
        for server in self.servers:
            yield from server.sockets
            yield from server.listening

    def __repr__(self) -> str:
        return f"<ChannelzRegistry {len(self.channels)} channels, {len(self.servers)} servers>"
