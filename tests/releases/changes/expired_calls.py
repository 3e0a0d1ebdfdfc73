"""Fifty calls of 100 ms arrive together, each with a timeout of one second.

Changed in 0.5.0: On an overloaded server
0.4.0: the server is busy for 5 s
now: the server is busy for 1 s
"""

from contextlib import suppress

import anyio
import trio
from _shop import Item, ShopBase, ShopStub, run_in_virtual_time

from orbit_net.errors import RpcError
from orbit_net.testing import ChannelFor, virtual_time


class Shop(ShopBase):
    async def get(self, request):
        trio.lowlevel.current_clock().jump(0.1)
        return request


async def call(stub):
    with suppress(RpcError):
        await stub.get(Item(), timeout=1)


async def main():
    async with virtual_time(), ChannelFor([Shop()]) as channel, anyio.create_task_group() as tasks:
        await call(ShopStub(channel))
        for _ in range(50):
            tasks.start_soon(call, ShopStub(channel))
    print(f"the server is busy for {anyio.current_time():.0f} s")


run_in_virtual_time(main)
