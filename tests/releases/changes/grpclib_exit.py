"""A program for grpclib leaves with a reply unread, and relies on the exit to wait.

Changed in 0.5.0: With the grpclib API
0.4.0: commits: 0
now: commits: 1
"""

import anyio
from _shop import Item, ShopBase, ShopStub, run_in_virtual_time

from orbit_net.grpclib.testing import ChannelFor

events = []


class Shop(ShopBase):
    async def trade(self, stream):
        async for item in stream:
            await stream.send_message(item)
        await anyio.sleep(15)
        events.append("commit")


async def main():
    async with ChannelFor([Shop()]) as channel:
        async with ShopStub(channel).trade() as stream:
            await stream.send_message(Item())
            await stream.send_message(Item(), end=True)
            await stream.recv_message()
        await anyio.sleep(20)
    print("commits:", len(events))


run_in_virtual_time(main)
