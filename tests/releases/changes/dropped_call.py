"""A client reads one message of a bidirectional subscription, and drops it.

Changed in 0.4.0: Dropping the last reference to a call
0.3.0: subscribers left: 1
now: subscribers left: 0
"""

import gc

import anyio
from _shop import Item, ShopBase, ShopStub, run_in_virtual_time

from orbit_net.testing import ChannelFor

subscribers = set()


class Shop(ShopBase):
    async def trade(self, stream):
        request = await stream.recv_message()
        subscribers.add(request.name)
        try:
            await stream.send_message(Item())
            await anyio.sleep_forever()
        finally:
            subscribers.remove(request.name)


async def main():
    async with ChannelFor([Shop()]) as channel:
        stream = ShopStub(channel).trade()
        await stream.send_message(Item("ann"))
        await stream.recv_message()
        del stream
        gc.collect()
        await anyio.sleep(100)
        print("subscribers left:", len(subscribers))


run_in_virtual_time(main)
