"""Calls without an explicit channel, as the static methods of generated service classes make them."""

from __future__ import annotations

from functools import lru_cache
from typing import TYPE_CHECKING, Any, Final

from orbit_net.grpcio._channel import secure_channel
from orbit_net.grpcio._credentials import insecure_channel_credentials, ssl_channel_credentials

if TYPE_CHECKING:
    from collections.abc import Iterator, Sequence

    from orbit_net.grpcio._interfaces import Channel
    from orbit_net.grpcio._types import CallCredentials, ChannelCredentials, Compression
    from orbit_net.grpcio._typing import ChannelArgumentType, DeserializingFunction, MetadataType, SerializingFunction

_DEFAULT_TIMEOUT: Final = 60.0
_INSECURE: Final = insecure_channel_credentials()
_TLS: Final = ssl_channel_credentials()

_cached_channel = lru_cache(maxsize=256)(secure_channel)
"""An evicted channel is closed by the garbage collector, once its calls have ended."""


def _channel(
    target: str,
    options: Sequence[ChannelArgumentType],
    credentials: ChannelCredentials | None,
    insecure: bool,
    compression: Compression | None,
) -> Channel:
    if insecure and credentials is not None:
        raise ValueError("insecure=True cannot be combined with channel_credentials")
    chosen = _INSECURE if insecure else credentials or _TLS
    return _cached_channel(target, chosen, tuple(map(tuple, options or ())), compression)


def unary_unary(
    request: Any,
    target: str,
    method: str,
    request_serializer: SerializingFunction | None = None,
    response_deserializer: DeserializingFunction | None = None,
    options: Sequence[ChannelArgumentType] = (),
    channel_credentials: ChannelCredentials | None = None,
    insecure: bool = False,
    call_credentials: CallCredentials | None = None,
    compression: Compression | None = None,
    wait_for_ready: bool | None = None,
    timeout: float | None = _DEFAULT_TIMEOUT,
    metadata: MetadataType | None = None,
    _registered_method: bool | None = False,
) -> Any:
    """Make a unary-unary call on a cached channel. By default it uses TLS and waits for the channel to be ready."""
    channel = _channel(target, options, channel_credentials, insecure, compression)
    call = channel.unary_unary(method, request_serializer, response_deserializer)
    return call(request, timeout, metadata, call_credentials, wait_for_ready is None or wait_for_ready)


def unary_stream(
    request: Any,
    target: str,
    method: str,
    request_serializer: SerializingFunction | None = None,
    response_deserializer: DeserializingFunction | None = None,
    options: Sequence[ChannelArgumentType] = (),
    channel_credentials: ChannelCredentials | None = None,
    insecure: bool = False,
    call_credentials: CallCredentials | None = None,
    compression: Compression | None = None,
    wait_for_ready: bool | None = None,
    timeout: float | None = _DEFAULT_TIMEOUT,
    metadata: MetadataType | None = None,
    _registered_method: bool | None = False,
) -> Any:
    """Make a unary-stream call on a cached channel. By default it uses TLS and waits for the channel to be ready."""
    channel = _channel(target, options, channel_credentials, insecure, compression)
    call = channel.unary_stream(method, request_serializer, response_deserializer)
    return call(request, timeout, metadata, call_credentials, wait_for_ready is None or wait_for_ready)


def stream_unary(
    request_iterator: Iterator[Any],
    target: str,
    method: str,
    request_serializer: SerializingFunction | None = None,
    response_deserializer: DeserializingFunction | None = None,
    options: Sequence[ChannelArgumentType] = (),
    channel_credentials: ChannelCredentials | None = None,
    insecure: bool = False,
    call_credentials: CallCredentials | None = None,
    compression: Compression | None = None,
    wait_for_ready: bool | None = None,
    timeout: float | None = _DEFAULT_TIMEOUT,
    metadata: MetadataType | None = None,
    _registered_method: bool | None = False,
) -> Any:
    """Make a stream-unary call on a cached channel. By default it uses TLS and waits for the channel to be ready."""
    channel = _channel(target, options, channel_credentials, insecure, compression)
    call = channel.stream_unary(method, request_serializer, response_deserializer)
    return call(request_iterator, timeout, metadata, call_credentials, wait_for_ready is None or wait_for_ready)


def stream_stream(
    request_iterator: Iterator[Any],
    target: str,
    method: str,
    request_serializer: SerializingFunction | None = None,
    response_deserializer: DeserializingFunction | None = None,
    options: Sequence[ChannelArgumentType] = (),
    channel_credentials: ChannelCredentials | None = None,
    insecure: bool = False,
    call_credentials: CallCredentials | None = None,
    compression: Compression | None = None,
    wait_for_ready: bool | None = None,
    timeout: float | None = _DEFAULT_TIMEOUT,
    metadata: MetadataType | None = None,
    _registered_method: bool | None = False,
) -> Any:
    """Make a stream-stream call on a cached channel. By default it uses TLS and waits for the channel to be ready."""
    channel = _channel(target, options, channel_credentials, insecure, compression)
    call = channel.stream_stream(method, request_serializer, response_deserializer)
    return call(request_iterator, timeout, metadata, call_credentials, wait_for_ready is None or wait_for_ready)
