"""A cancelled asyncio handler awaits in ``finally``, as it may with grpcio and grpclib.

Changed in 0.4.0: On asyncio a handler is cancelled once
0.3.0: subscribers left: 1
now: subscribers left: 0
"""

import asyncio

from _shop import Item, ShopBase, ShopStub

from orbit_net.testing import ChannelFor

subscribers, subscribed, ended = set(), asyncio.Event(), asyncio.Event()


class Shop(ShopBase):
    async def get(self, request):
        asyncio.current_task().add_done_callback(lambda _: ended.set())
        subscribers.add(request.name)
        subscribed.set()
        try:
            await asyncio.Future()
        finally:
            for _ in range(10):  # a round trip to a broker
                await asyncio.sleep(0)
            subscribers.remove(request.name)


async def main():
    async with ChannelFor([Shop()]) as channel:
        call = asyncio.ensure_future(ShopStub(channel).get(Item("ann")))
        await subscribed.wait()
        call.cancel()
        await ended.wait()
    print("subscribers left:", len(subscribers))


asyncio.run(main())
