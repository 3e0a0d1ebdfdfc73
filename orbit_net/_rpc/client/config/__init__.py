"""The gRPC service config: per-method settings, in Python or gRPC's JSON."""

from typing import TYPE_CHECKING

from orbit_net._base.lazy import lazy_exports

if TYPE_CHECKING:
    from orbit_net._rpc.client.config.method_config import MethodConfig
    from orbit_net._rpc.client.config.retry_policy import HedgingPolicy, RetryPolicy, RetryThrottling
    from orbit_net._rpc.client.config.service_config import ServiceConfig
else:
    __getattr__, __dir__ = lazy_exports(
        __name__,
        {
            "orbit_net._rpc.client.config.method_config": ["MethodConfig"],
            "orbit_net._rpc.client.config.retry_policy": ["HedgingPolicy", "RetryPolicy", "RetryThrottling"],
            "orbit_net._rpc.client.config.service_config": ["ServiceConfig"],
        },
    )

__all__ = ["HedgingPolicy", "MethodConfig", "RetryPolicy", "RetryThrottling", "ServiceConfig"]
