"""The built-in name resolvers, and the registry that selects a resolver by a target's scheme."""

from __future__ import annotations

import re
from typing import TYPE_CHECKING, Final, TypeAlias

from orbit_net._rpc.client.resolver.resolution import Resolution, ResolvedEndpoint
from orbit_net._rpc.transport.sockets.address import (
    TcpAddress,
    parse_target,
    refuse_user,
    split_dns_server,
    split_scheme,
)
from orbit_net._rpc.transport.sockets.happy_eyeballs import interleave
from orbit_net._rpc.transport.sockets.socket import lookup
from orbit_net.errors import ConfigurationError

if TYPE_CHECKING:
    from collections.abc import Callable, Sequence

    from orbit_net._rpc.client.resolver.resolution import Resolver


class FixedResolver:
    """A resolver with constant endpoints, for ``ipv4:``, ``ipv6:``, ``unix:``, ``unix-abstract:`` and ``static:``.

    Host names in them are looked up on each connection attempt.
    """

    def __init__(self, endpoints: Sequence[ResolvedEndpoint], *, authority: str | None = None) -> None:
        self._resolution = Resolution(endpoints=tuple(endpoints))
        self.authority = authority or self._resolution.endpoints[0].addresses[0].authority

    @property
    def endpoints(self) -> tuple[ResolvedEndpoint, ...]:
        """The constant endpoints."""
        return self._resolution.endpoints

    async def resolve(self) -> Resolution:
        """Return the endpoints. Does not wait."""
        return self._resolution

    def __repr__(self) -> str:
        return f"<FixedResolver of {', '.join(endpoint.name for endpoint in self.endpoints)}>"


class DnsResolver:
    """Resolves a host with the system's resolver. Each A or AAAA record is one endpoint."""

    def __init__(self, address: TcpAddress) -> None:
        self.address = address
        """The host and port to resolve."""
        self.authority = address.authority

    async def resolve(self) -> Resolution:
        """Return an endpoint for each address, families alternating; raises :class:`ConnectError` without any."""
        address = self.address
        # Alternate families, so that with broken IPv6 the second attempt uses IPv4 (RFC 8305 §4).
        found = interleave(await self._lookup())
        return Resolution(
            endpoints=tuple(ResolvedEndpoint(addresses=(one,), server_name=address.server_name) for one in found)
        )

    async def _lookup(self) -> list[TcpAddress]:
        return await lookup(self.address)

    def __repr__(self) -> str:
        return f"<DnsResolver of {self.address}>"


class DnsServerResolver(DnsResolver):
    """Queries the DNS server of a target ``dns://server/host:port`` instead of the system's resolver."""

    def __init__(self, address: TcpAddress, server: TcpAddress) -> None:
        super().__init__(address)
        self._server = server

    async def _lookup(self) -> list[TcpAddress]:
        from orbit_net._rpc.transport.sockets.dns import lookup_at  # noqa: PLC0415 - few targets name a server

        return await lookup_at(self._server, self.address)

    def __repr__(self) -> str:
        return f"<DnsResolver of {self.address} at {self._server}>"


ResolverFactory: TypeAlias = "Callable[[str], Resolver]"
"""Creates a resolver from a whole target string. Raises :class:`ConfigurationError` for an invalid one."""

_BUILT_IN: Final = frozenset(
    {"dns", "http", "https", "ipv4", "ipv6", "passthrough", "static", "unix", "unix-abstract"},
)
_SCHEME: Final = re.compile(r"[a-z][a-z0-9+.-]*").fullmatch
_registered: dict[str, ResolverFactory] = {}


def register_resolver(scheme: str, factory: ResolverFactory) -> None:
    """Register a resolver factory for ``scheme:`` targets. It receives the whole target of each new channel.

    Raises :class:`ConfigurationError` if the scheme is invalid, built in or already registered.
    """
    if not _SCHEME(scheme):
        raise ConfigurationError(f"the resolver scheme {scheme!r} must be lower-case letters, digits, '+', '-' and '.'")
    if scheme in _BUILT_IN or scheme in _registered:
        raise ConfigurationError(f"a resolver is already registered for the scheme {scheme!r}")
    _registered[scheme] = factory


def unregister_resolver(scheme: str) -> None:
    """Remove the resolver factory for ``scheme``, if there is one. Existing channels are not affected."""
    _registered.pop(scheme, None)


def resolver_for(target: str) -> Resolver:
    """Return the resolver for ``target``. Raises :class:`ConfigurationError` if the target is invalid."""
    scheme, rest = split_scheme(target)
    factory = _registered.get(scheme)
    if factory is not None:
        return factory(target)
    refuse_user(target)
    if scheme in ("ipv4", "ipv6"):
        return FixedResolver([_endpoint(target, f"{scheme}:{part}") for part in _parts(target, rest.lstrip("/"))])
    if scheme == "static":
        return FixedResolver([_static(target, part) for part in _parts(target, rest.removeprefix("///"))])
    server, target = split_dns_server(target)
    address = parse_target(target)
    if isinstance(address, TcpAddress) and not address.literal:
        resolver = DnsResolver(address) if server is None else DnsServerResolver(address, server)
        if scheme not in ("http", "https") and not re.search(r":\d+$", target):
            resolver.authority = address.host  # as written: virtual hosts often do not match a name with a port
        return resolver
    return FixedResolver([ResolvedEndpoint(addresses=(address,))])


def _parts(target: str, text: str) -> list[str]:
    parts = [part.strip() for part in text.split(",")]
    if not all(parts):
        raise ConfigurationError(f"the target {target!r} lists an address that is empty")
    # Backends are keyed by address, so a duplicate would silently replace the first entry.
    if len(set(parts)) < len(parts):
        raise ConfigurationError(f"the target {target!r} lists an address twice")
    return parts


def _static(target: str, part: str) -> ResolvedEndpoint:
    """Read ``host:port``, ``host:port;weight=2`` or the same with a Unix socket."""
    text, semicolon, option = part.partition(";")
    weight = 1.0
    if semicolon:
        key, _, value = option.partition("=")
        try:
            # Map every malformed option to 0, which the check below rejects.
            weight = float(value) if key == "weight" else 0.0
        except ValueError:
            weight = 0.0
        if not 0 < weight < float("inf"):
            raise ConfigurationError(f"the target {target!r} has the option {option!r}; allowed: weight=NUMBER above 0")
    return _endpoint(target, text, weight)


def _endpoint(target: str, text: str, weight: float = 1.0) -> ResolvedEndpoint:
    try:
        return ResolvedEndpoint(addresses=(parse_target(text),), weight=weight)
    except ConfigurationError as error:
        raise ConfigurationError(f"invalid address in the target {target!r}: {error}") from None
