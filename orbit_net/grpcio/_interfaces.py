"""The abstract classes of the blocking API, for the client and the server."""

from __future__ import annotations

from abc import ABC, abstractmethod
from typing import TYPE_CHECKING, Any, NoReturn, Protocol, Self, runtime_checkable

from orbit_net.grpcio._types import public

if TYPE_CHECKING:
    from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
    from threading import Event
    from types import TracebackType

    from orbit_net.grpcio._types import CallCredentials, ChannelConnectivity, Compression, ServerCredentials, StatusCode
    from orbit_net.grpcio._typing import DeserializingFunction, MetadataType, SerializingFunction


@public
class Future(ABC):
    """A result that may not be available yet.

    The methods that wait raise :class:`FutureTimeoutError` after ``timeout`` seconds, and :class:`FutureCancelledError`
    if the future was cancelled.
    """

    @abstractmethod
    def cancel(self) -> bool:
        """Cancel the work without waiting. Return False if it has already finished."""

    @abstractmethod
    def cancelled(self) -> bool:
        """Return whether :meth:`cancel` ended the work."""

    @abstractmethod
    def running(self) -> bool:
        """Return whether the work is unfinished."""

    @abstractmethod
    def done(self) -> bool:
        """Return whether the work has finished or was cancelled."""

    @abstractmethod
    def result(self, timeout: float | None = None) -> Any:
        """Wait for the result and return it, or raise the failure."""

    @abstractmethod
    def exception(self, timeout: float | None = None) -> BaseException | None:
        """Wait for the end and return the failure, or None."""

    @abstractmethod
    def traceback(self, timeout: float | None = None) -> TracebackType | None:
        """Wait for the end and return the traceback of the failure, or None."""

    @abstractmethod
    def add_done_callback(self, fn: Callable[[Any], object]) -> None:
        """Call ``fn(future)`` at the end, or immediately if the future is done."""


@public
class Status(ABC):
    """A status code with its message and trailing metadata, for ``abort_with_status()``."""

    code: StatusCode
    details: str
    trailing_metadata: MetadataType


@public
class RpcContext(ABC):
    """The state of a call that both the client and the server can see."""

    @abstractmethod
    def is_active(self) -> bool:
        """Return whether the call is still in progress."""

    @abstractmethod
    def time_remaining(self) -> float | None:
        """Return the seconds until the deadline, or None without one."""

    @abstractmethod
    def cancel(self) -> Any:
        """Cancel the call, unless it has ended."""

    @abstractmethod
    def add_callback(self, callback: Callable[[], object]) -> bool:
        """Call ``callback()`` when the call ends. Return False, and never call it, if the call has ended."""


@public
class Call(RpcContext):
    """The client's view of a call."""

    @abstractmethod
    def initial_metadata(self) -> MetadataType:
        """Wait for the response headers and return their metadata."""

    @abstractmethod
    def trailing_metadata(self) -> MetadataType:
        """Wait for the end of the call and return the metadata of the trailers."""

    @abstractmethod
    def code(self) -> StatusCode:
        """Wait for the end of the call and return its status code."""

    @abstractmethod
    def details(self) -> str:
        """Wait for the end of the call and return its status message."""


@public
class ClientCallDetails(ABC):
    """The method and options of a call, as client interceptors receive and pass them on."""

    method: str
    timeout: float | None
    metadata: MetadataType | None
    credentials: CallCredentials | None
    wait_for_ready: bool | None
    compression: Compression | None


@public
class UnaryUnaryClientInterceptor(ABC):
    """Intercepts client calls with one request and one response."""

    @abstractmethod
    def intercept_unary_unary(
        self,
        continuation: Callable[[ClientCallDetails, Any], Any],
        client_call_details: ClientCallDetails,
        request: Any,
    ) -> Any:
        """Return a :class:`Call` that is also a future, usually the result of ``continuation``."""


@public
class UnaryStreamClientInterceptor(ABC):
    """Intercepts client calls with one request and a stream of responses."""

    @abstractmethod
    def intercept_unary_stream(
        self,
        continuation: Callable[[ClientCallDetails, Any], Any],
        client_call_details: ClientCallDetails,
        request: Any,
    ) -> Any:
        """Return a :class:`Call` that is also an iterator, usually the result of ``continuation``."""


@public
class StreamUnaryClientInterceptor(ABC):
    """Intercepts client calls with a stream of requests and one response."""

    @abstractmethod
    def intercept_stream_unary(
        self,
        continuation: Callable[[ClientCallDetails, Any], Any],
        client_call_details: ClientCallDetails,
        request_iterator: Iterator[Any],
    ) -> Any:
        """Return a :class:`Call` that is also a future, usually the result of ``continuation``."""


@public
class StreamStreamClientInterceptor(ABC):
    """Intercepts client calls with a stream of requests and a stream of responses."""

    @abstractmethod
    def intercept_stream_stream(
        self,
        continuation: Callable[[ClientCallDetails, Any], Any],
        client_call_details: ClientCallDetails,
        request_iterator: Iterator[Any],
    ) -> Any:
        """Return a :class:`Call` that is also an iterator, usually the result of ``continuation``."""


@public
class AuthMetadataContext(ABC):
    """The call for which an :class:`AuthMetadataPlugin` is invoked."""

    service_url: str
    method_name: str


@public
class AuthMetadataPluginCallback(ABC):
    """Receives the result of an :class:`AuthMetadataPlugin`."""

    def __call__(self, metadata: MetadataType | None, error: BaseException | None) -> None:
        """Continue the call with ``metadata``, or fail it with ``error``."""
        raise NotImplementedError


@public
class AuthMetadataPlugin(ABC):
    """Supplies the authentication metadata of each call."""

    def __call__(self, context: AuthMetadataContext, callback: AuthMetadataPluginCallback) -> None:
        """Call ``callback`` once, now or later and from any thread. Runs in a worker thread and may block."""
        raise NotImplementedError


@public
class UnaryUnaryMultiCallable(ABC):
    """Calls a method with one request and one response."""

    @abstractmethod
    def __call__(
        self,
        request: Any,
        timeout: float | None = None,
        metadata: MetadataType | None = None,
        credentials: CallCredentials | None = None,
        wait_for_ready: bool | None = None,
        compression: Compression | None = None,
    ) -> Any:
        """Make the call and return its response. Raises :class:`RpcError` if it fails."""

    @abstractmethod
    def with_call(
        self,
        request: Any,
        timeout: float | None = None,
        metadata: MetadataType | None = None,
        credentials: CallCredentials | None = None,
        wait_for_ready: bool | None = None,
        compression: Compression | None = None,
    ) -> tuple[Any, Call]:
        """Make the call and return its response with the finished :class:`Call`."""

    @abstractmethod
    def future(
        self,
        request: Any,
        timeout: float | None = None,
        metadata: MetadataType | None = None,
        credentials: CallCredentials | None = None,
        wait_for_ready: bool | None = None,
        compression: Compression | None = None,
    ) -> Any:
        """Start the call and return a :class:`Call` that is also a :class:`Future` of the response."""


@public
class UnaryStreamMultiCallable(ABC):
    """Calls a method with one request and a stream of responses."""

    @abstractmethod
    def __call__(
        self,
        request: Any,
        timeout: float | None = None,
        metadata: MetadataType | None = None,
        credentials: CallCredentials | None = None,
        wait_for_ready: bool | None = None,
        compression: Compression | None = None,
    ) -> Any:
        """Start the call and return a :class:`Call` that is also a future and an iterator of responses."""


@public
class StreamUnaryMultiCallable(ABC):
    """Calls a method with a stream of requests and one response."""

    @abstractmethod
    def __call__(
        self,
        request_iterator: Iterator[Any],
        timeout: float | None = None,
        metadata: MetadataType | None = None,
        credentials: CallCredentials | None = None,
        wait_for_ready: bool | None = None,
        compression: Compression | None = None,
    ) -> Any:
        """Make the call and return its response. Raises :class:`RpcError` if it fails."""

    @abstractmethod
    def with_call(
        self,
        request_iterator: Iterator[Any],
        timeout: float | None = None,
        metadata: MetadataType | None = None,
        credentials: CallCredentials | None = None,
        wait_for_ready: bool | None = None,
        compression: Compression | None = None,
    ) -> tuple[Any, Call]:
        """Make the call and return its response with the finished :class:`Call`."""

    @abstractmethod
    def future(
        self,
        request_iterator: Iterator[Any],
        timeout: float | None = None,
        metadata: MetadataType | None = None,
        credentials: CallCredentials | None = None,
        wait_for_ready: bool | None = None,
        compression: Compression | None = None,
    ) -> Any:
        """Start the call and return a :class:`Call` that is also a :class:`Future` of the response."""


@public
class StreamStreamMultiCallable(ABC):
    """Calls a method with a stream of requests and a stream of responses."""

    @abstractmethod
    def __call__(
        self,
        request_iterator: Iterator[Any],
        timeout: float | None = None,
        metadata: MetadataType | None = None,
        credentials: CallCredentials | None = None,
        wait_for_ready: bool | None = None,
        compression: Compression | None = None,
    ) -> Any:
        """Start the call and return a :class:`Call` that is also a future and an iterator of responses."""


@public
class Channel(ABC):
    """A virtual connection to a target. As a context manager, it closes on exit."""

    @abstractmethod
    def subscribe(self, callback: Callable[[ChannelConnectivity], object], try_to_connect: bool = False) -> None:
        """Call ``callback`` in another thread with the current connectivity state and with each change."""

    @abstractmethod
    def unsubscribe(self, callback: Callable[[ChannelConnectivity], object]) -> None:
        """Remove a callback that :meth:`subscribe` added."""

    @abstractmethod
    def unary_unary(
        self,
        method: str,
        request_serializer: SerializingFunction | None = None,
        response_deserializer: DeserializingFunction | None = None,
        _registered_method: bool | None = False,
    ) -> UnaryUnaryMultiCallable:
        """Return the callable for a method with one request and one response."""

    @abstractmethod
    def unary_stream(
        self,
        method: str,
        request_serializer: SerializingFunction | None = None,
        response_deserializer: DeserializingFunction | None = None,
        _registered_method: bool | None = False,
    ) -> UnaryStreamMultiCallable:
        """Return the callable for a method with one request and a stream of responses."""

    @abstractmethod
    def stream_unary(
        self,
        method: str,
        request_serializer: SerializingFunction | None = None,
        response_deserializer: DeserializingFunction | None = None,
        _registered_method: bool | None = False,
    ) -> StreamUnaryMultiCallable:
        """Return the callable for a method with a stream of requests and one response."""

    @abstractmethod
    def stream_stream(
        self,
        method: str,
        request_serializer: SerializingFunction | None = None,
        response_deserializer: DeserializingFunction | None = None,
        _registered_method: bool | None = False,
    ) -> StreamStreamMultiCallable:
        """Return the callable for a method with a stream of requests and a stream of responses."""

    @abstractmethod
    def close(self) -> None:
        """Close the channel and cancel its calls. Idempotent."""

    def __enter__(self) -> Self:
        """Return the channel."""
        raise NotImplementedError

    def __exit__(self, exc_type: object, exc_val: object, exc_tb: object) -> bool | None:
        """Close the channel."""
        raise NotImplementedError


@public
class ServicerContext(RpcContext):
    """The server's view of a call, passed to its handler."""

    @abstractmethod
    def invocation_metadata(self) -> MetadataType:
        """Return the metadata of the request."""

    @abstractmethod
    def peer(self) -> str:
        """Return the client's address, such as ``ipv4:127.0.0.1:50000``."""

    @abstractmethod
    def peer_identities(self) -> Iterable[bytes] | None:
        """Return the names in the client's certificate, or None if it is not authenticated."""

    @abstractmethod
    def peer_identity_key(self) -> str | None:
        """Return the key of :meth:`auth_context` that holds the identities, or None."""

    @abstractmethod
    def auth_context(self) -> Mapping[str, Iterable[bytes]]:
        """Return the security properties of the connection."""

    @abstractmethod
    def send_initial_metadata(self, initial_metadata: MetadataType) -> None:
        """Send the response headers now. Otherwise they precede the first response."""

    @abstractmethod
    def set_trailing_metadata(self, trailing_metadata: MetadataType) -> None:
        """Set the metadata of the trailers."""

    @abstractmethod
    def abort(self, code: StatusCode, details: str) -> NoReturn:
        """End the call with a status other than OK, by raising an exception."""

    @abstractmethod
    def abort_with_status(self, status: Status) -> NoReturn:
        """End the call with ``status``, by raising an exception."""

    @abstractmethod
    def set_code(self, code: StatusCode) -> None:
        """Set the status code with which the call will end."""

    @abstractmethod
    def set_details(self, details: str) -> None:
        """Set the status message with which the call will end."""

    def set_compression(self, compression: Compression) -> None:
        """Set the compression of the responses."""
        raise NotImplementedError

    def disable_next_message_compression(self) -> None:
        """Send the next response uncompressed."""
        raise NotImplementedError

    def trailing_metadata(self) -> Any:
        """Return the trailing metadata set so far."""
        raise NotImplementedError

    def code(self) -> Any:
        """Return the status code set so far."""
        raise NotImplementedError

    def details(self) -> Any:
        """Return the status message set so far."""
        raise NotImplementedError


@public
class RpcMethodHandler(ABC):
    """The implementation of one method. Of the four functions, only the one for its kind is set."""

    request_streaming: bool
    response_streaming: bool
    request_deserializer: DeserializingFunction | None
    response_serializer: SerializingFunction | None
    unary_unary: Callable[..., Any] | None
    unary_stream: Callable[..., Any] | None
    stream_unary: Callable[..., Any] | None
    stream_stream: Callable[..., Any] | None


@public
@runtime_checkable
class HandlerCallDetails(Protocol):
    """The method and metadata of an incoming call."""

    method: str
    invocation_metadata: Any


@public
class GenericRpcHandler(ABC):
    """Chooses the handler of each incoming call."""

    @abstractmethod
    def service(self, handler_call_details: HandlerCallDetails) -> RpcMethodHandler | None:
        """Return the handler of the call, or None to leave it to others."""


@public
class ServiceRpcHandler(GenericRpcHandler):
    """A :class:`GenericRpcHandler` for the methods of one service."""

    @abstractmethod
    def service_name(self) -> str:
        """Return the full name of the service."""


@public
class ServerInterceptor(ABC):
    """Intercepts the choice of a handler for each incoming call."""

    @abstractmethod
    def intercept_service(
        self,
        continuation: Callable[[HandlerCallDetails], RpcMethodHandler | None],
        handler_call_details: HandlerCallDetails,
    ) -> RpcMethodHandler | None:
        """Return the handler of the call, usually the result of ``continuation`` or a wrapper of it."""


@public
class Server(ABC):
    """A server whose handlers run in a thread pool."""

    @abstractmethod
    def add_generic_rpc_handlers(self, generic_rpc_handlers: Sequence[GenericRpcHandler]) -> None:
        """Add objects that choose the handlers of calls."""

    def add_registered_method_handlers(
        self, service_name: str, method_handlers: Mapping[str, RpcMethodHandler]
    ) -> None:
        """Add the handlers of a service by method name. They take precedence over generic handlers."""

    @abstractmethod
    def add_insecure_port(self, address: str) -> int:
        """Bind a plaintext port before the server starts, and return its number."""

    @abstractmethod
    def add_secure_port(self, address: str, server_credentials: ServerCredentials) -> int:
        """Bind a port with credentials before the server starts, and return its number."""

    @abstractmethod
    def start(self) -> None:
        """Start accepting calls. A server starts only once."""

    @abstractmethod
    def stop(self, grace: float | None) -> Event:
        """Reject new calls, and cancel open ones after ``grace`` seconds. The event is set at the end."""

    def wait_for_termination(self, timeout: float | None = None) -> bool:
        """Wait until the server has stopped. Return True if ``timeout`` expired first."""
        raise NotImplementedError
