"""The service and the peers that the programs share. It runs on every release since 0.3.0."""

import asyncio
import json
from contextlib import asynccontextmanager, closing
from http.client import HTTPConnection
from pathlib import Path

import trio
import trio.testing

from orbit_net.client import Channel
from orbit_net.compiler import load_protos
from orbit_net.server import Server

_shop = load_protos(Path(__file__).parent).shop
Item, ShopBase, ShopStub = _shop.Item, _shop.services.ShopBase, _shop.services.ShopStub


def run_in_virtual_time(main):
    trio.run(main, clock=trio.testing.MockClock(autojump_threshold=0))


async def rest_call(service, method, url, body=None):
    def call(address):
        with closing(HTTPConnection(address)) as connection:
            connection.request(method, url, body, {"content-type": "application/json"})
            return json.load(connection.getresponse())

    async with Server([service], web=True) as server:
        [address] = await server.listen("127.0.0.1:0")
        return await asyncio.to_thread(call, address)


@asynccontextmanager
async def stub_of(serve, **options):
    """Yield a stub whose connections go to ``serve(reader, writer)``."""
    async with await asyncio.start_server(serve, "127.0.0.1", 0) as server:
        async with Channel(f"127.0.0.1:{server.sockets[0].getsockname()[1]}", **options) as channel:
            yield ShopStub(channel)


async def connect_call(response):
    """Make a Connect call to a server that sends ``response`` and closes the connection."""

    async def serve(reader, writer):
        with closing(writer):
            await reader.readuntil(b"\r\n\r\n")
            writer.write(response)

    async with stub_of(serve, protocol="connect") as stub:
        return await stub.purge(Item())
