"""How ``OrbitConnectionService`` cancels a running ``invoke`` callback."""

import re
from contextlib import asynccontextmanager
from pathlib import Path

import anyio
import pytest

from orbit_net._base.aio.short_tasks import SHARE_AFTER
from orbit_net.actors import OrbitConnectionService, current_message
from orbit_net.client import Channel
from orbit_net.errors import RpcError
from orbit_net.model import AddressableReference, AddressableReferenceConverter, NodeId, StringKey
from orbit_net.proto.orbit.shared import InvocationRequestProto, MessageContentProto, MessageProto
from orbit_net.proto.orbit.shared.services import ConnectionServiceStub
from orbit_net.server import Server, ServerSettings, broadcast, current_call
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
async def opened(invoke, **settings):
    """Yield a server, and a stream that has sent it one invocation."""
    async with Server([OrbitConnectionService(NodeId("a"), invoke)], settings=ServerSettings(**settings)) as server:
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
@pytest.mark.parametrize("options", [{}, {"cancellation": "anyio"}], ids=str)
async def test_cleanup_can_await_only_with_once_on_asyncio(options, cause, anyio_backend_name, caplog):
    transfer = Transfer()
    async with opened(transfer, **options) as (server, stream):
        await stream.send_message(invocation(2))
        await until(lambda: transfer.started == 2)
        if cause == "server closes":
            server.close()
            await until(lambda: len(transfer.ended) == 2)
        await stream.cancel()
    may_await = not options and anyio_backend_name == "asyncio"
    assert transfer.ended == ["rolled back" if may_await else "interrupted"] * 2
    assert not caplog.records


@only_asyncio
async def test_cleanup_that_hangs_is_cancelled_after_the_cleanup_timeout(anyio_backend, caplog):
    transfer = Transfer(anyio.sleep_forever)
    async with opened(transfer, cleanup_timeout=0.01) as (_, stream):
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


@pytest.mark.parametrize("earlier", [0, 2 * SHARE_AFTER])
@pytest.mark.parametrize("cause", ["client leaves", "server closes", "server drains"])
async def test_callback_ends_alike_early_and_late_in_a_stream(earlier, cause, caplog):
    steps, finish, last = [], anyio.Event(), earlier + 2

    async def invoke(request):
        if current_message().message_id == last:
            steps.append(current_call().method.rpartition("/")[2])
            try:
                await finish.wait()
                steps.append("finished")
            finally:
                with anyio.CancelScope(shield=True):
                    await turns(5)
                steps.append(current_message().message_id)
        return "1"

    async with opened(invoke) as (server, stream):
        for number in range(2, last + 1):
            await stream.recv_message()
            await stream.send_message(invocation(number))
        await until(lambda: steps)
        if cause == "server drains":
            async with anyio.create_task_group() as tasks:
                tasks.start_soon(server.drain)
                await turns(20)
                finish.set()
                assert (await stream.recv_message()).message_id == last
                with pytest.raises(RpcError, match="shutting down"):
                    await stream.recv_message()
        else:
            if cause == "server closes":
                server.close()
                await until(lambda: last in steps)
            await stream.cancel()
    assert steps == (["OpenStream", "finished", last] if cause == "server drains" else ["OpenStream", last])
    assert not caplog.records


def from_the_manual(name, **names):
    """Return the function or class ``name`` of the page on streams."""
    page = (Path(__file__).parents[3] / "docs/transports/streams.md").read_text("utf-8")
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


async def test_client_joins_the_lobby_of_the_manual_while_messages_are_broadcast(caplog):
    members, push = set(), invocation(1000)
    lobby = from_the_manual("Lobby", OrbitConnectionService=OrbitConnectionService, members=members)

    async def push_in_every_iteration():
        while True:
            broadcast(push, members)
            await turns(1)

    async with ChannelFor([lobby(NodeId("a"), lambda request: "1")]) as channel, anyio.create_task_group() as tasks:
        tasks.start_soon(push_in_every_iteration)
        for _ in range(10):
            replies = ConnectionServiceStub(channel).open_stream([invocation(1)])
            assert 1 in [reply.message_id async for reply in replies]
        tasks.cancel_scope.cancel()
    assert not caplog.records
