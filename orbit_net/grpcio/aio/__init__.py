"""The API of ``grpc.aio``, on asyncio and trio."""

from typing import TYPE_CHECKING

from orbit_net._base.lazy import lazy_exports
from orbit_net.grpcio._cython.cygrpc import (
    EOF,
    AbortError,
    BaseError,
    InternalError,
    UsageError,
    init_grpc_aio,
    shutdown_grpc_aio,
)
from orbit_net.grpcio._install import alias as _alias
from orbit_net.grpcio.aio._base_call import (
    Call,
    RpcContext,
    StreamStreamCall,
    StreamUnaryCall,
    UnaryStreamCall,
    UnaryUnaryCall,
)
from orbit_net.grpcio.aio._base_channel import (
    Channel,
    StreamStreamMultiCallable,
    StreamUnaryMultiCallable,
    UnaryStreamMultiCallable,
    UnaryUnaryMultiCallable,
)
from orbit_net.grpcio.aio._base_server import Server, ServerInterceptor, ServicerContext
from orbit_net.grpcio.aio._channel import insecure_channel, secure_channel
from orbit_net.grpcio.aio._errors import AioRpcError
from orbit_net.grpcio.aio._interceptor import (
    ClientCallDetails,
    ClientInterceptor,
    InterceptedUnaryUnaryCall,
    StreamStreamClientInterceptor,
    StreamUnaryClientInterceptor,
    UnaryStreamClientInterceptor,
    UnaryUnaryClientInterceptor,
)
from orbit_net.grpcio.aio._metadata import Metadata
from orbit_net.grpcio.aio._typing import ChannelArgumentType as ChannelArgumentType

if TYPE_CHECKING:
    from orbit_net.grpcio.aio._server import Servicers as Servicers
    from orbit_net.grpcio.aio._server import server
else:  # SDKs import this package even for blocking calls
    __getattr__, __dir__ = lazy_exports(
        __name__, {"orbit_net.grpcio.aio._server": ["Servicers", "server"]}, submodules=["_server"]
    )

__all__ = [
    "EOF",
    "AbortError",
    "AioRpcError",
    "BaseError",
    "Call",
    "Channel",
    "ClientCallDetails",
    "ClientInterceptor",
    "InterceptedUnaryUnaryCall",
    "InternalError",
    "Metadata",
    "RpcContext",
    "Server",
    "ServerInterceptor",
    "ServicerContext",
    "StreamStreamCall",
    "StreamStreamClientInterceptor",
    "StreamStreamMultiCallable",
    "StreamUnaryCall",
    "StreamUnaryClientInterceptor",
    "StreamUnaryMultiCallable",
    "UnaryStreamCall",
    "UnaryStreamClientInterceptor",
    "UnaryStreamMultiCallable",
    "UnaryUnaryCall",
    "UnaryUnaryClientInterceptor",
    "UnaryUnaryMultiCallable",
    "UsageError",
    "init_grpc_aio",
    "insecure_channel",
    "secure_channel",
    "server",
    "shutdown_grpc_aio",
]

_alias(__name__)
