"""A client that repeats an input: ``python -m benchmarks.isolation.sender INPUT PORT CALLS``, on loopback.

It writes HTTP/2 frames itself, since a library would neither send these inputs nor keep up with a server. It obeys flow
control, stops sending on a stream that the server has ended, and reconnects after a connection was closed. It
announces no limit on header lists, so a server may send a status message of any length.

The process writes a line of JSON when it starts to send, and answers each line of its input with its ``Progress``.
"""

from __future__ import annotations

import asyncio
import gc
import json
import struct
import sys
from collections import Counter
from contextlib import suppress
from dataclasses import dataclass, field, replace
from functools import lru_cache
from itertools import count

import hpack

from .inputs import ALL, Input

_DATA, _HEADERS, _RST_STREAM, _SETTINGS, _PING, _WINDOW_UPDATE = 0, 1, 3, 4, 6, 8
_END_STREAM, _ACK, _END_HEADERS = 1, 1, 4
_HEADER_TABLE_SIZE, _INITIAL_WINDOW_SIZE = 1, 4
_CANCEL = 8
_PREFACE = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n"
_DEFAULT_WINDOW, _MAX_WINDOW = 65_535, 2**31 - 1
_CHUNK = 16_384
"""Bytes of a request per write: the largest frame that every server accepts."""
_SOURCE = "127.0.0.2"
"""Not the address of other clients, because a server limits the connections of each address."""
_RECONNECT_DELAY = 0.1


@dataclass(slots=True)
class Progress:
    sent: int = 0
    """Bytes of requests."""
    outcomes: Counter[str] = field(default_factory=Counter)
    """Finished calls by gRPC status, else by HTTP status, or as ``long trailers``, ``reset`` or ``disconnected``."""


@dataclass(slots=True)
class _Stream:
    credit: int = 0
    """The send window, less the connection's initial window size."""
    outcome: str = "reset"
    ended: bool = False
    changed: asyncio.Event = field(default_factory=asyncio.Event)


def _frame(kind: int, flags: int, stream_id: int, payload: bytes = b"") -> bytes:
    return struct.pack(">IBI", len(payload) << 8 | kind, flags, stream_id) + payload


def _header_block(request: Input, token: str | None) -> bytes:
    headers = {":method": "POST", ":scheme": "http", ":path": request.path, ":authority": "localhost"}
    headers |= {"content-type": "application/json" if request.json else "application/grpc", "te": "trailers"}
    if request.compressed:
        headers["content-encoding" if request.json else "grpc-encoding"] = "gzip"
    if token is not None:
        headers["authorization"] = f"Bearer {token}"
    # Without indexing, the same block serves every call.
    return hpack.Encoder().encode([hpack.NeverIndexedHeaderTuple(*pair) for pair in headers.items()], huffman=False)


@lru_cache(64)
def _status(block: bytes) -> str:
    """Return the status in a header block. The connection has no dynamic table, so each block stands alone."""
    headers = dict(hpack.Decoder().decode(block))
    return headers.get("grpc-status") or headers.get(":status", "long trailers")


class _Connection:
    """The streams and send windows of one connection."""

    def __init__(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter, progress: Progress) -> None:
        self._reader, self._writer, self._progress = reader, writer, progress
        self._ids = count(1, 2)
        self._streams: dict[int, _Stream] = {}
        self._window = self._initial_window = _DEFAULT_WINDOW
        self._blocked: list[_Stream] = []
        """Streams that wait for the connection's window."""
        settings = _frame(
            _SETTINGS, 0, 0, struct.pack(">HIHI", _HEADER_TABLE_SIZE, 0, _INITIAL_WINDOW_SIZE, _MAX_WINDOW)
        )
        writer.write(_PREFACE + settings + _frame(_WINDOW_UPDATE, 0, 0, (_MAX_WINDOW - _DEFAULT_WINDOW).to_bytes(4)))

    async def repeat(self, request: Input, headers: bytes, body: bytes) -> None:
        """Make one call after another."""
        for stream_id in self._ids:
            stream = self._streams[stream_id] = _Stream()
            self._writer.write(_frame(_HEADERS, _END_HEADERS, stream_id, headers))
            await self._send_body(stream_id, body, request.frame_size)
            is_complete = request.share == 1 and not stream.ended
            if is_complete:
                self._writer.write(_frame(_DATA, _END_STREAM, stream_id))
            while not stream.ended:
                stream.changed.clear()
                await stream.changed.wait()
            if not is_complete and stream.outcome != "reset":
                self._writer.write(_frame(_RST_STREAM, 0, stream_id, _CANCEL.to_bytes(4)))
            del self._streams[stream_id]
            self._progress.outcomes[stream.outcome] += 1

    async def _send_body(self, stream_id: int, body: bytes, frame_size: int) -> None:
        stream, position = self._streams[stream_id], 0
        while position < len(body) and not stream.ended:
            size = min(_CHUNK, len(body) - position, self._window, self._initial_window + stream.credit)
            if size <= 0:
                if self._window <= 0:
                    self._blocked.append(stream)
                stream.changed.clear()
                await stream.changed.wait()
                continue
            starts = range(position, position + size, frame_size)
            position += size
            pieces = (body[start : min(start + frame_size, position)] for start in starts)
            self._writer.write(b"".join(_frame(_DATA, 0, stream_id, piece) for piece in pieces))
            self._window -= size
            stream.credit -= size
            self._progress.sent += size
            await self._writer.drain()

    async def receive(self) -> None:
        """Process the server's frames. Raises ``EOFError`` or ``OSError`` when the connection ends."""
        while True:
            kind, flags, stream_id, payload = await self._read_frame()
            while kind == _HEADERS and not flags & _END_HEADERS:
                flags |= (await self._read_frame())[1]  # CONTINUATION: decoding megabytes would slow the sender down
                payload = b""
            if stream_id:
                self._on_stream_frame(kind, flags, self._streams.get(stream_id, _Stream()), payload)
            elif kind == _WINDOW_UPDATE:
                self._window += int.from_bytes(payload)
                while self._blocked:
                    self._blocked.pop().changed.set()
            elif kind == _PING and not flags & _ACK:
                self._writer.write(_frame(_PING, _ACK, 0, payload))
            elif kind == _SETTINGS and not flags & _ACK:
                settings = dict(struct.iter_unpack(">HI", payload))
                self._initial_window = settings.get(_INITIAL_WINDOW_SIZE, self._initial_window)
                self._writer.write(_frame(_SETTINGS, _ACK, 0))
                for stream in self._streams.values():
                    stream.changed.set()

    async def _read_frame(self) -> tuple[int, int, int, bytes]:
        length_and_kind, flags, stream_id = struct.unpack(">IBI", await self._reader.readexactly(9))
        return length_and_kind & 255, flags, stream_id, await self._reader.readexactly(length_and_kind >> 8)

    def _on_stream_frame(self, kind: int, flags: int, stream: _Stream, payload: bytes) -> None:
        if kind == _WINDOW_UPDATE:
            stream.credit += int.from_bytes(payload)
        elif kind == _HEADERS:
            stream.outcome = _status(payload)
        if kind == _RST_STREAM or (kind in (_DATA, _HEADERS) and flags & _END_STREAM):
            stream.ended = True
        stream.changed.set()


async def send(request: Input, port: int, progress: Progress, token: str | None = None) -> None:
    """Send ``request`` to a port of 127.0.0.1 until cancelled, and count in ``progress``."""
    headers, body = _header_block(request, token), request.body()

    async def use_connection() -> None:
        reader, writer = await asyncio.open_connection("127.0.0.1", port, local_addr=(_SOURCE, 0))
        try:
            connection = _Connection(reader, writer, progress)
            async with asyncio.TaskGroup() as calls:
                calls.create_task(connection.receive())
                for _ in range(request.calls):
                    calls.create_task(connection.repeat(request, headers, body))
        finally:
            writer.transport.abort()
            with suppress(OSError):
                await writer.wait_closed()

    async def keep_connected() -> None:
        # A task group that fails while it is cancelled raises its errors instead of the cancellation.
        while not is_stopping():
            try:
                await use_connection()
            except* (EOFError, OSError):
                progress.outcomes["disconnected"] += 1
            await asyncio.sleep(_RECONNECT_DELAY)

    is_stopping = asyncio.current_task().cancelling
    async with asyncio.TaskGroup() as connections:
        for _ in range(request.connections):
            connections.create_task(keep_connected())


async def _main(name: str, port: str, calls: str) -> None:
    progress = Progress()
    sending = asyncio.create_task(send(replace(ALL[name], calls=int(calls)), int(port), progress))
    await asyncio.sleep(0)
    print("{}", flush=True)
    while await asyncio.to_thread(sys.stdin.readline):
        if sending.done():
            sending.result()
        print(json.dumps({"sent": progress.sent, "outcomes": progress.outcomes}), flush=True)


if __name__ == "__main__":
    gc.set_threshold(100_000)  # frequent collections among 25,600 tasks would slow the sender down
    asyncio.run(_main(*sys.argv[1:]))
