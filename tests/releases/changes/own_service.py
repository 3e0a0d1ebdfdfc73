"""An application's service in the protobuf package ``orbit.node.reports`` runs behind ``ConcurrencyLimit(2)``.

Changed in 0.6.0: Only the [standard and built-in services]
0.5.0: 5 calls ran together
now: 2 calls ran together
"""

from contextlib import suppress

import anyio
from _shop import Item, ShopBase, run_in_virtual_time
from grpclib.const import Cardinality

from orbit_net.errors import RpcError
from orbit_net.interceptors import ConcurrencyLimit
from orbit_net.testing import ChannelFor

PATH = "/orbit.node.reports.Reports/Get"
started = []


class Reports(ShopBase):
    async def get(self, request):
        started.append(request)
        await anyio.sleep(1)
        return request

    def __mapping__(self):
        return {PATH: super().__mapping__()["/shop.Shop/Get"]}


async def call(channel):
    with suppress(RpcError):
        async with channel.request(PATH, Cardinality.UNARY_UNARY, Item, Item) as stream:
            await stream.send_message(Item(), end=True)
            await stream.recv_message()


async def main():
    site = ChannelFor([Reports()], server_interceptors=[ConcurrencyLimit(2)])
    async with site as channel, anyio.create_task_group() as tasks:
        for _ in range(5):
            tasks.start_soon(call, channel)
    print(f"{len(started)} calls ran together")


run_in_virtual_time(main)
