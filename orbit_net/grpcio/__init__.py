"""The API of grpcio's ``grpc`` package on top of orbit_net: ``from orbit_net import grpcio as grpc``.

docs/migration/grpcio.md has the differences from grpcio that most programs can meet. These are the others:

- Refused streams: A call that the server resets with REFUSED_STREAM before any response is sent again, because no
  handler has run.
- Connectivity: Channels never share connections. A channel that cannot connect reports CONNECTING during each attempt,
  where grpcio stays in TRANSIENT_FAILURE.
- Names: The system's resolver is used, not c-ares. If the resolver does not know a name that ends in ``.localhost``,
  the channel resolves ``localhost`` instead.
- ``grpclb`` in a service config: The channel contacts no balancer. It uses the ``childPolicy`` of ``grpclb``, or
  ``round_robin`` if there is none.
- Validation of a service config: A few malformed configs that grpcio rejects are accepted, and a duration with spaces
  is rejected.
- User agent: Characters other than printable ASCII are percent-encoded.
- Status details: ``abort()`` and ``set_details()`` always accept bytes and None. Invalid UTF-8 is replaced.
- Request iterators: Once a blocking call has a connection, the adapter reads its request iterator up to 32 messages
  ahead of what it has sent.
- Callbacks: A blocking channel runs its calls' callbacks in order, on a thread of its own. When a stream fails, its
  reader gets the error only after the call's done callbacks have run, or after 0.25 s.
- Invalid responses: A unary call that ends with OK and no response is UNIMPLEMENTED. A failing deserializer gives
  INTERNAL.
- Handler errors: A call gets an error status in three cases in which grpcio hangs: the response is not bytes, a unary
  call has no request, or an async handler aborts with OK.
- Mocks as handlers: A ``Mock`` has every attribute, so it seems to be marked ``experimental_non_blocking``. As in
  grpcio, a blocking server therefore passes a streaming mock a callback for its responses. If the mock returns its
  responses instead, the adapter sends them, whereas grpcio hangs.
- ``aio`` calls: ``aiter(call)`` returns a new object each time, with the methods of an async generator. After
  ``cancel()`` from another thread, done callbacks run on the event loop.
- Closing a channel: ``close()`` waits up to 0.1 s for the peer. Called from another event loop, it does not wait.
- Stopping a server: ``stop(None)`` waits up to 0.1 s for the peer. ``stop(grace)`` waits up to 1 s beyond the grace
  period.
- Stopping an ``aio`` server: ``stop()`` waits another 0.1 s for cancelled handlers to end. A handler's cleanup may
  continue after ``stop()`` has returned, and is cancelled after 2 s.
- Floods: A client may reset 10,000 unanswered calls at once, then 1,000 a second.
- Finalizers: Calls work in finalizers, with some limits, until the last ``atexit`` hook has run. While a finalizer
  blocks the event loop, blocking calls may end up to 2 s after their deadline.
- ``aio`` tasks: An open channel has background tasks, which ``asyncio.all_tasks()`` lists.
- New calls at the end of ``asyncio.run``: A call that starts after asyncio has cancelled the channel's tasks, for
  example in a task's ``finally``, gets a new connection. Close the channel after the call, or asyncio logs pending
  tasks.
- ``inspect.getsource``: It fails for enums, errors, ``aio.Metadata`` and ``aio.ClientCallDetails``, whose
  ``__module__`` is the public module.
- Fork, gevent: Blocking channels reconnect after a fork. Under gevent, they need no ``init_gevent()``.
- The adapter has only those of grpcio's private names that common packages use. They include
  ``channel._channel.target()``, ``channel._channel.check_connectivity_state()``, ``server._state.thread_pool``,
  ``grpc._utilities.RpcMethodHandler`` and ``grpc.aio._server.Server``, which Ray Serve subclasses.

Telemetry covers both native services and grpcio servicers. By default, metrics name only the methods that are
registered with the server. A custom generic handler registers no methods, so its calls get the label ``other`` instead
of a method's name.

If a gateway answers a call of the grpcio adapter, the error's ``initial_metadata()`` has the gateway's response
headers.
"""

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
