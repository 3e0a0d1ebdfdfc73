"""How a channel connects to an address: its socket, and TLS over it."""

from __future__ import annotations

from functools import partial
from typing import TYPE_CHECKING

from orbit_net._rpc.transport.connector import connect
from orbit_net._rpc.transport.tunnel import tunnel_for

if TYPE_CHECKING:
    from collections.abc import Awaitable, Callable, Hashable

    from anyio.abc import ByteStream

    from orbit_net._rpc.client.dialing import Connector, Route
    from orbit_net._rpc.client.resolver.resolution import ResolvedEndpoint
    from orbit_net._rpc.client.settings import ChannelSettings
    from orbit_net._rpc.transport.address import Address
    from orbit_net._rpc.transport.credentials import Credentials


class Connectors:
    """Makes the connectors of one channel.

    ``dial`` replaces the socket, ``connector`` does too and takes no notice of the address; ``proxy`` is that of the
    channel.
    """

    __slots__ = ("_connector", "_dial", "_proxy", "_settings", "_shared", "_tls")

    def __init__(
        self,
        settings: ChannelSettings,
        tls: Credentials | None,
        *,
        connector: Connector | None,
        dial: Callable[[Address], Awaitable[ByteStream]] | None,
        proxy: str | None,
    ) -> None:
        self._settings = settings
        self._tls = tls
        self._connector = connector
        self._dial = dial
        self._proxy = proxy
        # Where a connector leads to is known to its channel alone, so no other channel may share what it has opened.
        opener = dial if connector is None else object()
        self._shared = (opener, proxy, settings.wire(), settings.upkeep(), settings.connect_timeout, settings.backoff)

    def connector(self, address: Address, server_name: str | None = None, name: str | None = None) -> Connector:
        """Return what opens a stream to ``address``, whose certificate must be for ``server_name`` or the host.

        ``name`` is what the texts of errors call the server.
        """
        # TLS is laid over whatever opens the bytes, a tunnel too: the proxy sees only that something is encrypted.
        plain = self._plain(address)
        if self._tls is None:
            return plain
        return partial(self._tls.connect, plain, server_name or address.server_name, name or str(address))

    def _plain(self, address: Address) -> Connector:
        if self._connector is not None:
            return self._connector
        if self._dial is not None:
            return partial(self._dial, address)
        limit, probes = self._settings.connect_timeout, self._settings.keepalive.tcp_time
        tunnel = tunnel_for(str(address), self._proxy, timeout=limit, tcp_keepalive=probes)
        return tunnel or partial(connect, address, tcp_keepalive=probes)

    def routes(self, endpoint: ResolvedEndpoint) -> list[Route]:
        """Return a route to each address of an endpoint."""
        return [(str(one), self.connector(one, endpoint.server_name)) for one in endpoint.addresses]

    def key(self, endpoint: ResolvedEndpoint) -> Hashable:
        """Return what two endpoints have in common whose connections are as good as each other."""
        return endpoint.addresses, None if self._tls is None else (self._tls, endpoint.server_name), self._shared
