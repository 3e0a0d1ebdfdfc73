"""Type aliases of the blocking API."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Sequence
from typing import Any, TypeVar

RequestType = TypeVar("RequestType")
ResponseType = TypeVar("ResponseType")
SerializingFunction = Callable[[Any], bytes]
DeserializingFunction = Callable[[bytes], Any]
MetadataType = Sequence[tuple[str, str | bytes]]
ChannelArgumentType = tuple[str, Any]
DoneCallbackType = Callable[[Any], object]
NullaryCallbackType = Callable[[], object]
RequestIterableType = Iterable[Any]
ResponseIterableType = Iterable[Any]
