"""The client side: channels, calls and stubs.

Each name is loaded when it is asked for, so that a program that only calls, or only serves, loads that side alone.
"""

from typing import TYPE_CHECKING

from orbit_net.late_names import late_names

if TYPE_CHECKING:
    from orbit_net.client.backoff import BackoffPolicy
    from orbit_net.client.call import ClientStream
    from orbit_net.client.call_counters import CallTally
    from orbit_net.client.call_options import CallOptions
    from orbit_net.client.channel import Channel
    from orbit_net.client.config.method_config import MethodConfig
    from orbit_net.client.config.retry_policy import HedgingPolicy, RetryPolicy, RetryThrottling
    from orbit_net.client.config.service_config import ServiceConfig
    from orbit_net.client.connectivity import Connectivity
    from orbit_net.client.load_balancing import (
        Balancing,
        FailurePercentage,
        LeastRequest,
        OutlierDetection,
        PickFirst,
        RingHash,
        RoundRobin,
        SuccessRate,
        WeightedRoundRobin,
    )
    from orbit_net.client.load_balancing.subchannel_pool import SubchannelPool
    from orbit_net.client.outgoing_call import OutgoingCall
    from orbit_net.client.pool.breaker import BreakerPolicy, BreakerState
    from orbit_net.client.pool.config import TransportConfig
    from orbit_net.client.pool.connection_pool import ConnectionPool
    from orbit_net.client.pool.pooled_connection import PooledConnection
    from orbit_net.client.pool.stats import ConnectionStats, EndpointStats, PoolStats
    from orbit_net.client.resolve import (
        NodeListing,
        NodesResolver,
        Resolution,
        ResolvedEndpoint,
        Resolver,
        ResolveSettings,
        register_resolver,
        unregister_resolver,
    )
    from orbit_net.client.response_stream import ResponseStream
    from orbit_net.client.retry.hedge_tally import HedgeTally
    from orbit_net.client.settings import ChannelSettings, RetrySettings
    from orbit_net.client.stub import Stub
    from orbit_net.client.subchannel import Subchannel
    from orbit_net.client.unary_call import UnaryCall
    from orbit_net.context import detached
    from orbit_net.net import Certificate, TlsConfig, TlsMaterial
    from orbit_net.wire import KeepaliveSettings
    from orbit_net.wire.metadata import Metadata, MetadataLike
else:
    __getattr__, __dir__ = late_names(
        __name__,
        {
            "orbit_net.client.backoff": ["BackoffPolicy"],
            "orbit_net.client.call": ["ClientStream"],
            "orbit_net.client.call_counters": ["CallTally"],
            "orbit_net.client.call_options": ["CallOptions"],
            "orbit_net.client.channel": ["Channel"],
            "orbit_net.client.config.method_config": ["MethodConfig"],
            "orbit_net.client.config.retry_policy": ["HedgingPolicy", "RetryPolicy", "RetryThrottling"],
            "orbit_net.client.config.service_config": ["ServiceConfig"],
            "orbit_net.client.connectivity": ["Connectivity"],
            "orbit_net.client.load_balancing": [
                "Balancing",
                "FailurePercentage",
                "LeastRequest",
                "OutlierDetection",
                "PickFirst",
                "RingHash",
                "RoundRobin",
                "SuccessRate",
                "WeightedRoundRobin",
            ],
            "orbit_net.client.load_balancing.subchannel_pool": ["SubchannelPool"],
            "orbit_net.client.outgoing_call": ["OutgoingCall"],
            "orbit_net.client.pool.breaker": ["BreakerPolicy", "BreakerState"],
            "orbit_net.client.pool.config": ["TransportConfig"],
            "orbit_net.client.pool.connection_pool": ["ConnectionPool"],
            "orbit_net.client.pool.pooled_connection": ["PooledConnection"],
            "orbit_net.client.pool.stats": ["ConnectionStats", "EndpointStats", "PoolStats"],
            "orbit_net.client.resolve": [
                "NodeListing",
                "NodesResolver",
                "Resolution",
                "ResolvedEndpoint",
                "Resolver",
                "ResolveSettings",
                "register_resolver",
                "unregister_resolver",
            ],
            "orbit_net.client.retry.hedge_tally": ["HedgeTally"],
            "orbit_net.client.settings": ["ChannelSettings", "RetrySettings"],
            "orbit_net.client.response_stream": ["ResponseStream"],
            "orbit_net.client.stub": ["Stub"],
            "orbit_net.client.subchannel": ["Subchannel"],
            "orbit_net.client.unary_call": ["UnaryCall"],
            "orbit_net.context": ["detached"],
            "orbit_net.net": ["Certificate", "TlsConfig", "TlsMaterial"],
            "orbit_net.wire": ["KeepaliveSettings"],
            "orbit_net.wire.metadata": ["Metadata", "MetadataLike"],
        },
    )

__all__ = [
    "BackoffPolicy",
    "Balancing",
    "BreakerPolicy",
    "BreakerState",
    "CallOptions",
    "CallTally",
    "Certificate",
    "Channel",
    "ChannelSettings",
    "ClientStream",
    "ConnectionPool",
    "ConnectionStats",
    "Connectivity",
    "EndpointStats",
    "FailurePercentage",
    "HedgeTally",
    "HedgingPolicy",
    "KeepaliveSettings",
    "LeastRequest",
    "Metadata",
    "MetadataLike",
    "MethodConfig",
    "NodeListing",
    "NodesResolver",
    "OutgoingCall",
    "OutlierDetection",
    "PickFirst",
    "PoolStats",
    "PooledConnection",
    "Resolution",
    "ResolveSettings",
    "ResolvedEndpoint",
    "Resolver",
    "ResponseStream",
    "RetryPolicy",
    "RetrySettings",
    "RetryThrottling",
    "RingHash",
    "RoundRobin",
    "ServiceConfig",
    "Stub",
    "Subchannel",
    "SubchannelPool",
    "SuccessRate",
    "TlsConfig",
    "TlsMaterial",
    "TransportConfig",
    "UnaryCall",
    "WeightedRoundRobin",
    "detached",
    "register_resolver",
    "unregister_resolver",
]
