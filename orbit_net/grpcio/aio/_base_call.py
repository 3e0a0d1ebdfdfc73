"""The abstract calls of ``grpc.aio``."""

from __future__ import annotations

from abc import ABC, abstractmethod
from typing import TYPE_CHECKING, Any, Generic

from orbit_net._base.public import set_module
from orbit_net.grpcio._typing import RequestType, ResponseType

if TYPE_CHECKING:
    from collections.abc import AsyncIterator, Generator

    from orbit_net.grpcio._types import StatusCode
    from orbit_net.grpcio.aio._metadata import Metadata
    from orbit_net.grpcio.aio._typing import DoneCallbackType, EOFType

public = set_module("orbit_net.grpcio.aio")


@public
class RpcContext(ABC):
    """The state of a call."""

    @abstractmethod
    def cancelled(self) -> bool:
        """Return whether the call was cancelled."""

    @abstractmethod
    def done(self) -> bool:
        """Return whether the call has ended."""

    @abstractmethod
    def time_remaining(self) -> float | None:
        """Return the seconds until the deadline, or None without one."""

    @abstractmethod
    def cancel(self) -> bool:
        """Cancel the call. Return False if it has already ended."""

    @abstractmethod
    def add_done_callback(self, callback: DoneCallbackType) -> None:
        """Call ``callback(call)`` when the call ends."""


@public
class Call(RpcContext):
    """The client's view of a call."""

    @abstractmethod
    async def initial_metadata(self) -> Metadata:
        """Wait for the response headers and return their metadata."""

    @abstractmethod
    async def trailing_metadata(self) -> Metadata:
        """Wait for the end of the call and return the metadata of the trailers."""

    @abstractmethod
    async def code(self) -> StatusCode:
        """Wait for the end of the call and return its status code."""

    @abstractmethod
    async def details(self) -> str:
        """Wait for the end of the call and return its status message."""

    @abstractmethod
    async def wait_for_connection(self) -> None:
        """Wait until the call has reached a server. Raises :class:`AioRpcError` if it has failed."""


@public
# Generic comes first, as in grpcio: google-api-core derives classes that depend on this order.
class UnaryUnaryCall(Generic[RequestType, ResponseType], Call):
    """A call with one request and one response."""

    @abstractmethod
    def __await__(self) -> Generator[Any, None, ResponseType]:
        """Wait for the response. Raises :class:`AioRpcError` if the call fails."""


@public
class UnaryStreamCall(Generic[RequestType, ResponseType], Call):
    """A call with one request and a stream of responses."""

    @abstractmethod
    def __aiter__(self) -> AsyncIterator[ResponseType]:
        """Iterate over the responses. Cannot be mixed with :meth:`read`."""

    @abstractmethod
    async def read(self) -> ResponseType | EOFType:
        """Return the next response, or ``EOF`` after the last."""


@public
class StreamUnaryCall(Generic[RequestType, ResponseType], Call):
    """A call with a stream of requests and one response."""

    @abstractmethod
    def __await__(self) -> Generator[Any, None, ResponseType]:
        """Wait for the response. Raises :class:`AioRpcError` if the call fails."""

    @abstractmethod
    async def write(self, request: RequestType) -> None:
        """Send a request. Only for a call without a request iterator."""

    @abstractmethod
    async def done_writing(self) -> None:
        """End the stream of requests. Idempotent."""


@public
class StreamStreamCall(Generic[RequestType, ResponseType], Call):
    """A call with a stream of requests and a stream of responses."""

    @abstractmethod
    def __aiter__(self) -> AsyncIterator[ResponseType]:
        """Iterate over the responses. Cannot be mixed with :meth:`read`."""

    @abstractmethod
    async def read(self) -> ResponseType | EOFType:
        """Return the next response, or ``EOF`` after the last."""

    @abstractmethod
    async def write(self, request: RequestType) -> None:
        """Send a request. Only for a call without a request iterator."""

    @abstractmethod
    async def done_writing(self) -> None:
        """End the stream of requests. Idempotent."""
