"""A report computes for 2 s in slices of 2 ms. During the fifth, a client waits 0.5 s for a price.

Changed in 0.6.0: Calls no longer wait while the event loop is idle
0.5.0: DEADLINE_EXCEEDED
now: OK
"""

import anyio
import anyio.lowlevel
import trio
from _shop import Item, ShopBase, run_in_virtual_time
from grpclib.const import Cardinality

from orbit_net.errors import RpcError
from orbit_net.testing import ChannelFor, virtual_time


class Report(ShopBase):
    async def get(self, request):
        for _ in range(1_000):
            await anyio.lowlevel.checkpoint()
            trio.lowlevel.current_clock().jump(0.002)
        return request

    def __mapping__(self):
        return {"/shop.Shop/Report": super().__mapping__()["/shop.Shop/Get"]}


class Price(ShopBase):
    async def get(self, request):
        return request


async def call(channel, method, timeout=None):
    try:
        async with channel.request(
            f"/shop.Shop/{method}", Cardinality.UNARY_UNARY, Item, Item, timeout=timeout
        ) as stream:
            await stream.send_message(Item(), end=True)
            await stream.recv_message()
    except RpcError as error:
        return error.status.name
    return "OK"


async def main():
    async with virtual_time(), ChannelFor([Report(), Price()]) as channel, anyio.create_task_group() as tasks:
        for _ in range(4):
            await call(channel, "Report")
        tasks.start_soon(call, channel, "Report")
        await anyio.sleep(0.1)
        print(await call(channel, "Get", 0.5))


run_in_virtual_time(main)
