"""What a channel hands its calls to, chosen by its target and its policy."""

from __future__ import annotations

from functools import partial
from random import Random
from typing import TYPE_CHECKING, Any

from orbit_net._base.validation import bad, instance
from orbit_net._rpc.client.balancer.pick_first import PickFirst
from orbit_net._rpc.client.resolver.builtin import DnsResolver, FixedResolver
from orbit_net._rpc.client.resolver.resolution import ResolvedEndpoint
from orbit_net._rpc.client.resolver.targets import resolver_for
from orbit_net._rpc.client.subchannel import Subchannel
from orbit_net._rpc.transport.address import split_scheme
from orbit_net._rpc.transport.tls import TlsConfig, tls_for
from orbit_net._rpc.transport.tunnel import proxy_for
from orbit_net.errors import ConfigurationError

if TYPE_CHECKING:
    from collections.abc import Callable

    from orbit_net._rpc.client.balancer.balancer import Balancer
    from orbit_net._rpc.client.balancer.plan import Plan
    from orbit_net._rpc.client.balancer.subchannel_pool import SubchannelPool
    from orbit_net._rpc.client.call_context import CallContext
    from orbit_net._rpc.client.config.service_config import ServiceConfig
    from orbit_net._rpc.client.connectors import Connectors
    from orbit_net._rpc.client.dialing import Connector, Route
    from orbit_net._rpc.client.resolver.resolution import Resolver
    from orbit_net._rpc.client.resolver.schedule import ResolveSettings
    from orbit_net._rpc.client.settings import ChannelSettings
    from orbit_net._rpc.client.transport import ClientTransport
    from orbit_net._rpc.transport.credentials import Credentials


def chosen_resolver(
    target: str, resolver: Resolver | None, connector: Connector | None, dial: Any, proxy: str | None
) -> Resolver:
    """Return what finds the addresses of ``target``; raises :class:`ConfigurationError` for a contradiction."""
    split_scheme(target)
    if resolver is not None and not isinstance(getattr(resolver, "authority", None), str):
        raise bad("resolver", resolver, "an object with resolve() and an authority, or None")
    instance("proxy", proxy, str)
    for name, opener in (("connector", connector), ("dial", dial)):
        if opener is not None and not callable(opener):
            raise bad(name, opener, "an async function that returns a byte stream, or None")
    if connector is not None and (resolver is not None or dial is not None):
        raise ConfigurationError("a connector leaves nothing to resolve or to dial; use dial for many addresses")
    found = resolver_for(target) if resolver is None else resolver
    # A proxy would not use the DNS server that a target names, so it is given the addresses.
    by_proxy = dial is None and type(found) is DnsResolver and resolver is None and proxy_for(target, proxy)
    if isinstance(found, DnsResolver) and (connector is not None or by_proxy):
        # There is one place to connect to, whatever the name stands for; a proxy looks it up itself.
        return FixedResolver([ResolvedEndpoint(addresses=(found.address,))], authority=found.authority)
    return found


def chosen_credentials(
    target: str, tls: TlsConfig | Credentials | None, pool: SubchannelPool | None
) -> Credentials | None:
    """Return what a channel to ``target`` presents and trusts, None for plain text.

    Raises :class:`ConfigurationError` for a contradiction, and for files that are not usable.
    """
    if tls is None and tls_for(target, None) is None:
        return None
    from orbit_net._rpc.transport.credentials import Credentials  # noqa: PLC0415 - in plain text, nobody needs it

    if not isinstance(tls, Credentials):
        instance("tls", tls, TlsConfig)
    chosen: TlsConfig | Credentials | None = tls_for(target, tls)
    if chosen is None or isinstance(chosen, Credentials):
        return chosen
    return Credentials.for_client(chosen) if pool is None else pool.credentials(chosen)


def transport_for(
    target: str,
    resolver: Resolver,
    connectors: Connectors,
    settings: ChannelSettings,
    *,
    plan: Plan,
    configure: Callable[[ServiceConfig | None], Plan],
    context_for: Callable[[ClientTransport], CallContext],
    observer: Callable[[Subchannel | Balancer], None],
    resolve: ResolveSettings | None,
    pool: SubchannelPool | None,
    random: Random,
) -> Subchannel | Balancer:
    """Return a single subchannel where that does all that is asked for: it costs a call nothing. Else a balancer.

    ``observer`` is called after each change of the state; the others are for a :class:`Balancer`, which says what each
    means.
    """
    instance("random", random, Random)
    balancing = plan.balancing
    # Most channels lead to one server. A balancer would pick its only backend anew for each call.
    if isinstance(balancing, PickFirst) and pool is None and resolve is None:
        make = partial(Subchannel, name=target, settings=settings, random=random, observer=observer)
        if isinstance(resolver, FixedResolver):
            [endpoint, *more] = resolver.endpoints
            [address, *others] = endpoint.addresses
            if not (more or others):
                return make(connectors.connector(address, endpoint.server_name, target))
        # Looked up anew for each attempt to connect: a server that has moved is found by the attempt that the loss of
        # its connection brings about.
        elif isinstance(resolver, DnsResolver):
            return make(routes=partial(_routes, resolver, connectors, target), attempt_delay=balancing.attempt_delay)
    # Loaded by those who have several servers: it is half of the client.
    from orbit_net._rpc.client.balancer.balancer import Balancer  # noqa: PLC0415
    from orbit_net._rpc.client.resolver.schedule import ResolveSettings  # noqa: PLC0415

    instance("resolve", resolve, ResolveSettings)
    return Balancer(
        target,
        resolver,
        connectors,
        settings,
        plan=plan,
        configure=configure,
        context_for=context_for,
        observer=observer,
        resolve=resolve or ResolveSettings(),
        pool=pool,
        random=random,
    )


async def _routes(resolver: DnsResolver, connectors: Connectors, target: str) -> list[Route]:
    resolution = await resolver.resolve()
    return [
        (str(address), connectors.connector(address, endpoint.server_name, target))
        for endpoint in resolution.endpoints
        for address in endpoint.addresses
    ]
