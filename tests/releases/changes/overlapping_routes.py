"""A caller gets a document by a URL that also matches the route of a list, as in Firestore.

Changed in 0.4.0: [Overlapping routes]
0.3.0: List
now: Get
"""

import asyncio

from _shop import Item, ShopBase, rest_call


class Shop(ShopBase):
    async def get(self, request):
        return Item("Get")

    async def list(self, request):
        return Item("List")


print(asyncio.run(rest_call(Shop(), "GET", "/v1/docs/users/ada"))["name"])
