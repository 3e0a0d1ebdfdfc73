"""Finding the addresses of a target."""

from typing import TYPE_CHECKING

from orbit_net._base.lazy import late_names

if TYPE_CHECKING:
    from orbit_net._rpc.client.resolver.builtin import DnsResolver, FixedResolver
    from orbit_net._rpc.client.resolver.resolution import PushingResolver, Resolution, ResolvedEndpoint, Resolver
    from orbit_net._rpc.client.resolver.schedule import ResolveSettings
    from orbit_net._rpc.client.resolver.targets import (
        ResolverFactory,
        register_resolver,
        resolver_for,
        unregister_resolver,
    )
else:
    __getattr__, __dir__ = late_names(
        __name__,
        {
            "orbit_net._rpc.client.resolver.builtin": ["DnsResolver", "FixedResolver"],
            "orbit_net._rpc.client.resolver.resolution": [
                "PushingResolver",
                "Resolution",
                "ResolvedEndpoint",
                "Resolver",
            ],
            "orbit_net._rpc.client.resolver.schedule": ["ResolveSettings"],
            "orbit_net._rpc.client.resolver.targets": [
                "ResolverFactory",
                "register_resolver",
                "resolver_for",
                "unregister_resolver",
            ],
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
