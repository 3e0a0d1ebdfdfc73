"""Eight calls of 0.5 s arrive, and then forty that take no time. All have a timeout of 4.4 s.

Changed in 0.6.0: A call is shed only after others
0.5.0: 8 of 48 succeed
now: 48 of 48 succeed
"""

from contextlib import suppress

import anyio
import trio
from _shop import Item, ShopBase, ShopStub, run_in_virtual_time

from orbit_net.errors import RpcError
from orbit_net.testing import ChannelFor, virtual_time

costs, replies = iter([0.5] * 8 + [0] * 40), []


class Shop(ShopBase):
    async def get(self, request):
        trio.lowlevel.current_clock().jump(next(costs))
        return request


async def call(stub):
    with suppress(RpcError):
        replies.append(await stub.get(Item(), timeout=4.4))


async def main():
    async with virtual_time(), ChannelFor([Shop()]) as channel, anyio.create_task_group() as tasks:
        for _ in range(48):
            tasks.start_soon(call, ShopStub(channel))
    print(f"{len(replies)} of 48 succeed")


run_in_virtual_time(main)
