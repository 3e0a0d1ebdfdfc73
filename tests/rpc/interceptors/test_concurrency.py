"""The ConcurrencyLimit interceptor: load shedding and queueing."""

import re
from types import SimpleNamespace

import anyio
import pytest

from orbit_net.errors import ConfigurationError, RpcError
from orbit_net.interceptors import ConcurrencyLimit
from orbit_net.status import Status
from support.checkpoints import at_every_checkpoint
from support.echo import Echo
from support.memory import in_memory
from support.settle import assert_no_leaks, until

pytestmark = pytest.mark.anyio


class Gate(Echo):
    """Answers when it is let."""

    def __init__(self):
        self.running = []
        self.most = 0
        self.go = anyio.Event()

    async def unary(self, request):
        self.running.append(request)
        self.most = max(self.most, len(self.running))
        try:
            await self.go.wait()
        finally:
            self.running.remove(request)
        return request

    async def chat(self, stream):
        async for message in stream:
            await stream.send_message(message)


@pytest.mark.parametrize("status", [Status.RESOURCE_EXHAUSTED, Status.UNAVAILABLE])
async def test_calls_over_the_concurrency_limit_are_shed_with_the_configured_status(status):
    limit, gate = ConcurrencyLimit(2, status=status), Gate()
    async with in_memory(gate, server_interceptors=[limit]) as (server, channel, stub):
        async with anyio.create_task_group() as tasks:
            tasks.start_soon(stub.unary, b"a")
            tasks.start_soon(stub.unary, b"b")
            await until(lambda: len(gate.running) == 2)
            for _ in range(3):
                with pytest.raises(RpcError, match="busy: 2 calls are being handled") as caught:
                    await stub.unary(b"c")
                assert caught.value.status is status
            assert re.search(r"2 of 2.*0 waiting.*3 shed", repr(limit))
            gate.go.set()
        assert await stub.unary(b"d") == b"d"
        await assert_no_leaks(server, channel)
    assert limit.active == 0


async def test_streaming_call_holds_its_concurrency_slot_until_it_ends():
    limit = ConcurrencyLimit(1)
    async with in_memory(Gate(), server_interceptors=[limit]) as (server, channel, stub):
        async with stub.chat() as call:
            await call.send_message(b"x")
            assert await call.recv_message() == b"x"
            with pytest.raises(RpcError):
                await stub.unary(b"")
        await until(lambda: not limit.active)
        async with stub.chat() as call:
            await call.send_message(b"x", end=True)
            assert [reply async for reply in call] == [b"x"]
        await assert_no_leaks(server, channel)


async def test_concurrency_queue_is_fifo_and_sheds_overflow():
    limit, gate = ConcurrencyLimit(1, queue=2), Gate()
    replies = []
    async with in_memory(gate, server_interceptors=[limit]) as (server, channel, stub):

        async def one(name):
            replies.append(await stub.unary(name))

        async with anyio.create_task_group() as tasks:
            for number, name in enumerate((b"a", b"b", b"c")):
                tasks.start_soon(one, name)
                await until(lambda expected=number + 1: limit.active + limit.waiting == expected)
            with pytest.raises(RpcError):
                await stub.unary(b"d")
            gate.go.set()
        await assert_no_leaks(server, channel)
    assert replies == [b"a", b"b", b"c"]
    assert gate.most == 1
    assert (limit.active, limit.waiting, limit.shed) == (0, 0, 1)


async def test_cancelled_or_expired_call_is_removed_from_the_concurrency_queue():
    limit, gate = ConcurrencyLimit(1, queue=2), Gate()
    async with in_memory(gate, server_interceptors=[limit]) as (server, channel, stub):
        async with anyio.create_task_group() as tasks:
            tasks.start_soon(stub.unary, b"a")
            await until(lambda: gate.running)
            with pytest.raises(RpcError):
                await stub.unary(b"late", timeout=0.05)
            with anyio.CancelScope() as scope:
                async with anyio.create_task_group() as others:
                    others.start_soon(stub.unary, b"gone")
                    await until(lambda: limit.waiting)
                    scope.cancel()
            await until(lambda: not limit.waiting)
            gate.go.set()
        assert await stub.unary(b"b") == b"b"
        await assert_no_leaks(server, channel)
    assert (limit.active, limit.waiting) == (0, 0)


async def test_cancelled_waiter_passes_its_concurrency_slot_to_the_next():
    async def scenario(knife):
        limit = ConcurrencyLimit(1, queue=2)
        order = []
        leave = anyio.Event()

        async def holding(call):
            await leave.wait()

        async def noting(call):
            order.append(call.method)

        async with anyio.create_task_group() as tasks:
            tasks.start_soon(limit, SimpleNamespace(method="first"), holding)
            await until(lambda: limit.active)

            async def waiting():
                await knife(limit, SimpleNamespace(method="second"), noting)

            async def release():
                for _ in range(3):
                    await anyio.lowlevel.checkpoint()
                leave.set()

            tasks.start_soon(waiting)
            await until(lambda: limit.waiting or knife.cut)
            tasks.start_soon(limit, SimpleNamespace(method="third"), noting)
            tasks.start_soon(release)
        assert (limit.active, limit.waiting) == (0, 0)
        assert order == (["third"] if knife.cut else ["second", "third"])

    assert await at_every_checkpoint(scenario, least=3) >= 3


@pytest.mark.parametrize(
    ("arguments", "text"),
    [
        ({"limit": 0}, "limit is 0"),
        ({"limit": 1, "queue": -1}, "queue is -1"),
        ({"limit": 1, "status": Status.ABORTED}, "RESOURCE_EXHAUSTED or UNAVAILABLE"),
    ],
)
def test_invalid_concurrency_limit_settings_are_rejected(arguments, text):
    with pytest.raises(ConfigurationError, match=text):
        ConcurrencyLimit(**arguments)
