"""Type aliases of ``grpc.aio``."""

from __future__ import annotations

from collections.abc import AsyncIterable, Callable, Iterable, Sequence
from typing import Any

from orbit_net.grpcio._cython.cygrpc import _EOF
from orbit_net.grpcio._typing import DeserializingFunction, RequestType, ResponseType, SerializingFunction
from orbit_net.grpcio.aio._metadata import Metadata, MetadataKey, MetadataValue

__all__ = [
    "ChannelArgumentType",
    "DeserializingFunction",
    "DoneCallbackType",
    "EOFType",
    "Metadata",
    "MetadataKey",
    "MetadataType",
    "MetadataValue",
    "MetadatumType",
    "RequestIterableType",
    "RequestType",
    "ResponseIterableType",
    "ResponseType",
    "SerializingFunction",
]

MetadatumType = tuple[MetadataKey, MetadataValue]
MetadataType = Metadata | Sequence[MetadatumType]
ChannelArgumentType = Sequence[tuple[str, Any]]
EOFType = _EOF
DoneCallbackType = Callable[[Any], object]
RequestIterableType = Iterable[Any] | AsyncIterable[Any]
ResponseIterableType = AsyncIterable[Any]
