"""The resolvers of the targets that are known by themselves."""

from __future__ import annotations

from typing import TYPE_CHECKING

from orbit_net._rpc.client.resolver.resolution import Resolution, ResolvedEndpoint
from orbit_net._rpc.transport.happy_eyeballs import interleave
from orbit_net._rpc.transport.socket import lookup

if TYPE_CHECKING:
    from collections.abc import Sequence

    from orbit_net._rpc.transport.address import TcpAddress


class FixedResolver:
    """Always gives the same endpoints: those of ``ipv4:``, ``ipv6:``, ``unix:``, ``unix-abstract:`` and ``static:``.

    A host that is a name is looked up at each connection attempt.
    """

    def __init__(self, endpoints: Sequence[ResolvedEndpoint], *, authority: str | None = None) -> None:
        self._resolution = Resolution(endpoints=tuple(endpoints))
        self.authority = authority or self._resolution.endpoints[0].addresses[0].authority

    @property
    def endpoints(self) -> tuple[ResolvedEndpoint, ...]:
        """What it gives."""
        return self._resolution.endpoints

    async def resolve(self) -> Resolution:
        """Return the endpoints. Does not wait."""
        return self._resolution

    def __repr__(self) -> str:
        return f"<FixedResolver of {', '.join(endpoint.name for endpoint in self.endpoints)}>"


class DnsResolver:
    """Asks the system for all addresses (A and AAAA) of a host; each of them is an endpoint."""

    def __init__(self, address: TcpAddress) -> None:
        self._address = address
        self.authority = address.authority

    @property
    def address(self) -> TcpAddress:
        """The name and the port."""
        return self._address

    async def resolve(self) -> Resolution:
        """Return an endpoint for each address, families alternating; raises :class:`ConnectError` without any."""
        address = self._address
        # Where IPv6 is announced and does not work, the second attempt is IPv4,
        # and not one more of the same (RFC 8305 §4).
        found = interleave(await self._lookup())
        return Resolution(
            endpoints=tuple(ResolvedEndpoint(addresses=(one,), server_name=address.server_name) for one in found)
        )

    async def _lookup(self) -> list[TcpAddress]:
        return await lookup(self._address)

    def __repr__(self) -> str:
        return f"<DnsResolver of {self._address}>"


class DnsServerResolver(DnsResolver):
    """Queries the DNS server of a target ``dns://server/host:port`` instead of the system's resolver."""

    def __init__(self, address: TcpAddress, server: TcpAddress) -> None:
        super().__init__(address)
        self._server = server

    async def _lookup(self) -> list[TcpAddress]:
        from orbit_net._rpc.transport.dns import lookup_at  # noqa: PLC0415 - few targets name a server

        return await lookup_at(self._server, self._address)

    def __repr__(self) -> str:
        return f"<DnsResolver of {self._address} at {self._server}>"
