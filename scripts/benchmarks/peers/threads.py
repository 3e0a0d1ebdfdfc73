"""The typical server in several threads of one process, and a client that leaves it most of the CPU time."""

from __future__ import annotations

import sys
from collections.abc import AsyncGenerator
from contextlib import AsyncExitStack, asynccontextmanager
from functools import partial
from importlib import import_module
from types import SimpleNamespace

import anyio

from orbit_net.client import Channel, Stub
from orbit_net.server import Server, serve_workers

from ..workloads import Workloads, check, repeat
from .orbit import Raw
from .typical import Handlers, new_metadata

_CONNECTIONS = 16
"""The system assigns each to a random thread. With so many, no thread stays idle."""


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


@asynccontextmanager
async def connect(address: str) -> AsyncGenerator[Workloads, None]:
    shop = import_module("ours.shop")
    query = shop.Query(parent="shops/1", page_size=100, filter="state=PAID")
    request, reply = bytes(query), bytes(await Handlers(shop, shop.State.PAID).list(query))

    async def call(number: int) -> None:
        stub = stubs[number % _CONNECTIONS]
        check(await stub._unary_unary("/shop.Shop/List", request, bytes, timeout=30, metadata=new_metadata()), reply)

    async with AsyncExitStack() as stack:
        stubs = [Stub(await stack.enter_async_context(Channel(address, codec=Raw()))) for _ in range(_CONNECTIONS)]
        yield {"rows-100": partial(repeat, call, 2 * _CONNECTIONS)}


ONE, TWO = (SimpleNamespace(serve=partial(_serve, threads)) for threads in (1, 2))
