"""Servers of a unary Connect method that echoes JSON, for h2load. Its message is ``google.protobuf.Mixin``."""

import threading
from collections.abc import AsyncGenerator
from contextlib import asynccontextmanager, nullcontext
from dataclasses import dataclass
from functools import partial
from types import SimpleNamespace
from typing import Any

import anyio
import anyio.to_thread

from ..echo import SERVICE, UNARY


async def _echo(request: Any, context: Any = None) -> Any:
    return request


@asynccontextmanager
async def _serve() -> AsyncGenerator[str, None]:
    from grpclib.const import Cardinality, Handler

    from orbit_net import message
    from orbit_net.server import Server, Service

    @dataclass(eq=False, repr=False)
    class Mixin(message.Message):
        name: str = message.field(1, "string")
        root: str = message.field(2, "string")

    class Echo(Service):
        def __mapping__(self) -> dict[str, Handler]:
            return {UNARY: Handler(self._unary_unary(_echo), Cardinality.UNARY_UNARY, Mixin, Mixin)}

    async with Server([Echo()], web=True) as server:
        yield (await server.listen("127.0.0.1:0"))[0]


@asynccontextmanager
async def _serve_connectrpc(http: str, loop: str) -> AsyncGenerator[str, None]:
    import uvicorn
    from connectrpc.method import IdempotencyLevel, MethodInfo, StreamType
    from connectrpc.server import ConnectASGIApplication, Endpoint
    from protobuf.wkt.google.protobuf.api_pb import Mixin

    class Application(ConnectASGIApplication):
        path = f"/{SERVICE}"

    method = MethodInfo(
        name=UNARY.rpartition("/")[2],
        service_name=SERVICE,
        input=Mixin,
        output=Mixin,
        stream_type=StreamType.UNARY,
        idempotency_level=IdempotencyLevel.UNKNOWN,
    )
    application = Application(service=object(), endpoints=lambda _: {UNARY: Endpoint.unary(method, _echo)})
    config = uvicorn.Config(application, port=0, http=http, loop=loop, access_log=False, log_level="warning")
    server = uvicorn.Server(config)
    # uvicorn chooses its event loop. The worker's own loop sleeps during a measurement.
    thread = threading.Thread(target=server.run, daemon=True)
    thread.start()
    while not server.started and thread.is_alive():
        await anyio.sleep(0.01)
    yield f"127.0.0.1:{server.servers[0].sockets[0].getsockname()[1]}"
    server.should_exit = True
    await anyio.to_thread.run_sync(thread.join)


def _runtime(serve: Any, protocol: str) -> SimpleNamespace:
    """The "connection" is h2load's name of the protocol and the address."""
    return SimpleNamespace(serve=serve, connect=lambda address: nullcontext(f"{protocol} {address}"))


HTTP1 = _runtime(_serve, "http/1.1")
HTTP2 = _runtime(_serve, "h2c")
H11 = _runtime(partial(_serve_connectrpc, "h11", "asyncio"), "http/1.1")
HTTPTOOLS = _runtime(partial(_serve_connectrpc, "httptools", "uvloop"), "http/1.1")
