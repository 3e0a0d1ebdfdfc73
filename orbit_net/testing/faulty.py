"""Fault injection for tests: a byte stream that breaks, ends or stalls at a chosen byte offset."""

from __future__ import annotations

from collections import deque
from dataclasses import dataclass
from typing import TYPE_CHECKING, Any, Final

import anyio
from anyio.abc import ByteStream

from orbit_net._base.public import set_module
from orbit_net._base.validation import Seconds, settle
from orbit_net._base.validation import seconds as a_time
from orbit_net.errors import ConfigurationError

if TYPE_CHECKING:
    from collections.abc import Callable, Iterable, Mapping

__all__ = ["Break", "End", "Fault", "FaultyStream", "Pause"]

_CHUNK: Final = 65_536


@set_module("orbit_net.testing")
@dataclass(frozen=True, slots=True)
class Fault:
    """The base class of faults that a :class:`FaultyStream` injects after ``at`` bytes in one direction."""

    at: int

    def __post_init__(self) -> None:
        if self.at < 0:
            raise ConfigurationError(f"{type(self).__name__}.at is {self.at!r}; it must not be negative")

    async def strike(self, stream: ByteStream) -> None:
        """Inject the fault into the underlying stream. An exception propagates from the read or write in progress.

        If it raises :class:`anyio.EndOfStream`, that direction stays closed. If it returns, the transfer continues.
        """
        raise NotImplementedError


@set_module("orbit_net.testing")
@dataclass(frozen=True, slots=True)
class Break(Fault):
    """A fault that drops the connection: it closes the stream and raises :class:`anyio.BrokenResourceError`.

    A frame that is being sent is truncated.
    """

    async def strike(self, stream: ByteStream) -> None:
        """Close the stream and raise :class:`anyio.BrokenResourceError`."""
        await anyio.aclose_forcefully(stream)
        raise anyio.BrokenResourceError


@set_module("orbit_net.testing")
@dataclass(frozen=True, slots=True)
class End(Fault):
    """A fault that simulates a graceful close by the peer: reads raise :class:`anyio.EndOfStream`.

    In the sending direction, further writes are discarded.
    """

    async def strike(self, stream: ByteStream) -> None:
        """Raise :class:`anyio.EndOfStream`."""
        raise anyio.EndOfStream


@set_module("orbit_net.testing")
@dataclass(frozen=True, slots=True)
class Pause(Fault):
    """A fault that stalls the stream for ``seconds`` of event loop time, or until the event ``until`` is set."""

    seconds: Seconds = a_time(0.0)
    until: anyio.Event | None = None

    def __post_init__(self) -> None:
        Fault.__post_init__(self)
        settle(self, "seconds", zero=True)

    async def strike(self, stream: ByteStream) -> None:
        """Wait until the pause is over."""
        if self.until is not None:
            await self.until.wait()
        else:
            await anyio.sleep(self.seconds)


@set_module("orbit_net.testing")
class FaultyStream(ByteStream):
    """A byte stream that injects faults into ``stream`` at given byte offsets.

    Each fault fires once. ``sent`` and ``received`` count the bytes passed. A cancelled :meth:`send` may have sent a
    part.

    Args:
        stream: The underlying stream.
        send: Faults in the sending direction.
        receive: Faults in the receiving direction.
        pieces: The maximum size of each read, to exercise a parser's chunk boundaries.

    Example: the client loses its connection at the 100th byte from the server::

        connector = MemoryConnector(tasks, accept, wrap=lambda stream: FaultyStream(stream, receive=[Break(99)]))
    """

    def __init__(
        self,
        stream: ByteStream,
        *,
        send: Iterable[Fault] = (),
        receive: Iterable[Fault] = (),
        pieces: int | None = None,
    ) -> None:
        if pieces is not None and pieces < 1:
            raise ConfigurationError(f"pieces is {pieces!r}; it must be at least 1")
        self.sent = 0
        self.received = 0
        self._stream = stream
        self._pieces = pieces
        self._of_send = deque(sorted(send, key=_place))
        self._of_receive = deque(sorted(receive, key=_place))
        self._buffer = b""
        self._over = False
        self._swallows = False

    async def send(self, item: bytes) -> None:
        """Send ``item``, injecting the faults whose offsets fall within it."""
        while not self._swallows:
            faults = self._of_send
            room = faults[0].at - self.sent if faults else len(item)
            if room >= len(item):
                await self._stream.send(item)
                self.sent += len(item)
                return
            if room > 0:
                await self._stream.send(item[:room])
                self.sent += room
                item = item[room:]
            try:
                await faults.popleft().strike(self._stream)
            except anyio.EndOfStream:
                self._swallows = True

    async def receive(self, max_bytes: int = _CHUNK) -> bytes:
        """Receive bytes up to the next fault, or inject that fault."""
        while self._of_receive and self._of_receive[0].at <= self.received:
            fault = self._of_receive.popleft()
            try:
                await fault.strike(self._stream)
            except anyio.EndOfStream:
                self._over = True
        if self._over:
            raise anyio.EndOfStream
        if not self._buffer:
            self._buffer = await self._stream.receive(max_bytes)
        limits = [max_bytes, len(self._buffer)]
        if self._pieces is not None:
            limits.append(self._pieces)
        # Not past the next fault: its byte must be the first of a later read.
        if self._of_receive:
            limits.append(self._of_receive[0].at - self.received)
        size = min(limits)
        data, self._buffer = self._buffer[:size], self._buffer[size:]
        self.received += size
        return data

    async def send_eof(self) -> None:
        """Close the sending direction."""
        await self._stream.send_eof()

    async def aclose(self) -> None:
        """Close the stream."""
        await self._stream.aclose()

    @property
    def extra_attributes(self) -> Mapping[Any, Callable[[], Any]]:
        """The underlying stream's attributes."""
        return self._stream.extra_attributes

    def __repr__(self) -> str:
        left = len(self._of_send) + len(self._of_receive)
        return f"<FaultyStream {self.sent} bytes sent, {self.received} received, {left} faults to come>"


def _place(fault: Fault) -> int:
    return fault.at
