"""A handler starts a task that drains the server and then closes the database.

Changed in 0.5.0: A drain in a task
0.4.0: closed written
now: written closed
"""

import anyio
from _shop import Item, ShopBase, ShopStub, run_in_virtual_time

from orbit_net.testing import ChannelFor

events = []


async def main():
    async def shut_down():
        await site.server.drain()
        events.append("closed")

    class Shop(ShopBase):
        async def get(self, request):
            tasks.start_soon(shut_down)
            await anyio.sleep(2)
            events.append("written")
            return request

    site = ChannelFor([Shop()])
    async with site as channel, anyio.create_task_group() as tasks:
        await ShopStub(channel).get(Item())
    print(*events)


run_in_virtual_time(main)
