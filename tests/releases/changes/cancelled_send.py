"""A client repeats each send that has timed out, while the server is slow to read.

Changed in 0.4.0: `send_message` waits for room
0.3.0: duplicates
now: each once
"""

import anyio
from _shop import Item, ShopBase, ShopStub, run_in_virtual_time

from orbit_net.testing import ChannelFor

NAMES = [str(number) for number in range(40)]


class Shop(ShopBase):
    async def trade(self, stream):
        await anyio.sleep(2.5)
        names = [item.name async for item in stream]
        print("each once" if names == NAMES else "duplicates" if len(names) > len(NAMES) else names)


async def main():
    async with ChannelFor([Shop()]) as channel, ShopStub(channel).trade() as stream:
        waiting = NAMES.copy()
        while waiting:
            with anyio.move_on_after(1):
                await stream.send_message(Item(waiting[0], "x" * 500_000))
                del waiting[0]
        await stream.end()


run_in_virtual_time(main)
