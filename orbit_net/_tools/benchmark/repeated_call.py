"""The call that a benchmark repeats: one gRPC method with pre-encoded request messages."""

from __future__ import annotations

from dataclasses import dataclass
from itertools import count, cycle, islice
from typing import TYPE_CHECKING, Any, Final

import anyio
from grpclib.const import Cardinality

from orbit_net._base.aio.backend import clock
from orbit_net._base.public import set_module
from orbit_net._base.validation import (
    OptionalSeconds,
    Seconds,
    invalid_argument,
    optional_seconds,
    seconds,
    settle,
    whole,
)
from orbit_net._rpc.client.stub import reply_to
from orbit_net.errors import ConfigurationError

if TYPE_CHECKING:
    from collections.abc import AsyncIterator, Mapping, Sequence

    from orbit_net.client import Channel, ClientStream, MetadataLike


@set_module("orbit_net.benchmark")
@dataclass(frozen=True, slots=True, kw_only=True)
class StreamLimits:
    """Limits on the length of each streaming call in a benchmark. Reaching a limit is not an error.

    ``messages`` is the number of messages to send, repeating the given ones if necessary. After ``duration`` seconds no
    more are sent. For a server-streaming method, both limit the received messages instead. ``interval`` is the delay in
    seconds between sent messages.
    """

    messages: int | None = None
    duration: OptionalSeconds = optional_seconds(None)
    interval: Seconds = seconds(0.0)

    def __post_init__(self) -> None:
        whole("StreamLimits.messages", self.messages, 1, optional=True)
        settle(self, "duration", optional=True)
        settle(self, "interval", zero=True)


@set_module("orbit_net.benchmark")
class RepeatedCall:
    """Calls one gRPC method for a benchmark :class:`~orbit_net.benchmark.Run`. Calls are never retried.

    Args:
        channels: The channels over which the callers are spread. Their codec must pass ``bytes`` through.
        path: The method, as ``/package.Service/Method``.
        cardinality: Which sides of the method stream.
        messages: Encoded requests. A client-streaming call sends all; other calls take one each, round-robin.
        timeout: The timeout of each call, in seconds.
        metadata: The request metadata of each call.
        limits: Limits on streaming calls.
    """

    def __init__(
        self,
        channels: Sequence[Channel],
        path: str,
        cardinality: Cardinality,
        messages: Sequence[bytes],
        *,
        timeout: float | None = 20.0,
        metadata: MetadataLike | None = None,
        limits: StreamLimits | None = None,
    ) -> None:
        if not channels:
            raise invalid_argument("channels", channels, "at least one")
        if not messages and not cardinality.value[0]:
            raise ConfigurationError(f"{path} needs one request message, but none was given")
        self._channels = channels
        self._path = path
        self._cardinality = cardinality
        self._messages = messages
        self._options: dict[str, Any] = {"timeout": timeout, "metadata": metadata, "retry": False}
        self._limits = limits or StreamLimits()
        self._call = getattr(self, _CALLS[cardinality])

    async def __call__(self, caller: int, number: int) -> None:
        """Make one complete call. Raises :class:`~orbit_net.errors.RpcError` unless its status is OK."""
        channel = self._channels[caller % len(self._channels)]
        await self._call(channel.request(self._path, self._cardinality, bytes, bytes, **self._options), number)

    def _message(self, number: int) -> bytes:
        return self._messages[number % len(self._messages)]

    async def _unary(self, call: ClientStream[bytes, bytes], number: int) -> None:
        await reply_to(call, self._message(number))

    async def _client_stream(self, call: ClientStream[bytes, bytes], _: int) -> None:
        await call.reply_to(self._requests())

    async def _server_stream(self, call: ClientStream[bytes, bytes], number: int) -> None:
        most = self._limits.messages
        async with call:
            with anyio.move_on_after(self._limits.duration):
                await call.send_message(self._message(number), end=True)
                for received in count(1):
                    if await call.recv_message() is None or received == most:
                        break

    async def _full_duplex(self, call: ClientStream[bytes, bytes], _: int) -> None:
        async with call:
            await call.send_request()
            call.start_sender(self._requests())
            while await call.recv_message() is not None:
                pass

    async def _requests(self) -> AsyncIterator[bytes]:
        now, limits = clock(), self._limits
        until = None if limits.duration is None else now() + limits.duration
        repeated = limits.messages is not None or until is not None
        messages = cycle(self._messages) if repeated else iter(self._messages)
        for place, message in enumerate(islice(messages, limits.messages)):
            if place and limits.interval:
                await anyio.sleep(limits.interval)
            if until is not None and now() >= until:
                return
            yield message


_CALLS: Final[Mapping[Cardinality, str]] = {
    Cardinality.UNARY_UNARY: "_unary",
    Cardinality.STREAM_UNARY: "_client_stream",
    Cardinality.UNARY_STREAM: "_server_stream",
    Cardinality.STREAM_STREAM: "_full_duplex",
}
