"""Name resolution: from a gRPC channel's target to the addresses of its servers."""

from typing import TYPE_CHECKING

from orbit_net._base.lazy import lazy_exports

if TYPE_CHECKING:
    from orbit_net._rpc.client.resolver.registry import (
        DnsResolver,
        FixedResolver,
        ResolverFactory,
        register_resolver,
        resolver_for,
        unregister_resolver,
    )
    from orbit_net._rpc.client.resolver.resolution import PushingResolver, Resolution, ResolvedEndpoint, Resolver
    from orbit_net._rpc.client.resolver.schedule import ResolveSettings
else:
    __getattr__, __dir__ = lazy_exports(
        __name__,
        {
            "orbit_net._rpc.client.resolver.registry": [
                "DnsResolver",
                "FixedResolver",
                "ResolverFactory",
                "register_resolver",
                "resolver_for",
                "unregister_resolver",
            ],
            "orbit_net._rpc.client.resolver.resolution": [
                "PushingResolver",
                "Resolution",
                "ResolvedEndpoint",
                "Resolver",
            ],
            "orbit_net._rpc.client.resolver.schedule": ["ResolveSettings"],
        },
    )

__all__ = [
    "DnsResolver",
    "FixedResolver",
    "PushingResolver",
    "Resolution",
    "ResolveSettings",
    "ResolvedEndpoint",
    "Resolver",
    "ResolverFactory",
    "register_resolver",
    "resolver_for",
    "unregister_resolver",
]
