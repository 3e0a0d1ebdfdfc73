"""The API of grpcio's ``grpc`` package on top of orbit_net: ``from orbit_net import grpcio as grpc``."""

from typing import TYPE_CHECKING

from orbit_net._base.lazy import lazy_exports
from orbit_net.grpcio._channel import insecure_channel, secure_channel
from orbit_net.grpcio._credentials import (
    access_token_call_credentials,
    alts_channel_credentials,
    composite_call_credentials,
    composite_channel_credentials,
    compute_engine_channel_credentials,
    local_channel_credentials,
    metadata_call_credentials,
    ssl_channel_credentials,
    xds_channel_credentials,
)
from orbit_net.grpcio._grpcio_metadata import __version__ as __version__
from orbit_net.grpcio._handlers import (
    method_handlers_generic_handler,
    stream_stream_rpc_method_handler,
    stream_unary_rpc_method_handler,
    unary_stream_rpc_method_handler,
    unary_unary_rpc_method_handler,
)
from orbit_net.grpcio._install import install as install
from orbit_net.grpcio._interceptor import intercept_channel
from orbit_net.grpcio._interfaces import (
    AuthMetadataContext,
    AuthMetadataPlugin,
    AuthMetadataPluginCallback,
    Call,
    Channel,
    ClientCallDetails,
    Future,
    GenericRpcHandler,
    HandlerCallDetails,
    RpcContext,
    RpcMethodHandler,
    Server,
    ServerInterceptor,
    ServicerContext,
    ServiceRpcHandler,
    Status,
    StreamStreamClientInterceptor,
    StreamStreamMultiCallable,
    StreamUnaryClientInterceptor,
    StreamUnaryMultiCallable,
    UnaryStreamClientInterceptor,
    UnaryStreamMultiCallable,
    UnaryUnaryClientInterceptor,
    UnaryUnaryMultiCallable,
)
from orbit_net.grpcio._ready_future import channel_ready_future
from orbit_net.grpcio._runtime_protos import protos, protos_and_services, services
from orbit_net.grpcio._types import (
    CallCredentials,
    ChannelConnectivity,
    ChannelCredentials,
    Compression,
    FutureCancelledError,
    FutureTimeoutError,
    LocalConnectionType,
    RpcError,
    ServerCertificateConfiguration,
    ServerCredentials,
    StatusCode,
)

if TYPE_CHECKING:
    from orbit_net.grpcio import aio as aio
    from orbit_net.grpcio import experimental as experimental
    from orbit_net.grpcio._server import server
    from orbit_net.grpcio._server_credentials import (
        alts_server_credentials,
        dynamic_ssl_server_credentials,
        insecure_server_credentials,
        local_server_credentials,
        ssl_server_certificate_configuration,
        ssl_server_credentials,
        xds_server_credentials,
    )
    from orbit_net.grpcio._servicers import Servicers as Servicers
    from orbit_net.grpcio._wrap import wrap_channel as wrap_channel
else:
    # A blocking client needs none of these, and command-line tools pay for each import on every run.
    __getattr__, __dir__ = lazy_exports(
        __name__,
        {
            "orbit_net.grpcio._server": ["server"],
            "orbit_net.grpcio._server_credentials": [
                "alts_server_credentials",
                "dynamic_ssl_server_credentials",
                "insecure_server_credentials",
                "local_server_credentials",
                "ssl_server_certificate_configuration",
                "ssl_server_credentials",
                "xds_server_credentials",
            ],
            "orbit_net.grpcio._servicers": ["Servicers"],
            "orbit_net.grpcio._wrap": ["wrap_channel"],
        },
        submodules=["_server", "_simple_stubs", "_typing", "_utilities", "aio", "experimental"],
    )

__all__ = [
    "AuthMetadataContext",
    "AuthMetadataPlugin",
    "AuthMetadataPluginCallback",
    "Call",
    "CallCredentials",
    "Channel",
    "ChannelConnectivity",
    "ChannelCredentials",
    "ClientCallDetails",
    "Compression",
    "Future",
    "FutureCancelledError",
    "FutureTimeoutError",
    "GenericRpcHandler",
    "HandlerCallDetails",
    "LocalConnectionType",
    "RpcContext",
    "RpcError",
    "RpcMethodHandler",
    "Server",
    "ServerCertificateConfiguration",
    "ServerCredentials",
    "ServerInterceptor",
    "ServiceRpcHandler",
    "ServicerContext",
    "Status",
    "StatusCode",
    "StreamStreamClientInterceptor",
    "StreamStreamMultiCallable",
    "StreamUnaryClientInterceptor",
    "StreamUnaryMultiCallable",
    "UnaryStreamClientInterceptor",
    "UnaryStreamMultiCallable",
    "UnaryUnaryClientInterceptor",
    "UnaryUnaryMultiCallable",
    "access_token_call_credentials",
    "alts_channel_credentials",
    "alts_server_credentials",
    "channel_ready_future",
    "composite_call_credentials",
    "composite_channel_credentials",
    "compute_engine_channel_credentials",
    "dynamic_ssl_server_credentials",
    "insecure_channel",
    "insecure_server_credentials",
    "intercept_channel",
    "local_channel_credentials",
    "local_server_credentials",
    "metadata_call_credentials",
    "method_handlers_generic_handler",
    "protos",
    "protos_and_services",
    "secure_channel",
    "server",
    "services",
    "ssl_channel_credentials",
    "ssl_server_certificate_configuration",
    "ssl_server_credentials",
    "stream_stream_rpc_method_handler",
    "stream_unary_rpc_method_handler",
    "unary_stream_rpc_method_handler",
    "unary_unary_rpc_method_handler",
    "xds_channel_credentials",
    "xds_server_credentials",
]
