"""A subclass of the grpclib adapter's channel rejects its server in ``_create_connection``.

Changed in 0.6.0: Overrides in the grpclib adapter
0.5.0: requests that arrived: 1
now: requests that arrived: 0
"""

from contextlib import suppress

import anyio
from _shop import Item, ShopBase, ShopStub

from orbit_net.grpclib.client import Channel
from orbit_net.grpclib.server import Server

arrived = []


class Shop(ShopBase):
    async def get(self, request):
        arrived.append(request)
        return request


class Pinned(Channel):
    async def _create_connection(self):
        raise PermissionError("this server is not allowed")


async def main():
    async with Server([Shop()]) as server:
        await server.start("127.0.0.1", 0)
        async with Pinned(*server._server.sockets[0].getsockname()) as channel:
            with suppress(PermissionError):
                await ShopStub(channel).get(Item())
    print("requests that arrived:", len(arrived))


anyio.run(main)
