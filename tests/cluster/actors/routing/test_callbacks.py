"""How ``OrbitConnectionService`` cancels a running ``invoke`` callback."""

import re
from contextlib import asynccontextmanager
from pathlib import Path

import anyio
import pytest

from orbit_net.actors import OrbitConnectionService, current_message
from orbit_net.client import Channel
from orbit_net.errors import ConfigurationError
from orbit_net.model import AddressableReference, AddressableReferenceConverter, NodeId, StringKey
from orbit_net.proto.orbit.shared import InvocationRequestProto, MessageContentProto, MessageProto
from orbit_net.proto.orbit.shared.services import ConnectionServiceStub
from orbit_net.server import Server, ServerSettings
from orbit_net.testing import ChannelFor
from support.settle import assert_no_leaks, turns, until

pytestmark = pytest.mark.anyio

each_rule = pytest.mark.parametrize("cancellation", ["anyio", "once"])
only_asyncio = pytest.mark.parametrize("anyio_backend", ["asyncio"])
ACTOR = AddressableReferenceConverter.to_proto(AddressableReference("Account", StringKey("1")))


def invocation(number):
    request = InvocationRequestProto(reference=ACTOR, method="transfer", arguments="[]")
    return MessageProto(message_id=number, content=MessageContentProto(invocation_request=request))


@asynccontextmanager
async def opened(invoke, settings=None, **options):
    """Yield a server, and a stream that has sent it one invocation."""
    async with Server([OrbitConnectionService(NodeId("a"), invoke, **options)], settings=settings) as server:
        [target] = await server.listen("127.0.0.1:0")
        async with Channel(target) as channel, ConnectionServiceStub(channel).open_stream() as stream:
            await stream.send_message(invocation(1))
            yield server, stream
    await assert_no_leaks(server)


class Transfer:
    """A callback that waits until it is cancelled, and then awaits ``cleanup()``."""

    def __init__(self, cleanup=lambda: turns(5)):
        self.started, self.ended, self._cleanup = 0, [], cleanup

    async def __call__(self, request):
        outcome = "interrupted"
        try:
            self.started += 1
            await anyio.sleep_forever()
        finally:
            try:
                await self._cleanup()
                outcome = "rolled back"
            finally:
                self.ended.append(outcome)


@pytest.mark.parametrize("cause", ["client leaves", "server closes"])
@pytest.mark.parametrize("of_server", ["anyio", "once"])
@pytest.mark.parametrize("options", [{}, {"cancellation": "anyio"}, {"cancellation": "once"}], ids=str)
async def test_cleanup_can_await_only_with_once_on_asyncio(options, of_server, cause, anyio_backend_name, caplog):
    transfer = Transfer()
    async with opened(transfer, ServerSettings(cancellation=of_server), **options) as (server, stream):
        await stream.send_message(invocation(2))
        await until(lambda: transfer.started == 2)
        if cause == "server closes":
            server.close()
            await until(lambda: len(transfer.ended) == 2)
        await stream.cancel()
    may_await = options.get("cancellation") == "once" and anyio_backend_name == "asyncio"
    assert transfer.ended == ["rolled back" if may_await else "interrupted"] * 2
    assert not caplog.records


@only_asyncio
async def test_cleanup_that_hangs_is_cancelled_after_the_cleanup_timeout(anyio_backend, caplog):
    transfer = Transfer(anyio.sleep_forever)
    async with opened(transfer, ServerSettings(cleanup_timeout=0.01), cancellation="once") as (_, stream):
        await until(lambda: transfer.started)
        await stream.cancel()
    assert transfer.ended == ["interrupted"]
    assert "an invoke callback has exceeded cleanup_timeout" in caplog.text


@each_rule
async def test_shield_delays_the_cancellation_and_an_error_inside_it_is_logged(cancellation, caplog):
    transfer, committed = Transfer(), anyio.Event()

    async def invoke(request):
        if current_message().message_id == 2:
            await transfer(request)
        with anyio.CancelScope(shield=True):
            await committed.wait()
            raise OSError("the disk is full")

    async with opened(invoke, cancellation=cancellation) as (_, stream):
        await stream.send_message(invocation(2))
        await until(lambda: transfer.started)
        await stream.cancel()
        await until(lambda: transfer.ended)
        committed.set()
    assert "the disk is full" in caplog.text


@each_rule
async def test_results_arrive_under_each_rule(cancellation):
    async def invoke(request):
        await turns(2)
        return str(current_message().message_id)

    async with opened(invoke, cancellation=cancellation) as (_, stream):
        await stream.send_message(invocation(2), end=True)
        assert sorted([reply.content.invocation_response.value async for reply in stream]) == ["1", "2"]


def test_unknown_rule_is_rejected():
    with pytest.raises(ConfigurationError, match="cancellation is 'twice'"):
        OrbitConnectionService(NodeId("a"), Transfer(), cancellation="twice")


def from_the_manual(name, **names):
    """Return the function or class ``name`` of the page on streams."""
    page = (Path(__file__).parents[4] / "docs/transports/streams.md").read_text("utf-8")
    [code] = re.findall(rf"```py\n((?:class|async def) {name}\(.*?)```", page, re.DOTALL)
    exec(f"from __future__ import annotations\n{code}", names)
    return names[name]


@each_rule
async def test_transfer_of_the_manual_rolls_back_when_its_client_leaves(cancellation):
    steps = []

    class Database:
        async def execute(self, statement):
            steps.append("started")
            await anyio.sleep_forever()

        async def rollback(self):
            await turns(5)
            steps.append("rolled back")

    transfer = from_the_manual("transfer", anyio=anyio, database=Database())
    async with opened(transfer, cancellation=cancellation) as (_, stream):
        await until(lambda: steps)
        await stream.cancel()
    assert steps == ["started", "rolled back"]


async def test_lobby_of_the_manual_learns_that_a_client_has_come_and_gone():
    members = set()
    lobby = from_the_manual("Lobby", OrbitConnectionService=OrbitConnectionService, members=members)
    async with ChannelFor([lobby(NodeId("a"), Transfer())]) as channel:
        async with ConnectionServiceStub(channel).open_stream() as stream:
            await stream.send_request()
            await until(lambda: members)
            await stream.cancel()
        await until(lambda: not members)
