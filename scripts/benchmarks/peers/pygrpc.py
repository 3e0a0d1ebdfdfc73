"""The server of pygrpc-native."""

from __future__ import annotations

from collections.abc import AsyncGenerator
from contextlib import asynccontextmanager

import grpc
import pygrpc_native.aio

from ..echo import SERVICE, UNARY
from .grpcio_ import _unary


@asynccontextmanager
async def serve() -> AsyncGenerator[str, None]:
    server = pygrpc_native.aio.server()
    # Only registered handlers are served by its Rust code.
    methods = {UNARY.rpartition("/")[2]: grpc.unary_unary_rpc_method_handler(_unary)}
    server.add_registered_method_handlers(SERVICE, methods)
    port = server.add_insecure_port("127.0.0.1:0")
    await server.start()
    yield f"127.0.0.1:{port}"
    await server.stop(grace=None)
