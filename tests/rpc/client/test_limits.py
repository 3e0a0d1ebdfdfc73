"""Limits can be raised, and a call that exceeds one fails with RESOURCE_EXHAUSTED and the name of the setting."""

import pytest
from grpclib.const import Cardinality, Handler

from orbit_net.client import ChannelSettings, Stub
from orbit_net.codec import Codec
from orbit_net.errors import RpcError
from orbit_net.proto.orbit.node import ResolveTransactionResponse as Names
from orbit_net.server import ServerSettings, Service, current_call
from orbit_net.status import Status
from orbit_net.testing import ChannelFor
from support.batches import echo, messages, serving
from support.echo import Echo
from support.memory import in_memory

pytestmark = [pytest.mark.anyio, pytest.mark.once]


class Mirror(Service):
    async def same(self, request):
        return request

    def __mapping__(self):
        return {"/t.T/Same": Handler(self._unary_unary(self.same), Cardinality.UNARY_UNARY, Names, Names)}


async def mirrored(count, **options):
    async with ChannelFor([Mirror()], **options) as channel:
        return len((await Stub(channel)._unary_unary("/t.T/Same", Names(actors=["a"] * count), Names)).actors)


@pytest.mark.slow
async def test_default_client_and_server_accept_many_short_strings():
    assert await mirrored(110_000) == 110_000


async def test_explicit_max_elements_is_not_raised_by_the_message_size_limit():
    with pytest.raises(RpcError, match=r"more than 10 elements \(max_elements\)") as raised:
        await mirrored(100, codec=Codec(max_elements=10), server_settings=ServerSettings(max_receive_message=1 << 30))
    assert raised.value.status is Status.RESOURCE_EXHAUSTED


@pytest.mark.parametrize("codec", [None, Codec])
@pytest.mark.parametrize(("side", "settings"), [("server", ServerSettings), ("channel", ChannelSettings)])
async def test_each_remedy_that_the_element_limit_names_works(side, settings, codec, monkeypatch):
    monkeypatch.setattr("orbit_net._rpc.codec.codec._ELEMENTS", 5)
    sent = messages().Batch(rows=[messages().Row()] * 300)

    async def call(**options):
        generous = {"codec": Codec(max_elements=1_000)}
        sides = {"server": generous, "channel": generous, side: options}
        async with serving(**sides["server"]) as (_, connect):
            try:
                return await echo(await connect(**sides["channel"]), sent)
            except RpcError as error:
                return error

    error = await call(codec=codec and codec())
    assert "codec=Codec(max_elements=" in error.message
    assert await call(codec=Codec(max_elements=1_000)) == sent
    larger = await call(codec=codec and codec(), settings=settings(max_receive_message=2**30))
    assert ("max_receive_message" in error.message) == (larger == sent) == (codec is None)


@pytest.mark.parametrize("compression", [None, "gzip"])
@pytest.mark.parametrize("name", ["max_receive_message", "max_send_message"])
@pytest.mark.parametrize(("side", "kind"), [("settings", ServerSettings), ("channel_settings", ChannelSettings)])
async def test_message_size_error_names_the_limit_setting_that_was_exceeded(side, kind, name, compression):
    options = {"settings": ServerSettings(compression=compression)}
    options["channel_settings"] = ChannelSettings(compression=compression)
    options[side] = kind(compression=compression, **{name: 100})
    async with in_memory(**options) as (_, _, stub):
        with pytest.raises(RpcError, match=rf"limit of 100.* \({name}\)") as raised:
            await stub.unary(b"x" * 101)
    assert raised.value.status is Status.RESOURCE_EXHAUSTED


async def test_a_channel_can_accept_large_trailers():
    class Verbose(Echo):
        async def unary(self, request):
            current_call().abort(Status.NOT_FOUND, "x" * 30_000)

    async with in_memory(Verbose(), channel_settings=ChannelSettings(max_header_list=65_536)) as (_, _, stub):
        with pytest.raises(RpcError) as raised:
            await stub.unary(b"")
    assert (raised.value.status, raised.value.message) == (Status.NOT_FOUND, "x" * 30_000)
