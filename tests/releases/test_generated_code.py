"""Code that the generator of the last release wrote works with the current package.

``generated-COMMIT.tar.gz`` holds ``shop.proto`` and the output of that release's
``orbit-net gen --out generated shop.proto``.
"""

import sys
import tarfile
from datetime import UTC, datetime
from importlib import import_module
from pathlib import Path

import anyio
import pytest

from orbit_net import sync
from orbit_net.client import Channel
from orbit_net.errors import RpcError
from orbit_net.proto.grpc.reflection.v1 import ServerReflectionRequest
from orbit_net.proto.grpc.reflection.v1.services import ServerReflectionStub
from orbit_net.reflection import Reflection
from orbit_net.server import Server, current_call
from orbit_net.status import Status
from support.releases import COMMITS, LAST
from support.timeouts import HANG

pytestmark = pytest.mark.anyio


@pytest.fixture
def package(tmp_path, monkeypatch):
    """The name of the importable proto package that the last release generated."""
    release = COMMITS[LAST]
    root = f"generated_{release}"
    with tarfile.open(Path(__file__).with_name(f"generated-{release}.tar.gz")) as archive:
        archive.extractall(tmp_path, filter="data")
    (tmp_path / "generated").rename(tmp_path / root)
    monkeypatch.syspath_prepend(tmp_path)
    yield f"{root}.shop.v1"
    for name in [name for name in sys.modules if name.partition(".")[0] == root]:
        del sys.modules[name]


@pytest.fixture
def messages(package):
    return import_module(package)


@pytest.fixture
async def address(package, messages):
    """The address of a server that implements the generated service base."""

    class Shop(import_module(f"{package}.services").ShopBase):
        async def get(self, request):
            if not request.name:
                current_call().abort(Status.NOT_FOUND, "no name")
            return request

        async def list(self, request):
            for count in range(request.count):
                yield messages.Item(count=count)

        async def add(self, requests):
            return messages.Item(count=sum([item.count async for item in requests]))

        async def trade(self, stream):
            async for item in stream:
                await stream.send_message(messages.Item(count=-item.count))

    services = [Shop()]
    async with Server([*services, Reflection(services)]) as server:
        [address] = await server.listen("127.0.0.1:0")
        yield address


def item_with_every_field(messages):
    return messages.Item(
        name="größe",
        count=2**40,
        colour=messages.Colour(1),
        parts=[messages.ItemPart(number=-1)],
        prices={"eur": 1.5},
        fresh=False,
        code=b"\0",
        made=datetime(2026, 1, 2, tzinfo=UTC),
    )


async def test_async_stub_and_reflection_generated_by_the_last_release_still_work(package, messages, address):
    item, full = messages.Item, item_with_every_field(messages)
    async with Channel(address) as channel:
        shop = import_module(f"{package}.services").ShopStub(channel, timeout=HANG)
        assert await shop.get(full, metadata={"user": "ann"}) == full
        assert [each.count async for each in shop.list(item(count=3))] == [0, 1, 2]
        assert (await shop.add([item(count=1), item(count=2)])).count == 3
        async with shop.trade() as stream:
            await stream.send_message(item(count=5))
            await stream.end()
            assert [each.count async for each in stream] == [-5]
        with pytest.raises(RpcError) as caught:
            await shop.get(item())
        assert caught.value.status is Status.NOT_FOUND

        async with ServerReflectionStub(channel).server_reflection_info(timeout=HANG) as stream:
            await stream.send_message(ServerReflectionRequest(file_containing_symbol="shop.v1.Shop"))
            await stream.end()
            [response] = [response async for response in stream]
        assert b"Trade" in response.file_descriptor_response.file_descriptor_proto[0]


async def test_blocking_stub_generated_by_the_last_release_still_works(package, messages, address):
    item, full = messages.Item, item_with_every_field(messages)
    two = [item(count=1), item(count=2)]

    def call():
        with sync.Channel(address) as channel:
            shop = import_module(f"{package}.services_sync").ShopStub(channel, timeout=HANG)
            assert shop.get(full) == full
            assert [each.count for each in shop.list(item(count=3))] == [0, 1, 2]
            assert shop.add(two).count == 3
            assert [each.count for each in shop.trade(two)] == [-1, -2]

    await anyio.to_thread.run_sync(call)
