"""A unary Connect method over HTTP/1.1, without compression. It echoes a ``google.protobuf.Mixin``.

Each request has new trace headers, as real ones do. With a constant head, a server could skip parsing it.
"""

import threading
from collections.abc import AsyncGenerator
from contextlib import asynccontextmanager
from dataclasses import dataclass
from functools import partial
from types import SimpleNamespace
from typing import Any

import anyio
import anyio.to_thread
from grpclib.const import Cardinality, Handler

from orbit_net import message
from orbit_net.client import Channel, Stub
from orbit_net.server import Server, Service

from ..echo import SERVICE, UNARY, Connection
from ..workloads import trace_headers


@dataclass(eq=False, repr=False)
class Mixin(message.Message):
    name: str = message.field(1, "string")
    root: str = message.field(2, "string")


async def _echo(request: Any, context: Any = None) -> Any:
    return request


class _Echo(Service):
    def __mapping__(self) -> dict[str, Handler]:
        return {UNARY: Handler(self._unary_unary(_echo), Cardinality.UNARY_UNARY, Mixin, Mixin)}


class _Stub(Stub):
    async def unary(self, text: str) -> str:
        return (await self._unary_unary(UNARY, Mixin(name=text), Mixin, metadata=trace_headers())).name


@asynccontextmanager
async def _serve() -> AsyncGenerator[str, None]:
    async with Server([_Echo()], web=True) as server:
        yield (await server.listen("127.0.0.1:0"))[0]


@asynccontextmanager
async def _connect(address: str) -> AsyncGenerator[Connection, None]:
    async with Channel(f"http://{address}", protocol="connect") as channel:
        yield Connection(_Stub(channel).unary)


def _method() -> Any:
    from connectrpc.method import IdempotencyLevel, MethodInfo, StreamType
    from protobuf.wkt.google.protobuf import api_pb

    return MethodInfo(
        name=UNARY.rpartition("/")[2],
        service_name=SERVICE,
        input=api_pb.Mixin,
        output=api_pb.Mixin,
        stream_type=StreamType.UNARY,
        idempotency_level=IdempotencyLevel.UNKNOWN,
    )


@asynccontextmanager
async def _serve_connectrpc() -> AsyncGenerator[str, None]:
    import uvicorn
    from connectrpc.server import ConnectASGIApplication, Endpoint

    class Application(ConnectASGIApplication):
        path = f"/{SERVICE}"

    application = Application(service=object(), endpoints=lambda _: {UNARY: Endpoint.unary(_method(), _echo)})
    config = uvicorn.Config(application, port=0, http="httptools", loop="uvloop", access_log=False, log_level="warning")
    server = uvicorn.Server(config)
    # uvicorn chooses its event loop. The worker's own loop sleeps during a measurement.
    thread = threading.Thread(target=server.run, daemon=True)
    thread.start()
    while not server.started and thread.is_alive():
        await anyio.sleep(0.01)
    yield f"127.0.0.1:{server.servers[0].sockets[0].getsockname()[1]}"
    server.should_exit = True
    await anyio.to_thread.run_sync(thread.join)


@asynccontextmanager
async def _connect_connectrpc(address: str, *, json: bool) -> AsyncGenerator[Connection, None]:
    from connectrpc.client import ConnectClient
    from connectrpc.codec import proto_json_codec

    async def unary(text: str) -> str:
        request, headers = method.input(name=text), dict(trace_headers())
        return (await client.execute_unary(request=request, method=method, headers=headers)).name

    method, codec = _method(), proto_json_codec() if json else None
    async with ConnectClient(f"http://{address}", codec=codec, accept_compression=(), send_compression=None) as client:
        yield Connection(unary)


OURS = SimpleNamespace(serve=_serve, connect=_connect)
CONNECTRPC = SimpleNamespace(serve=_serve_connectrpc, connect=partial(_connect_connectrpc, json=True))
CONNECTRPC_BINARY = SimpleNamespace(connect=partial(_connect_connectrpc, json=False))
