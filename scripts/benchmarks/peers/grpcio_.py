"""grpcio's asyncio API: no serializers, so bytes pass through."""

from __future__ import annotations

from collections.abc import AsyncGenerator
from contextlib import asynccontextmanager
from functools import partial
from typing import Any

import grpc
import grpc.aio

from ..echo import SERVICE, STREAM, UNARY, Connection, Duplex


async def _unary(request: bytes, context: Any) -> bytes:
    return request


async def _echo(requests: Any, context: Any) -> AsyncGenerator[bytes, None]:
    async for message in requests:
        yield message


@asynccontextmanager
async def serve(unary: Any = _unary, stream: Any = _echo, tls: Any = None, **options: Any) -> AsyncGenerator[str, None]:
    methods = {
        UNARY.rpartition("/")[2]: grpc.unary_unary_rpc_method_handler(unary),
        STREAM.rpartition("/")[2]: grpc.stream_stream_rpc_method_handler(stream),
    }
    server = grpc.aio.server(**options)
    server.add_generic_rpc_handlers((grpc.method_handlers_generic_handler(SERVICE, methods),))
    port = server.add_secure_port("127.0.0.1:0", tls) if tls else server.add_insecure_port("127.0.0.1:0")
    await server.start()
    yield f"127.0.0.1:{port}"
    await server.stop(grace=None)


@asynccontextmanager
async def connect(address: str, tls: Any = None, **options: Any) -> AsyncGenerator[Connection, None]:
    open_channel = partial(grpc.aio.secure_channel, credentials=tls) if tls else grpc.aio.insecure_channel
    async with open_channel(address, **options) as channel:
        yield Connection(channel.unary_unary(UNARY), partial(_stream, channel.stream_stream(STREAM)))


@asynccontextmanager
async def _stream(method: Any) -> AsyncGenerator[Duplex, None]:
    call = method()
    yield Duplex(call.write, call.done_writing, call.read, call)
