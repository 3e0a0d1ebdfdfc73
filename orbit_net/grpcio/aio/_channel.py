"""The channel of ``grpc.aio`` and its multi-callables."""

from __future__ import annotations

from contextlib import suppress
from contextvars import Context
from functools import partial
from types import SimpleNamespace
from typing import TYPE_CHECKING, Any, Final, Self

import anyio
from grpclib.const import Cardinality

from orbit_net._base.aio.backend import any_loop_runs, current_backend, loop_caller
from orbit_net._base.aio.closing import Caller, run_close
from orbit_net._base.aio.failing_loops import checkpoint_failures
from orbit_net._base.aio.lifecycle import exit_block
from orbit_net._base.aio.tasks import Signal
from orbit_net._rpc.client.betterproto_compat import CallMaker
from orbit_net.client import Connectivity
from orbit_net.errors import ConfigurationError
from orbit_net.grpcio._credentials import Security, security_of
from orbit_net.grpcio._cython.cygrpc import UsageError
from orbit_net.grpcio._exchange import Method
from orbit_net.grpcio._grpcio_metadata import __version__
from orbit_net.grpcio._options import channel_factory
from orbit_net.grpcio._types import ChannelConnectivity
from orbit_net.grpcio.aio import _base_channel as base
from orbit_net.grpcio.aio import _interceptor
from orbit_net.grpcio.aio._call import (
    AioExchange,
    StreamStreamCall,
    StreamUnaryCall,
    UnaryStreamCall,
    UnaryUnaryCall,
    own_call,
)
from orbit_net.grpcio.aio._metadata import Metadata
from orbit_net.grpcio.aio._tasks import Background

if TYPE_CHECKING:
    from collections.abc import Callable, Sequence

    from orbit_net import client
    from orbit_net._base.aio.backend import EventLoop
    from orbit_net.grpcio._types import CallCredentials, ChannelCredentials, Compression
    from orbit_net.grpcio.aio._interceptor import ClientCallDetails, ClientInterceptor, InterceptedCall, _Chain
    from orbit_net.grpcio.aio._typing import (
        ChannelArgumentType,
        DeserializingFunction,
        MetadataType,
        RequestIterableType,
        SerializingFunction,
    )

_USER_AGENT: Final = f"grpc-python-asyncio/{__version__}"
_CLOSED: Final = "Channel is closed."


class _MultiCallable(Method):
    """``interceptors`` is the channel's own list, to which libraries append after they have created their stubs."""

    _intercepted: type[InterceptedCall]

    def __init__(self, channel: Channel, interceptors: list[Any], method: str | bytes, *serializers: Any) -> None:
        super().__init__(channel, method, *serializers)
        self._interceptors = interceptors

    def _create(self, exchange: AioExchange, request: Any) -> Any:
        raise NotImplementedError

    def _start(self, request: Any, timeout: Any, metadata: Any, credentials: Any, ready: Any, compression: Any) -> Any:
        if self._channel._closing:
            raise UsageError(_CLOSED)
        if credentials is not None and not (self._channel._local or self._channel._secure):
            raise UsageError("Call credentials are only valid on secure channels")
        if not self._interceptors:
            return self._create(AioExchange(self, timeout, metadata, credentials, ready, compression), request)
        details = _interceptor.ClientCallDetails(
            self._method, timeout, Metadata.from_tuple(metadata), credentials, ready
        )
        name = f"intercept_{self._cardinality.name.lower()}"
        chain = [getattr(interceptor, name) for interceptor in self._interceptors]
        return self._intercepted(chain, partial(self._invoke, compression), self._channel, details, request)

    def _invoke(self, compression: Compression | None, details: ClientCallDetails, request: Any) -> Any:
        if self._channel._closed:
            raise UsageError(_CLOSED)
        method = self
        if details.method != self._method:
            method = type(self)(
                self._channel, [], details.method, self._request_serializer, self._response_deserializer
            )
        options = details.timeout, details.metadata, details.credentials, details.wait_for_ready
        return self._create(AioExchange(method, *options, compression), request)


class _UnaryRequest(_MultiCallable):
    def __call__(
        self,
        request: Any,
        *,
        timeout: float | None = None,
        metadata: MetadataType | None = None,
        credentials: CallCredentials | None = None,
        wait_for_ready: bool | None = None,
        compression: Compression | None = None,
    ) -> Any:
        return self._start(request, timeout, metadata, credentials, wait_for_ready, compression)


class _StreamRequest(_MultiCallable):
    def __call__(
        self,
        request_iterator: RequestIterableType | None = None,
        timeout: float | None = None,
        metadata: MetadataType | None = None,
        credentials: CallCredentials | None = None,
        wait_for_ready: bool | None = None,
        compression: Compression | None = None,
    ) -> Any:
        return self._start(request_iterator, timeout, metadata, credentials, wait_for_ready, compression)


class UnaryUnaryMultiCallable(_UnaryRequest, base.UnaryUnaryMultiCallable[Any, Any]):
    _cardinality = Cardinality.UNARY_UNARY
    _intercepted = _interceptor.InterceptedUnaryUnaryCall

    def _create(self, exchange: AioExchange, request: Any) -> UnaryUnaryCall:
        exchange.start_with(request, park=True)
        return UnaryUnaryCall(exchange)


class UnaryStreamMultiCallable(_UnaryRequest, base.UnaryStreamMultiCallable[Any, Any]):
    _cardinality = Cardinality.UNARY_STREAM
    _intercepted = _interceptor.InterceptedUnaryStreamCall

    def _create(self, exchange: AioExchange, request: Any) -> UnaryStreamCall:
        exchange.start_with(request, park=False)
        return UnaryStreamCall(exchange)


class StreamUnaryMultiCallable(_StreamRequest, base.StreamUnaryMultiCallable[Any, Any]):
    _cardinality = Cardinality.STREAM_UNARY
    _intercepted = _interceptor.InterceptedStreamUnaryCall

    def _create(self, exchange: AioExchange, request: Any) -> StreamUnaryCall:
        return StreamUnaryCall(exchange, request)


class StreamStreamMultiCallable(_StreamRequest, base.StreamStreamMultiCallable[Any, Any]):
    _cardinality = Cardinality.STREAM_STREAM
    _intercepted = _interceptor.InterceptedStreamStreamCall

    def _create(self, exchange: AioExchange, request: Any) -> StreamStreamCall:
        return StreamStreamCall(exchange, request)


class Channel(base.Channel, CallMaker):
    """An aio channel. Native stubs can use it too; their calls bypass its grpcio interceptors.

    It belongs to the event loop of its first use. After that loop has closed, it reconnects in the next one.

    Args:
        native: The native channel.
        create: Creates another one. None if the application has opened ``native``.
        interceptors: Each is added to the list for the first kind that it implements, as in grpcio.
        security: The content of the channel's credentials. None for a wrapped channel.
    """

    _closing = True  # for __del__, if __init__ raises

    def __init__(
        self,
        native: client.Channel,
        create: Callable[[], client.Channel] | None,
        interceptors: Sequence[ClientInterceptor] | None,
        security: Security | None = None,
    ) -> None:
        self._unary_unary_interceptors: list[Any] = []
        self._unary_stream_interceptors: list[Any] = []
        self._stream_unary_interceptors: list[Any] = []
        self._stream_stream_interceptors: list[Any] = []
        for interceptor in interceptors or ():
            self._add_interceptor(interceptor)
        self._native = native
        self._create = create
        self._local = security is not None and security.local is not None
        self._secure = native.secure if security is None else security.tls is not None
        self._backend: EventLoop | None = None
        self._schedule: Callable[..., object] | None = None
        self._calls: set[AioExchange | _Chain] = set()
        self._idle = Signal()
        self._connecting: Background | None = None
        self._closing = self._closed = False

    def _add_interceptor(self, interceptor: object) -> None:
        lists = {
            _interceptor.UnaryUnaryClientInterceptor: self._unary_unary_interceptors,
            _interceptor.UnaryStreamClientInterceptor: self._unary_stream_interceptors,
            _interceptor.StreamUnaryClientInterceptor: self._stream_unary_interceptors,
            _interceptor.StreamStreamClientInterceptor: self._stream_stream_interceptors,
        }
        for kind, interceptors in lists.items():
            if isinstance(interceptor, kind):
                interceptors.append(interceptor)
                return
        kinds = ", ".join(kind.__name__ for kind in lists)
        raise ValueError(f"an interceptor must be one of {kinds}, not {type(interceptor).__name__}")

    def _open(self) -> client.Channel:
        """Return the native channel, opened on the running event loop."""
        backend = self._backend
        if self._closed or (backend is not None and not backend.has_ended()):
            return self._native
        self._backend, self._schedule = current_backend(), loop_caller()
        if self._create is not None:
            if backend is not None:
                self._native = self._create()
            Context().run(self._native.open_nowait)  # its tasks must not keep the first call's context variables
        return self._native

    def _bind(self) -> None:
        """Bind the channel to the running event loop, if there is one, so that a finalizer can reach that loop."""
        if any_loop_runs():
            self._open()

    def _call_soon(self, function: Callable[[], object]) -> None:
        """Schedule ``function()`` on the channel's event loop, if it has one. Thread-safe."""
        if self._schedule is not None:
            with suppress(RuntimeError):  # the loop has closed
                self._schedule(function)

    def _runs_elsewhere(self) -> bool:
        """Return whether the channel has an event loop that is neither closed nor running in this thread."""
        backend = self._backend
        return backend is not None and not backend.is_here() and not backend.has_ended()

    @property
    def _channel(self) -> SimpleNamespace:
        """The members of grpcio's C-level channel that programs use."""
        return SimpleNamespace(
            target=self._native.target.encode(),
            check_connectivity_state=lambda connect: self.get_state(connect).value[0],
        )

    def _forget(self, call: AioExchange | _Chain) -> None:
        self._calls.discard(call)
        if self._closing:
            self._idle.set()

    def request(self, *args: Any, **options: Any) -> client.ClientStream[Any, Any]:
        """Create a native call, like :meth:`orbit_net.client.Channel.request`. Native stubs use this."""
        if self._closing:
            raise UsageError(_CLOSED)
        call = self._open().request(*args, **options)
        call.on_end(self._keep_alive)
        return call

    def _keep_alive(self, *_: object) -> None:
        """As a hook of a native call, keep this channel from being collected and closed during that call."""

    def unary_unary(
        self,
        method: str,
        request_serializer: SerializingFunction | None = None,
        response_deserializer: DeserializingFunction | None = None,
        _registered_method: bool | None = False,
    ) -> UnaryUnaryMultiCallable:
        return UnaryUnaryMultiCallable(
            self, self._unary_unary_interceptors, method, request_serializer, response_deserializer
        )

    def unary_stream(
        self,
        method: str,
        request_serializer: SerializingFunction | None = None,
        response_deserializer: DeserializingFunction | None = None,
        _registered_method: bool | None = False,
    ) -> UnaryStreamMultiCallable:
        return UnaryStreamMultiCallable(
            self, self._unary_stream_interceptors, method, request_serializer, response_deserializer
        )

    def stream_unary(
        self,
        method: str,
        request_serializer: SerializingFunction | None = None,
        response_deserializer: DeserializingFunction | None = None,
        _registered_method: bool | None = False,
    ) -> StreamUnaryMultiCallable:
        return StreamUnaryMultiCallable(
            self, self._stream_unary_interceptors, method, request_serializer, response_deserializer
        )

    def stream_stream(
        self,
        method: str,
        request_serializer: SerializingFunction | None = None,
        response_deserializer: DeserializingFunction | None = None,
        _registered_method: bool | None = False,
    ) -> StreamStreamMultiCallable:
        return StreamStreamMultiCallable(
            self, self._stream_stream_interceptors, method, request_serializer, response_deserializer
        )

    def get_state(self, try_to_connect: bool = False) -> ChannelConnectivity:
        if self._closed:
            return ChannelConnectivity.SHUTDOWN
        state = self._native.state
        if try_to_connect and state is not Connectivity.READY and self._connecting is None:
            self._connecting = Background(self._connect)
        return ChannelConnectivity[state.name]

    async def _connect(self) -> None:
        try:
            with suppress(ConfigurationError):  # the channel was closed
                await self._open().wait_for_ready()
        finally:
            self._connecting = None

    @checkpoint_failures
    async def wait_for_state_change(self, last_observed_state: ChannelConnectivity) -> None:
        if self._closed:
            raise UsageError(_CLOSED)
        native = self._open()
        if self._connecting is not None:
            self._connecting.start()
        await native.wait_for_state_change(Connectivity[last_observed_state.name])

    async def channel_ready(self) -> None:
        try:
            await self._open().wait_for_ready()
        except ConfigurationError:
            if self._closed:
                raise UsageError(_CLOSED) from None
            raise

    async def close(self, grace: float | None = None) -> None:
        if grace is not None and grace < 0:
            raise ValueError(f"grace must not be negative, but is {grace}")
        self._closing = True
        if self._runs_elsewhere():  # that loop may be blocked until this returns
            self._call_soon(partial(Background, partial(self.close, grace)))
            return
        call, task = own_call.get()
        is_direct = task == id(current_backend().current_task())
        caller = (
            Caller(lambda: call in self._calls, is_direct, grace=float("inf"))
            if grace and call in self._calls
            else None
        )
        await run_close(partial(self._close, grace), caller)

    async def _close(self, grace: float | None) -> None:
        try:
            if grace:
                with anyio.move_on_after(grace):
                    while self._calls:
                        await self._idle.wait()
        finally:
            self._closed = True
            if self._backend is None or not self._backend.has_ended():
                for call in self._calls.copy():
                    call.cancel()
                await self._native.aclose()

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(self, exc_type: object, exc_val: Any, exc_tb: object) -> None:
        await exit_block(self.close(), exc_val)

    def __del__(self) -> None:
        if not self._closing and self._create is not None:
            self._call_soon(partial(Background, self._native.aclose))

    def __repr__(self) -> str:
        return f"<grpcio.aio.Channel of {self._native!r}>"


def _channel(target: str, security: Security, options: Any, compression: Any, interceptors: Any) -> Channel:
    create = channel_factory(target, security, options, compression, _USER_AGENT)
    return Channel(create(), create, interceptors, security)


def insecure_channel(
    target: str,
    options: ChannelArgumentType | None = None,
    compression: Compression | None = None,
    interceptors: Sequence[ClientInterceptor] | None = None,
) -> base.Channel:
    """Return a plaintext channel. See :func:`secure_channel` for the arguments."""
    return _channel(target, Security(), options, compression, interceptors)


def secure_channel(
    target: str,
    credentials: ChannelCredentials,
    options: ChannelArgumentType | None = None,
    compression: Compression | None = None,
    interceptors: Sequence[ClientInterceptor] | None = None,
) -> base.Channel:
    """Return a channel with credentials. It connects on first use; an invalid target fails its calls.

    Args:
        target: ``host:port`` or a gRPC target URI. The default port is 443.
        credentials: From a function such as ``ssl_channel_credentials``.
        options: Pairs of a channel option and its value. Unknown ones are ignored.
        compression: The default compression of requests.
        interceptors: Client interceptors, the first outermost.

    Raises:
        ValueError: An interceptor is of no known kind, or an option affects security and is not supported.
    """
    return _channel(target, security_of(credentials), options, compression, interceptors)
