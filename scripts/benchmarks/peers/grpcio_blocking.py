"""grpcio's blocking client and thread-pool server, for unary calls."""

from __future__ import annotations

from collections.abc import AsyncGenerator, Callable
from concurrent.futures import ThreadPoolExecutor
from contextlib import asynccontextmanager

import grpc

from ..echo import SERVICE, UNARY

_WORKERS = 10  # as in gRPC's examples


@asynccontextmanager
async def serve() -> AsyncGenerator[str, None]:
    methods = {UNARY.rpartition("/")[2]: grpc.unary_unary_rpc_method_handler(lambda request, context: request)}
    with ThreadPoolExecutor(_WORKERS) as pool:
        server = grpc.server(pool, [grpc.method_handlers_generic_handler(SERVICE, methods)])
        port = server.add_insecure_port("127.0.0.1:0")
        server.start()
        yield f"127.0.0.1:{port}"
        server.stop(grace=None).wait()


@asynccontextmanager
async def connect(address: str) -> AsyncGenerator[Callable[[bytes], bytes], None]:
    with grpc.insecure_channel(address) as channel:
        yield channel.unary_unary(UNARY)
