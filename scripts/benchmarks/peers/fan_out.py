"""One message to many subscribers. The address carries the server's process ID."""

from __future__ import annotations

import asyncio
import os
from collections.abc import AsyncGenerator, AsyncIterator
from contextlib import AsyncExitStack, asynccontextmanager
from types import SimpleNamespace
from typing import Any

import anyio

from orbit_net.client import Channel, Stub
from orbit_net.server import Server, ServerSettings, broadcast, current_call

from ..workloads import Figures, Meter, Workloads, check
from .memory import resident_kb
from .orbit import Raw
from .typical import Handlers

_CONNECTIONS = 50


@asynccontextmanager
async def _serve_ours() -> AsyncGenerator[str, None]:
    from ours import shop
    from ours.shop.services import ShopBase

    calls = set()

    class Shop(Handlers, ShopBase):
        async def watch(self, query: Any) -> None:
            calls.add(call := current_call())
            try:
                await call.send_message(shop.Page())
                await anyio.sleep_forever()
            finally:
                calls.remove(call)

        async def publish(self, query: Any) -> Any:
            check(broadcast(await self.list(query), calls), [])
            return shop.Page()

    async with Server([Shop(shop, shop.State.PAID)], settings=ServerSettings(max_concurrent_streams=1_000)) as server:
        yield f"{(await server.listen('127.0.0.1:0'))[0]}|{os.getpid()}"
        server.close()


@asynccontextmanager
async def _serve_grpcio() -> AsyncGenerator[str, None]:
    import grpc
    import shop_pb2 as shop
    from shop_pb2_grpc import add_ShopServicer_to_server

    handlers, server, queues = Handlers(shop, shop.STATE_PAID), grpc.aio.server(), set[asyncio.Queue[Any]]()

    async def watch(query: Any, context: Any) -> AsyncIterator[Any]:
        queues.add(queue := asyncio.Queue(100))
        try:
            yield shop.Page()
            while True:
                yield await queue.get()
        finally:
            queues.remove(queue)

    async def publish(query: Any, context: Any) -> Any:
        page = await handlers.list(query)
        for queue in queues:
            queue.put_nowait(page)
        return shop.Page()

    add_ShopServicer_to_server(SimpleNamespace(List=None, Embed=None, Watch=watch, Publish=publish), server)
    port = server.add_insecure_port("127.0.0.1:0")
    await server.start()
    yield f"127.0.0.1:{port}|{os.getpid()}"
    await server.stop(grace=None)


@asynccontextmanager
async def connect(address: str) -> AsyncGenerator[Workloads, None]:
    target, server = address.split("|")
    streams: list[Any] = []

    async def subscribe(count: int) -> None:
        for number in range(count):
            replies = stubs[number % _CONNECTIONS]._unary_stream("/shop.Shop/Watch", b"", bytes)
            streams.append(await stack.enter_async_context(replies))
            await anext(streams[-1])

    async def publish(seconds: float) -> Figures:
        await subscribe(1_000 - len(streams))
        meter = Meter(seconds)
        while True:
            await stubs[0]._unary_unary("/shop.Shop/Publish", b"\x10\x14", bytes)  # page_size = 20
            check({(await anext(stream)).count(b"order-") for stream in streams}, {20})
            meter.calls += len(streams) - 1
            if not meter.count():
                return meter.figures()

    async def idle(seconds: float) -> Figures:
        """The warm-up adds 100 streams."""
        before, count = resident_kb(server), 10_000 if streams else 100
        await subscribe(count)
        await anyio.sleep(seconds)
        return {"server_kb": (resident_kb(server) - before) / count}

    async with AsyncExitStack() as stack:
        stubs = [Stub(await stack.enter_async_context(Channel(target, codec=Raw()))) for _ in range(_CONNECTIONS)]
        yield {"publish": publish, "idle": idle}


OURS = SimpleNamespace(serve=_serve_ours)
GRPCIO = SimpleNamespace(serve=_serve_grpcio)
