"""A caller asks for a dry run in the query.

Changed in 0.4.0: With `body: "*"`, query parameters set no fields
Changed in 0.5.0: With `body: "*"`, a query parameter sets its field again
0.3.0: kept
0.4.0: deleted
now: kept
"""

import asyncio

from _shop import Item, ShopBase, rest_call


class Shop(ShopBase):
    async def purge(self, request):
        return Item("kept" if request.validate_only else "deleted")


print(asyncio.run(rest_call(Shop(), "POST", "/v1/items:purge?validateOnly=true", "{}"))["name"])
