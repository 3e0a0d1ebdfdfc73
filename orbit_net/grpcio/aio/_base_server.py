"""The abstract server of ``grpc.aio``, its context and its interceptor."""

from __future__ import annotations

from abc import ABC, abstractmethod
from typing import TYPE_CHECKING, Any, Generic, NoReturn

from orbit_net._base.public import set_module
from orbit_net.grpcio._typing import RequestType, ResponseType

if TYPE_CHECKING:
    from collections.abc import Awaitable, Callable, Iterable, Mapping, Sequence

    from orbit_net.grpcio._interfaces import GenericRpcHandler, HandlerCallDetails, RpcMethodHandler, Status
    from orbit_net.grpcio._types import Compression, ServerCredentials, StatusCode
    from orbit_net.grpcio.aio._typing import DoneCallbackType, EOFType, MetadataType

public = set_module("orbit_net.grpcio.aio")


@public
class Server(ABC):
    """A server whose handlers run on the event loop."""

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
    async def start(self) -> None:
        """Start accepting calls. A server starts only once."""

    @abstractmethod
    async def stop(self, grace: float | None) -> None:
        """Reject new calls, and cancel open ones after ``grace`` seconds."""

    @abstractmethod
    async def wait_for_termination(self, timeout: float | None = None) -> bool:
        """Wait until the server has stopped. Return True if ``timeout`` expired first."""


@public
class ServicerContext(ABC, Generic[RequestType, ResponseType]):
    """The server's view of a call, passed to its handler."""

    @abstractmethod
    async def read(self) -> RequestType | EOFType:
        """Return the next request, or ``EOF`` after the last."""

    @abstractmethod
    async def write(self, message: ResponseType) -> None:
        """Send a response."""

    @abstractmethod
    def invocation_metadata(self) -> Any:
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
    async def send_initial_metadata(self, initial_metadata: MetadataType) -> None:
        """Send the response headers now. Otherwise they precede the first response."""

    @abstractmethod
    def set_trailing_metadata(self, trailing_metadata: MetadataType) -> None:
        """Set the metadata of the trailers."""

    @abstractmethod
    async def abort(self, code: StatusCode, details: str = "", trailing_metadata: MetadataType = ()) -> NoReturn:
        """End the call with a status other than OK, by raising an exception."""

    @abstractmethod
    async def abort_with_status(self, status: Status) -> NoReturn:
        """End the call with ``status``, by raising an exception."""

    @abstractmethod
    def set_code(self, code: StatusCode) -> None:
        """Set the status code with which the call will end."""

    @abstractmethod
    def set_details(self, details: str) -> None:
        """Set the status message with which the call will end."""

    @abstractmethod
    def set_compression(self, compression: Compression) -> None:
        """Set the compression of the responses."""

    @abstractmethod
    def disable_next_message_compression(self) -> None:
        """Send the next response uncompressed."""

    def trailing_metadata(self) -> Any:
        """Return the trailing metadata set so far."""
        raise NotImplementedError

    def code(self) -> Any:
        """Return the status code set so far."""
        raise NotImplementedError

    def details(self) -> Any:
        """Return the status message set so far."""
        raise NotImplementedError

    def time_remaining(self) -> float | None:
        """Return the seconds until the deadline, or None without one."""
        raise NotImplementedError

    def add_done_callback(self, callback: DoneCallbackType) -> None:
        """Call ``callback(context)`` when the call ends."""
        raise NotImplementedError

    def cancelled(self) -> bool:
        """Return whether the call was cancelled."""
        raise NotImplementedError

    def done(self) -> bool:
        """Return whether the call has ended."""
        raise NotImplementedError


@public
class ServerInterceptor(ABC):
    """Intercepts the choice of a handler for each incoming call."""

    @abstractmethod
    async def intercept_service(
        self,
        continuation: Callable[[HandlerCallDetails], Awaitable[RpcMethodHandler | None]],
        handler_call_details: HandlerCallDetails,
    ) -> RpcMethodHandler | None:
        """Return the handler of the call, usually the result of ``continuation`` or a wrapper of it."""
