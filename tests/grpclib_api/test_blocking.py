"""``orbit_net.sync.blocking`` with the stubs of other generators."""

from __future__ import annotations

import threading
from contextlib import contextmanager

import pytest

from orbit_net import sync
from orbit_net.errors import RpcError
from orbit_net.server import current_call
from orbit_net.status import Status


@contextmanager
def serving(served, stub):
    """Give the blocking form of the class ``stub``, and a channel to ``served``."""
    with sync.Server([served]) as server:
        [target] = server.listen("127.0.0.1:0")
        with sync.Channel(target) as channel:
            yield sync.blocking(stub, channel)


def test_blocking_wrapper_makes_all_rpc_kinds_with_a_betterproto_stub(relay):
    class Relay(relay.RelayBase):
        async def say(self, note):
            if not note.text:
                current_call().abort(Status.INVALID_ARGUMENT, "no text")
            return relay.Reply(text=note.text.upper())

        async def count(self, note):
            for number in range(note.number):
                yield relay.Reply(number=number)

        async def sum(self, notes):
            return relay.Reply(number=sum([note.number async for note in notes]))

        async def chat(self, notes):
            async for note in notes:
                yield relay.Reply(number=note.number)

    answered = threading.Event()

    def notes():
        yield relay.Note(number=1)
        answered.wait()
        yield relay.Note(number=2)

    with serving(Relay(), relay.RelayStub) as stub:
        assert stub.say(relay.Note(text="a")) == relay.Reply(text="A")
        with pytest.raises(RpcError, match="no text"):
            stub.say(relay.Note())
        assert [reply.number for reply in stub.count(relay.Note(number=300))] == list(range(300))
        replies = stub.chat(notes())
        assert next(replies).number == 1
        answered.set()
        assert [reply.number for reply in replies] == [2]
        assert stub.sum(notes()).number == 3
        assert stub.sum([relay.Note(number=4)]).number == 4


def test_blocking_wrapper_makes_all_rpc_kinds_with_a_grpclib_stub(plugin):
    class Relay(plugin.RelayBase):
        async def Say(self, stream):  # noqa: N802
            await stream.send_message(plugin.Reply(text=(await stream.recv_message()).text.upper()))

        async def Count(self, stream):  # noqa: N802
            for number in range((await stream.recv_message()).number):
                await stream.send_message(plugin.Reply(number=number))

        async def Sum(self, stream):  # noqa: N802
            await stream.send_message(plugin.Reply(number=sum([note.number async for note in stream])))

        async def Chat(self, stream):  # noqa: N802
            async for note in stream:
                await stream.send_message(plugin.Reply(number=note.number))

    with serving(Relay(), plugin.RelayStub) as stub:
        assert stub.Say(plugin.Note(text="a")) == plugin.Reply(text="A")
        assert [reply.number for reply in stub.Count(plugin.Note(number=3))] == [0, 1, 2]
        assert stub.Sum([plugin.Note(number=1), plugin.Note(number=2)]).number == 3
        assert [reply.number for reply in stub.Chat([plugin.Note(number=1)])] == [1]
