"""A client sends a complete request and drops the call, while the server commits.

Changed in 0.5.0: A dropped call continues
0.4.0: commits: 0
now: commits: 1
"""

import anyio
from _shop import Item, ShopBase, ShopStub, run_in_virtual_time

from orbit_net.testing import ChannelFor

events = []


class Shop(ShopBase):
    async def trade(self, stream):
        async for item in stream:
            await stream.send_message(item)
        await anyio.sleep(15)
        events.append("commit")


async def main():
    async with ChannelFor([Shop()]) as channel:
        await ShopStub(channel).trade().send_message(Item(), end=True)
        await anyio.sleep(20)
    print("commits:", len(events))


run_in_virtual_time(main)
