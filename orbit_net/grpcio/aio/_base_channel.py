"""The abstract channel of ``grpc.aio`` and its callables."""

from __future__ import annotations

from abc import ABC, abstractmethod
from typing import TYPE_CHECKING, Any, Generic, Self

from orbit_net._base.public import set_module
from orbit_net.grpcio._typing import RequestType, ResponseType

if TYPE_CHECKING:
    from orbit_net.grpcio._types import CallCredentials, ChannelConnectivity, Compression
    from orbit_net.grpcio.aio import _base_call
    from orbit_net.grpcio.aio._typing import (
        DeserializingFunction,
        MetadataType,
        RequestIterableType,
        SerializingFunction,
    )

public = set_module("orbit_net.grpcio.aio")


@public
class UnaryUnaryMultiCallable(ABC, Generic[RequestType, ResponseType]):
    """Calls a method with one request and one response."""

    @abstractmethod
    def __call__(
        self,
        request: RequestType,
        *,
        timeout: float | None = None,
        metadata: MetadataType | None = None,
        credentials: CallCredentials | None = None,
        wait_for_ready: bool | None = None,
        compression: Compression | None = None,
    ) -> _base_call.UnaryUnaryCall[RequestType, ResponseType]:
        """Start a call and return it without waiting."""


@public
class UnaryStreamMultiCallable(ABC, Generic[RequestType, ResponseType]):
    """Calls a method with one request and a stream of responses."""

    @abstractmethod
    def __call__(
        self,
        request: RequestType,
        *,
        timeout: float | None = None,
        metadata: MetadataType | None = None,
        credentials: CallCredentials | None = None,
        wait_for_ready: bool | None = None,
        compression: Compression | None = None,
    ) -> _base_call.UnaryStreamCall[RequestType, ResponseType]:
        """Start a call and return it without waiting."""


@public
class StreamUnaryMultiCallable(ABC, Generic[RequestType, ResponseType]):
    """Calls a method with a stream of requests and one response."""

    @abstractmethod
    def __call__(
        self,
        request_iterator: RequestIterableType | None = None,
        timeout: float | None = None,
        metadata: MetadataType | None = None,
        credentials: CallCredentials | None = None,
        wait_for_ready: bool | None = None,
        compression: Compression | None = None,
    ) -> _base_call.StreamUnaryCall[RequestType, ResponseType]:
        """Start a call and return it without waiting."""


@public
class StreamStreamMultiCallable(ABC, Generic[RequestType, ResponseType]):
    """Calls a method with a stream of requests and a stream of responses."""

    @abstractmethod
    def __call__(
        self,
        request_iterator: RequestIterableType | None = None,
        timeout: float | None = None,
        metadata: MetadataType | None = None,
        credentials: CallCredentials | None = None,
        wait_for_ready: bool | None = None,
        compression: Compression | None = None,
    ) -> _base_call.StreamStreamCall[RequestType, ResponseType]:
        """Start a call and return it without waiting."""


@public
class Channel(ABC):
    """A virtual connection to a target. As an async context manager, it closes on exit."""

    @abstractmethod
    async def __aenter__(self) -> Self:
        """Return the channel."""

    @abstractmethod
    async def __aexit__(self, exc_type: object, exc_val: object, exc_tb: object) -> None:
        """Close the channel."""

    @abstractmethod
    async def close(self, grace: float | None = None) -> None:
        """Reject new calls, cancel open ones after ``grace`` seconds, and close the channel. Idempotent."""

    @abstractmethod
    def get_state(self, try_to_connect: bool = False) -> ChannelConnectivity:
        """Return the connectivity state. With ``try_to_connect``, an idle channel starts connecting."""

    @abstractmethod
    async def wait_for_state_change(self, last_observed_state: ChannelConnectivity) -> None:
        """Wait until the connectivity state differs from ``last_observed_state``."""

    @abstractmethod
    async def channel_ready(self) -> None:
        """Connect, and wait until the channel is READY."""

    @abstractmethod
    def unary_unary(
        self,
        method: str,
        request_serializer: SerializingFunction | None = None,
        response_deserializer: DeserializingFunction | None = None,
        _registered_method: bool | None = False,
    ) -> UnaryUnaryMultiCallable[Any, Any]:
        """Return the callable for a method with one request and one response."""

    @abstractmethod
    def unary_stream(
        self,
        method: str,
        request_serializer: SerializingFunction | None = None,
        response_deserializer: DeserializingFunction | None = None,
        _registered_method: bool | None = False,
    ) -> UnaryStreamMultiCallable[Any, Any]:
        """Return the callable for a method with one request and a stream of responses."""

    @abstractmethod
    def stream_unary(
        self,
        method: str,
        request_serializer: SerializingFunction | None = None,
        response_deserializer: DeserializingFunction | None = None,
        _registered_method: bool | None = False,
    ) -> StreamUnaryMultiCallable[Any, Any]:
        """Return the callable for a method with a stream of requests and one response."""

    @abstractmethod
    def stream_stream(
        self,
        method: str,
        request_serializer: SerializingFunction | None = None,
        response_deserializer: DeserializingFunction | None = None,
        _registered_method: bool | None = False,
    ) -> StreamStreamMultiCallable[Any, Any]:
        """Return the callable for a method with a stream of requests and a stream of responses."""
