"""A channel or a pool is closed by code that it runs."""

import anyio
import pytest

from orbit_net import sync
from orbit_net.client import Channel, ConnectionPool
from orbit_net.errors import ConfigurationError, RpcError
from support.blocking import serving
from support.echo import EchoStub, RawCodec, running
from support.settle import until
from support.timeouts import HANG

pytestmark = pytest.mark.anyio


@pytest.mark.parametrize("pooled", [False, True], ids=["channel", "pool"])
@pytest.mark.parametrize("where", ["iterator", "interceptor", "connector"])
async def test_close_in_a_callback_of_a_call_fails_that_call(where, pooled):
    returned = []

    async def close(here):
        if here == where:
            with anyio.CancelScope(shield=True):
                await owner.aclose()
            returned.append(here)

    async def requests():
        yield b"1"
        await close("iterator")
        await anyio.sleep_forever()

    async def intercept(call, proceed):
        await close("interceptor")
        return await proceed(call)

    async def connect(*_):
        await close("connector")
        return await anyio.connect_tcp("127.0.0.1", int(other.target.rpartition(":")[2]))

    options = {"codec": RawCodec(), "interceptors": [intercept], "connector": connect}
    with anyio.fail_after(HANG):
        async with running() as (_, other, _):
            async with ConnectionPool(**options) if pooled else Channel(other.target, **options) as owner:
                channel = await owner.get_connection(other.target) if pooled else owner
                with pytest.raises((RpcError, ConfigurationError)):
                    await EchoStub(channel).sum(requests())
    assert returned == [where]


async def test_resolver_can_close_its_channel():
    class Closing:
        authority = "test"

        async def resolve(self):
            await channel.aclose()
            await anyio.sleep_forever()

    async with Channel("test:1", codec=RawCodec(), resolver=Closing()) as channel:
        with pytest.raises(RpcError):
            await EchoStub(channel).unary(b"", timeout=HANG)
        await until(lambda: not channel._owner._tasks)


def test_request_iterator_can_close_its_blocking_channel():
    def requests():
        yield b"1"
        assert isinstance(stub.channel, sync.Channel)
        stub.channel.close()

    with serving() as stub, pytest.raises(RpcError, match="closed"):
        list(stub.chat(requests(), timeout=HANG))
