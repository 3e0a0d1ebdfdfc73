"""The typical server in several threads of one process, and a client that leaves it most of the CPU time."""

from __future__ import annotations

import socket
import struct
import sys
from collections.abc import AsyncGenerator
from contextlib import ExitStack, asynccontextmanager
from functools import partial
from importlib import import_module
from itertools import count
from select import select
from types import SimpleNamespace

import anyio
import hpack

from orbit_net.server import Server, serve_workers

from ..workloads import Figures, Meter, Workloads, check
from .typical import Handlers, new_metadata

_CONNECTIONS = 16
"""The system assigns each to a random thread. With so many, no thread stays idle."""
_HEAD = struct.Struct("!IBI")
_DATA, _HEADERS, _SETTINGS, _PING, _WINDOW_UPDATE = 0, 1, 4, 6, 8
_END_STREAM, _ACK, _END_HEADERS = 1, 1, 4


@asynccontextmanager
async def _serve(threads: int) -> AsyncGenerator[str, None]:
    shop, services = import_module("ours.shop"), import_module("ours.shop.services")

    class Shop(Handlers, services.ShopBase):
        pass

    def make_server() -> Server:
        return Server([Shop(shop, shop.State.PAID)])

    async with anyio.create_task_group() as tasks:
        [target] = await tasks.start(partial(serve_workers, make_server, "127.0.0.1:0", workers=threads, threads=True))
        check(sys._is_gil_enabled(), expected=False)
        yield target
        tasks.cancel_scope.cancel()


def _frame(kind: int, flags: int, stream: int, payload: bytes) -> bytes:
    return _HEAD.pack(len(payload) << 8 | kind, flags, stream) + payload


def _framed(message: bytes) -> bytes:
    return struct.pack("!BI", 0, len(message)) + message


class _Connection:
    """Sends prepared HTTP/2 frames, and compares each reply with the expected bytes. A channel costs much more."""

    def __init__(self, raw: socket.socket, request: bytes, reply: bytes) -> None:
        self._raw, self._request, self._reply = raw, _framed(request), _framed(reply)
        self._streams, self._buffer = count(1, 2), b""
        self.replies: dict[int, bytes] = {}
        fields = {":method": "POST", ":scheme": "http", ":path": "/shop.Shop/List", ":authority": "shop"}
        fields |= {"content-type": "application/grpc", "te": "trailers", "grpc-timeout": "30S"}
        fields |= dict(new_metadata())
        self._trace = fields["x-request-id"].encode()
        self._headers = hpack.Encoder().encode([(*field, True) for field in fields.items()], huffman=False)
        raw.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        window = _frame(_WINDOW_UPDATE, 0, 0, (1 << 20).to_bytes(4))
        raw.sendall(b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n" + _frame(_SETTINGS, 0, 0, b"") + window)

    def call(self) -> bytes:
        """Return the frames of a new call, with new trace headers, and the flow-control credit for its reply."""
        stream = next(self._streams)
        self.replies[stream] = b""
        return (
            _frame(_HEADERS, _END_HEADERS, stream, self._headers.replace(self._trace, b"%032x" % stream))
            + _frame(_DATA, _END_STREAM, stream, self._request)
            + _frame(_WINDOW_UPDATE, 0, 0, len(self._reply).to_bytes(4))
        )

    def receive(self, meter: Meter) -> None:
        """Read what has arrived, and replace each call that has ended while there is time."""
        received = self._raw.recv(65_536)
        if not received:
            raise ConnectionError("the server has closed the connection")
        data, output = self._buffer + received, b""
        while len(data) >= _HEAD.size + (size := int.from_bytes(data[:3])):
            kind, (_, flags, stream) = data[3], _HEAD.unpack_from(data)
            payload, data = data[_HEAD.size : _HEAD.size + size], data[_HEAD.size + size :]
            if kind == _DATA:
                self.replies[stream] += payload
            elif kind == _HEADERS and flags & _END_STREAM:
                check(self.replies.pop(stream), self._reply)
                output += self.call() if meter.count() else b""
            elif kind in (_SETTINGS, _PING) and not flags & _ACK:
                output += _frame(kind, _ACK, 0, payload if kind == _PING else b"")
        self._buffer = data
        if output:
            self._raw.sendall(output)


@asynccontextmanager
async def connect(address: str) -> AsyncGenerator[Workloads, None]:
    shop = import_module("ours.shop")
    query = shop.Query(parent="shops/1", page_size=100, filter="state=PAID")
    request, reply = bytes(query), bytes(await Handlers(shop, shop.State.PAID).list(query))
    host, _, port = address.rpartition(":")

    async def rows(seconds: float) -> Figures:
        meter = Meter(seconds)
        for raw, connection in connections.items():
            raw.sendall(connection.call() + connection.call())
        while any(connection.replies for connection in connections.values()):
            ready, _, _ = select(list(connections), [], [], 30)
            if not ready:
                raise TimeoutError("the server does not respond")
            for raw in ready:
                connections[raw].receive(meter)
        return meter.figures()

    with ExitStack() as stack:
        sockets = [stack.enter_context(socket.create_connection((host, int(port)))) for _ in range(_CONNECTIONS)]
        connections = {raw: _Connection(raw, request, reply) for raw in sockets}
        yield {"rows-100": rows}


ONE, TWO = (SimpleNamespace(serve=partial(_serve, threads)) for threads in (1, 2))
