"""The tests of a project that uses grpclib: pytest-asyncio, unittest, and a loop that is run by hand."""

# ruff: noqa: N802 - methods are called as in the proto

import asyncio
from unittest import IsolatedAsyncioTestCase

import pytest
import pytest_asyncio
from grpclib.events import RecvRequest, listen
from grpclib.testing import ChannelFor
from relay.v1.relay_grpc import RelayBase, RelayStub
from relay.v1.relay_pb2 import Note, Reply


class Relay(RelayBase):
    async def Say(self, stream):
        note = await stream.recv_message()
        await stream.send_message(Reply(text=f"Hello, {note.text}!"))

    Count = Sum = Chat = None


@pytest_asyncio.fixture
async def stub():
    async with ChannelFor([Relay()]) as channel:
        yield RelayStub(channel)


@pytest_asyncio.fixture(scope="module", loop_scope="module")
async def pair():
    channel_for = ChannelFor([Relay()])
    channel = await channel_for.__aenter__()
    yield channel_for, channel
    await channel_for.__aexit__(None, None, None)


@pytest.mark.asyncio
async def test_resource_opened_by_a_fixture_is_available_to_the_test(stub):
    assert (await stub.Say(Note(text="a"))).text == "Hello, a!"


@pytest.mark.asyncio(loop_scope="module")
@pytest.mark.parametrize("text", ["a", "b"])
async def test_module_scoped_channel_serves_several_tests(pair, text):
    channel_for, channel = pair
    seen = []

    async def see(event):
        seen.append(event.method_name)

    listen(channel_for._server, RecvRequest, see)
    assert (await RelayStub(channel).Say(Note(text=text))).text == f"Hello, {text}!"
    assert seen == ["/relay.v1.Relay/Say"]


class TestRelay(IsolatedAsyncioTestCase):
    async def asyncSetUp(self):
        self.channel_for = ChannelFor([Relay()])
        self.stub = RelayStub(await self.channel_for.__aenter__())

    async def asyncTearDown(self):
        await self.channel_for.__aexit__(None, None, None)

    async def test_channel_opened_in_unittest_setup_serves_calls(self):
        assert (await self.stub.Say(Note(text="a"))).text == "Hello, a!"

    async def test_channel_entered_by_a_unittest_method_serves_calls(self):
        stub = RelayStub(await self.enterAsyncContext(ChannelFor([Relay()])))
        assert (await stub.Say(Note(text="a"))).text == "Hello, a!"


def test_channel_works_across_run_until_complete_calls():
    loop = asyncio.new_event_loop()
    asyncio.set_event_loop(loop)
    channel_for = ChannelFor([Relay()])
    stub = RelayStub(loop.run_until_complete(channel_for.__aenter__()))
    assert loop.run_until_complete(stub.Say(Note(text="a"))).text == "Hello, a!"
    loop.run_until_complete(channel_for.__aexit__(None, None, None))
    asyncio.set_event_loop(None)
    loop.close()
