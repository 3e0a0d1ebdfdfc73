"""The service of tests/rpc/server/web/shop.proto."""

from functools import cache
from pathlib import Path

import anyio

from orbit_net.compiler import load_protos
from orbit_net.server import current_call
from orbit_net.status import Status

PROTO = Path(__file__).parents[1] / "rpc" / "server" / "web" / "shop.proto"


@cache
def shop():
    messages = load_protos(PROTO, PROTO.parent).shop.v1

    class Shop(messages.services.ShopBase):
        async def create_product(self, request):
            call = current_call()
            request.owner = call.metadata.get("authorization", "") + call.metadata.get("x-team", "")
            if not request.owner:
                call.abort(Status.UNAUTHENTICATED, "log in first")
            return request

        async def search(self, request):
            return request

        async def update_product(self, request):
            return messages.Paths(paths=[] if request.update_mask is None else request.update_mask.paths)

        rename = update_product

        async def watch_products(self, request):
            for tag in request.tags:
                if tag == "fail":
                    current_call().abort(Status.NOT_FOUND, "sold out")
                if tag == "wait":
                    await anyio.sleep_forever()
                yield messages.Product(display_name=tag)

        async def import_products(self, requests):
            return messages.Paths(paths=[each.name async for each in requests])

        async def put_manual(self, request):
            request.content.data = request.path.encode() + request.content.data
            return request.content

    return Shop()
