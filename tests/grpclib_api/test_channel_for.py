"""Our ChannelFor takes the place of grpclib's: the same arguments, and its stubs and services on it."""

import inspect

import grpclib.testing
import pytest

import orbit_net.testing

pytestmark = pytest.mark.anyio


def test_in_memory_test_channel_has_grpclibs_parameters_and_adds_only_keywords():
    theirs = inspect.signature(grpclib.testing.ChannelFor).parameters
    ours = inspect.signature(orbit_net.testing.ChannelFor).parameters
    assert list(ours)[: len(theirs)] == list(theirs)
    for name in theirs:
        assert (ours[name].kind, ours[name].default) == (theirs[name].kind, theirs[name].default)
    assert all(parameter.kind is parameter.KEYWORD_ONLY for name, parameter in ours.items() if name not in theirs)


async def test_in_memory_test_channel_serves_grpclib_generated_code(plugin):
    async def say(self, stream):
        note = await stream.recv_message()
        await stream.send_message(plugin.Reply(text=note.text.upper()))

    methods = {**dict.fromkeys(("Count", "Sum", "Chat")), "Say": say}
    service = type("Relay", (plugin.RelayBase,), methods)()
    async with orbit_net.testing.ChannelFor([service]) as channel:
        stub = plugin.RelayStub(channel)
        assert (await stub.Say(plugin.Note(text="hello"))).text == "HELLO"
