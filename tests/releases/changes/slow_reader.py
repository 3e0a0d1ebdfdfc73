"""A client reads an export at one row per second.

Changed in 0.5.0: By default a server resets a stalled stream
0.4.0: RESOURCE_EXHAUSTED
now: 600 rows
"""

import anyio
from _shop import Item, ShopBase, ShopStub, run_in_virtual_time

from orbit_net.errors import RpcError
from orbit_net.testing import ChannelFor


class Shop(ShopBase):
    async def trade(self, stream):
        for _ in range(600):
            await stream.send_message(Item("x" * 1_000))


async def main():
    async with ChannelFor([Shop()]) as channel:
        try:
            print(len([await anyio.sleep(1) async for _ in ShopStub(channel).trade([])]), "rows")
        except RpcError as error:
            print(error.status.name)


run_in_virtual_time(main)
