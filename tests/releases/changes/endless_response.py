"""A client leaves a bidirectional call in the middle of an endless response.

Changed in 0.4.0: Dropping the last reference to a call
0.3.0: hangs
now: leaves
"""

import anyio
from _shop import Item, ShopBase, ShopStub, run_in_virtual_time

from orbit_net.testing import ChannelFor


class Shop(ShopBase):
    async def trade(self, stream):
        while True:
            await stream.send_message(Item())
            await anyio.sleep(1)


async def main():
    async with ChannelFor([Shop()]) as channel:
        with anyio.move_on_after(20) as scope:
            async with ShopStub(channel).trade() as stream:
                await stream.send_message(Item(), end=True)
                async for _ in stream:
                    break
        print("hangs" if scope.cancelled_caught else "leaves")


run_in_virtual_time(main)
