"""Calls without an explicit channel, as the static methods of generated service classes make them."""

from __future__ import annotations

from functools import lru_cache
from typing import TYPE_CHECKING, Any, Final

from orbit_net.grpcio._channel import secure_channel
from orbit_net.grpcio._credentials import insecure_channel_credentials, ssl_channel_credentials

if TYPE_CHECKING:
    from collections.abc import Callable, Iterator, Sequence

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


def _named(function: Callable[..., Any], kind: str) -> Callable[..., Any]:
    function.__name__ = function.__qualname__ = kind  # pickle finds a function by its name
    function.__doc__ = (
        f"Make a {kind.replace('_', '-')} call on a cached channel. "
        "By default it uses TLS and waits for the channel to be ready."
    )
    return function


def _with_request(kind: str) -> Callable[..., Any]:
    def invoke(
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
        channel = _channel(target, options, channel_credentials, insecure, compression)
        call = getattr(channel, kind)(method, request_serializer, response_deserializer)
        return call(request, timeout, metadata, call_credentials, wait_for_ready is None or wait_for_ready)

    return _named(invoke, kind)


def _with_iterator(kind: str) -> Callable[..., Any]:
    def invoke(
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
        channel = _channel(target, options, channel_credentials, insecure, compression)
        call = getattr(channel, kind)(method, request_serializer, response_deserializer)
        return call(request_iterator, timeout, metadata, call_credentials, wait_for_ready is None or wait_for_ready)

    return _named(invoke, kind)


unary_unary = _with_request("unary_unary")
unary_stream = _with_request("unary_stream")
stream_unary = _with_iterator("stream_unary")
stream_stream = _with_iterator("stream_stream")
