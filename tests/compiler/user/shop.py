"""A program of somebody who has generated code, checks types strictly, and ignores nothing; it runs as well."""

from __future__ import annotations

from array import array
from collections.abc import AsyncIterator
from datetime import UTC, datetime, timedelta
from typing import Literal, assert_type

import anyio
from generated.acme.common import Color, Price
from generated.acme.shop.v1 import Item, ItemKind, ItemPart, Names, NamesCommon
from generated.acme.shop.v1.services import ShopBase, ShopStub
from generated.google.protobuf import Any, Empty, FieldMask, Struct
from generated.google.rpc import Status
from generated.google.type import Money

from generated.message_pool import default_message_pool
from orbit_net.server import ServerStream
from orbit_net.testing import ChannelFor


class Shop(ShopBase):
    """Has each kind of method."""

    async def get(self, request: Item) -> Item:
        """Answer one by one."""
        price = Price(currency="EUR", units=request.money.units if request.money else 0)
        return Item(name=request.name, price=price, lasts=timedelta(seconds=1))

    async def list(self, request: Empty) -> AsyncIterator[Item]:
        """Answer one by many."""
        yield Item(kind=ItemKind.USED, parts=[ItemPart(name="wheel")], colors={1: Color.RED})

    async def put(self, requests: AsyncIterator[Item]) -> Status:
        """Answer many by one."""
        return Status(code=len([item.name async for item in requests]))

    async def chat(self, stream: ServerStream[Item, Item]) -> None:
        """Answer many by many."""
        async for item in stream:
            await stream.send_message(item)


def messages() -> Item:
    """Make a message and convert it to and fro."""
    item = Item(name="bike", money=Money(units=3), mask=FieldMask(paths=["name"]), maybe="text", count=1)
    item.since = datetime(2026, 1, 2, tzinfo=UTC)
    item.data = Struct.from_dict({"a": 1})
    item.extra = Any.pack(Price(units=5))
    assert Item.parse(bytes(item)) == item
    assert_type(item.WhichOneof("origin"), Literal["text", "copy", "when"] | None)
    assert_type(item.WhichOneof("size"), Literal["small", "large"] | None)
    assert Item.from_dict(item.to_dict()).name == "bike"
    assert item.extra.unpack() == Price(units=5)
    price = Price(history=[1.5])
    price.history = array("d", [2.5])
    assert assert_type(Price.parse(bytes(price)).history, "array[float]").tolist() == [2.5]
    assert Price in default_message_pool.type_to_url
    names = Names(datetime=item.since, list=[1], dict={"a": 1.5}, int=2, bytes=b"a", common=NamesCommon(acme=1))
    assert Names.parse(bytes(names)) == names
    return item


async def main() -> None:
    """Call each kind of method."""
    item = messages()
    async with ChannelFor([Shop()]) as channel:
        stub = ShopStub(channel, timeout=10).with_options(wait_for_ready=True)
        call = stub.get(item, timeout=5.0, metadata={"key": "value"})
        reply = await call
        assert reply.price is not None
        print(reply.name, reply.price.units, dict(call.trailing_metadata or {}))
        async with stub.list(Empty()) as items:
            print([(each.kind.name, each.parts[0].name, each.colors) async for each in items])
        print((await stub.put([item, item])).code)
        async with stub.chat() as chat:
            await chat.send_message(item)
            answer = await chat.recv_message()
            print(answer == item)
        async with stub.chat([item]) as answers:
            print([each.name async for each in answers])


anyio.run(main)
