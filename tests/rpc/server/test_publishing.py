"""Handlers that publish: ``send_message`` instead of ``yield``, scopes around ``yield``, and ``send_nowait``."""

import asyncio
import zlib
from concurrent.futures import ThreadPoolExecutor
from contextlib import AsyncExitStack
from contextvars import ContextVar
from functools import partial
from random import Random
from unittest import mock

import anyio
import pytest
from grpclib.exceptions import GRPCError

from orbit_net._rpc.server.offers import snapshot
from orbit_net.codec import Codec, MessageCodec
from orbit_net.errors import LocalProtocolError, RpcError
from orbit_net.proto.grpc.health.v1 import HealthCheckRequest, HealthCheckResponse
from orbit_net.proto.grpc.health.v1.services import HealthBase, HealthStub
from orbit_net.server import ServerSettings, broadcast, current_call
from orbit_net.status import Status
from orbit_net.testing import ChannelFor
from support.echo import Echo, RawCodec
from support.memory import in_memory
from support.settle import assert_no_leaks, turns, until

pytestmark = [pytest.mark.anyio, pytest.mark.usefixtures("virtual_time")]

PIECE = bytes(50_000)


def serving(method):
    return type("Service", (Echo,), {"count": staticmethod(method)})()


async def test_server_streaming_handler_can_send_instead_of_yielding():
    async def count(request):
        with anyio.move_on_after(2.5):
            while True:
                await current_call().send_message(request)
                await anyio.sleep(1)

    async with in_memory(serving(count)) as (_, _, stub):
        assert [reply async for reply in stub.count(b"x")] == [b"x"] * 3


async def test_server_streaming_handler_that_returns_a_message_fails_with_the_remedy(caplog):
    async def count(request):
        return request

    async with in_memory(serving(count)) as (_, _, stub):
        with pytest.raises(RpcError, match="UNKNOWN"):
            await anext(stub.count(b"x"))
    assert "send_message" in caplog.text


async def scope_around_yield(_):
    with anyio.move_on_after(1):
        while True:
            yield PIECE
    yield b"last"


async def group_around_yield(_):
    async with anyio.create_task_group() as tasks:
        tasks.cancel_scope.deadline = anyio.current_time() + 1
        tasks.start_soon(anyio.sleep_forever)
        while True:
            yield PIECE
    yield b"last"


async def asyncio_timeout_around_yield(_):
    try:
        async with asyncio.timeout(1):
            while True:
                yield PIECE
    except TimeoutError:
        yield b"last"


@pytest.mark.parametrize(
    ("count", "anyio_backend"),
    [
        *((count, loop) for count in (scope_around_yield, group_around_yield) for loop in ("asyncio", "trio")),
        (asyncio_timeout_around_yield, "asyncio"),
    ],
)
async def test_scope_around_yield_catches_the_cancellation_of_a_blocked_send(count):
    async with in_memory(serving(count)) as (server, channel, stub):
        async with stub.count(b"") as replies:
            await anyio.sleep(2)
            *pieces, last = [reply async for reply in replies]
        assert (set(pieces), last) == ({PIECE}, b"last")
        await assert_no_leaks(server, channel)


async def test_failing_child_of_a_group_around_yield_sets_the_status():
    async def fail():
        await anyio.sleep(1)
        raise GRPCError(Status.ABORTED)

    async def count(_):
        async with anyio.create_task_group() as tasks:
            tasks.start_soon(fail)
            while True:
                yield PIECE

    async with in_memory(serving(count)) as (_, _, stub), stub.count(b"") as replies:
        await anyio.sleep(2)
        with pytest.raises(RpcError, match="ABORTED"):
            [reply async for reply in replies]


@pytest.mark.parametrize("count", [scope_around_yield, group_around_yield])
async def test_client_can_leave_a_generator_that_holds_a_scope(count, caplog):
    async with in_memory(serving(count)) as (server, channel, stub):
        async with stub.count(b""):
            await anyio.sleep(0.5)
        await assert_no_leaks(server, channel)
    assert not [record for record in caplog.records if record.levelname in ("WARNING", "ERROR")]


class Room(Echo):
    def __init__(self):
        self.calls, self.closing = [], anyio.Event()

    async def count(self, request):
        self.calls.append(current_call())
        await self.closing.wait()
        if request == b"abort":
            current_call().abort(Status.ABORTED)


async def pass_on(call, proceed):
    async def hook(message):
        await anyio.lowlevel.checkpoint()
        if message == b"bad":
            raise GRPCError(Status.DATA_LOSS)
        return message

    call.on_send(hook)
    await proceed(call)


with_and_without_hooks = pytest.mark.parametrize("interceptors", [[], [pass_on]])


@with_and_without_hooks
async def test_send_nowait_reports_a_full_stream_and_delivers_what_it_accepted(interceptors):
    room = Room()
    async with in_memory(room, server_interceptors=interceptors) as (_, _, stub), stub.count(b"") as replies:
        await until(lambda: room.calls)
        [call], accepted = room.calls, []
        for number in range(20):
            if call.send_nowait(message := PIECE + b"%d" % number, max_queued=100_000):
                accepted.append(message)
            await turns(10)
        assert 2 <= len(accepted) <= (262_144 + 100_000) // len(PIECE) + 1
        room.closing.set()
        assert [reply async for reply in replies] == accepted
        assert call.send_nowait(b"late") is False


@with_and_without_hooks
async def test_offered_and_sent_messages_keep_their_order_and_precede_an_error(interceptors):
    room, received = Room(), []
    async with in_memory(room, server_interceptors=interceptors) as (_, _, stub), stub.count(b"abort") as replies:
        await until(lambda: room.calls)
        [call] = room.calls
        assert call.send_nowait(b"1")
        await call.send_message(b"2")
        assert all(call.send_nowait(message) for message in (b"3", b"4", b"5"))
        room.closing.set()
        with pytest.raises(RpcError, match="ABORTED"):
            async for reply in replies:
                received.append(reply)  # noqa: PERF401
    assert received == [b"1", b"2", b"3", b"4", b"5"]


async def test_hook_that_fails_on_an_offered_message_ends_the_call():
    room = Room()
    async with in_memory(room, server_interceptors=[pass_on]) as (server, channel, stub), stub.count(b"") as replies:
        await until(lambda: room.calls)
        assert room.calls[0].send_nowait(b"bad")
        with pytest.raises(RpcError, match="DATA_LOSS"):
            await anext(replies)
        await assert_no_leaks(server, channel)


async def test_send_nowait_is_rejected_in_another_thread():
    room = Room()
    async with in_memory(room) as (_, _, stub), stub.count(b""):
        await until(lambda: room.calls)
        with ThreadPoolExecutor() as pool, pytest.raises(LocalProtocolError, match="thread"):
            pool.submit(room.calls[0].send_nowait, b"").result()


async def test_async_drain_callback_is_reported(caplog):
    room = Room()
    async with in_memory(room) as (server, _, stub), stub.count(b""):
        await until(lambda: room.calls)
        room.calls[0].on_drain(anyio.sleep_forever)
        await server.drain(1)
    assert "pass a plain function" in caplog.text


@pytest.mark.slow
@with_and_without_hooks
async def test_broadcast_does_what_send_nowait_does_for_each_call(interceptors):
    async def outcome(publish):
        room, random, refusals = Room(), Random(1), []
        async with in_memory(room, server_interceptors=interceptors) as (_, _, stub), AsyncExitStack() as stack:
            streams = []
            for _ in range(5):
                streams.append(await stack.enter_async_context(stub.count(b"")))
                await until(lambda: len(room.calls) == len(streams))
            for call, compression in zip(room.calls, [None, "gzip", "gzip", "deflate", None], strict=True):
                call.set_compression(compression)
            await streams.pop().aclose()
            await anyio.sleep(0.1)
            for _ in range(40):
                message = random.randbytes(random.choice([1, 30_000])) + bytes(random.choice([0, 5_000]))
                options = {"compress": random.random() < 0.7, "max_queued": 60_000}
                refusals.append([room.calls.index(one) for one in publish(message, iter(room.calls), **options)])
                if random.random() < 0.5:
                    await anyio.sleep(0.1)
            room.closing.set()
            return refusals, [[reply async for reply in stream] for stream in streams]

    plain = await outcome(
        lambda one, calls, **options: [call for call in calls if not call.send_nowait(one, **options)]
    )
    assert {len(refused) for refused in plain[0]} >= {1, 5}
    assert await outcome(broadcast) == plain


async def test_broadcast_encodes_and_compresses_once_and_sends_nothing_after_an_error():
    room, settings = Room(), ServerSettings(compression="gzip", max_send_message=len(PIECE))
    async with in_memory(room, settings=settings) as (_, _, stub), stub.count(b"") as one, stub.count(b"") as two:
        await until(lambda: len(room.calls) == 2)
        with pytest.raises(GRPCError, match="max_send_message"):
            broadcast(PIECE + b"x", room.calls)
        with (
            mock.patch.object(RawCodec, "encode", return_value=PIECE) as encode,
            mock.patch("zlib.compress", wraps=zlib.compress) as compress,
        ):
            assert broadcast(PIECE, room.calls) == []
        assert (encode.call_count, compress.call_count) == (1, 1)
        with ThreadPoolExecutor(1) as pool, pytest.raises(LocalProtocolError, match="thread"):
            pool.submit(broadcast, b"x", room.calls).result()
        room.closing.set()
        assert [reply async for reply in one] == [reply async for reply in two] == [PIECE]


publishers = pytest.mark.parametrize(
    "publish", [broadcast, lambda one, calls: [call.send_nowait(one) for call in calls]], ids=["broadcast", "nowait"]
)


@publishers
async def test_hooks_of_offered_messages_run_in_the_context_of_their_own_call(publish):
    user, names, room = ContextVar("user"), iter([b"ann", b"bob"]), Room()

    async def sign(call, proceed):
        async def hook(message):
            assert current_call() is call
            return message + user.get()

        call.on_send(hook)
        await proceed(call)

    async def authenticate(call, proceed):
        user.set(next(names))
        await proceed(call)

    async with in_memory(room, server_interceptors=[sign, authenticate]) as (_, _, stub):
        async with stub.count(b"") as one, stub.count(b"") as two:
            await until(lambda: len(room.calls) == 2)
            user.set(b"publisher")
            publish(b"for ", room.calls)
            room.closing.set()
            assert sorted([reply for stream in (one, two) async for reply in stream]) == [b"for ann", b"for bob"]


@publishers
@pytest.mark.parametrize("codec", [Codec(), MessageCodec()], ids=["usual", "other"])
async def test_neither_the_publisher_nor_a_hook_can_change_what_others_are_offered(publish, codec):
    calls, closing = [], anyio.Event()

    class Watched(HealthBase):
        async def watch(self, request):
            calls.append(current_call())
            calls[-1].on_send(increment)
            await closing.wait()

    async def increment(message):
        message.status += 1
        return message

    async with ChannelFor([Watched()], codec) as channel:
        watch = partial(HealthStub(channel).watch, HealthCheckRequest())
        async with watch() as one, watch() as two:
            await until(lambda: len(calls) == 2)
            message = HealthCheckResponse()
            for message.status in (0, 1):
                publish(message, calls)
            closing.set()
            assert [[reply.status async for reply in stream] for stream in (one, two)] == [[1, 2], [1, 2]]


async def test_snapshot_of_a_custom_message_is_independent():
    message = {"values": [1]}
    copy = snapshot(message, dict, b"", RawCodec())
    message["values"].append(2)
    copy()["values"].append(3)
    assert copy() == {"values": [1]}


async def delay_slow_messages(call, proceed):
    async def hook(message):
        await anyio.sleep(message.startswith(b"slow"))
        if message == b"announced":
            await call.send_message(b"announcement")
        return message

    call.on_send(hook)
    await proceed(call)


@pytest.mark.parametrize("cancelled", [False, True])
@pytest.mark.parametrize("waits_for", ["a hook", "room", "both"])
async def test_offer_follows_a_waiting_send_and_is_refused_only_for_queued_bytes(waits_for, cancelled):
    room, interceptors = Room(), [] if waits_for == "room" else [delay_slow_messages]
    first = b"" if waits_for == "a hook" else bytes(500_000)
    async with in_memory(room, server_interceptors=interceptors) as (server, channel, stub):
        async with stub.count(b"") as replies, anyio.create_task_group() as tasks:
            await until(lambda: room.calls)
            [call], scope = room.calls, anyio.CancelScope()

            async def send_slow():
                with scope:
                    await call.send_message(b"slow")

            await call.send_message(first)
            tasks.start_soon(send_slow)
            await turns(5)
            assert broadcast(b"1", [call]) == []
            tasks.start_soon(call.send_message, b"2")
            await turns(5)
            assert call.send_nowait(large := bytes(1_100_000))
            assert broadcast(b"too much", [call]) == [call]
            if cancelled:
                scope.cancel()
            room.closing.set()
            assert [reply async for reply in replies] == [first, *[b"slow"] * (not cancelled), b"1", b"2", large]
        await assert_no_leaks(server, channel)


@pytest.mark.parametrize("ending", [b"", b"abort"])
async def test_call_ends_under_a_steady_publisher_and_delivers_all_that_it_accepted(ending):
    room, accepted = Room(), 0
    async with in_memory(room, server_interceptors=[delay_slow_messages], hang=100) as (_, _, stub):
        async with stub.count(ending) as replies:
            await until(lambda: room.calls)
            room.closing.set()
            while room.calls[0].send_nowait(b"slow"):
                accepted += 1
                await anyio.sleep(0.3)
            assert {await anext(replies) for _ in range(accepted)} == {b"slow"}


async def test_hook_of_an_offer_can_send_a_message_of_its_own():
    room = Room()
    async with in_memory(room, server_interceptors=[delay_slow_messages]) as (_, _, stub), stub.count(b"") as replies:
        await until(lambda: room.calls)
        assert broadcast(b"announced", room.calls) == []
        room.closing.set()
        assert [reply async for reply in replies] == [b"announcement", b"announced"]
