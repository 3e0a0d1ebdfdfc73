"""A cancelled receiver gives way to the next and loses no message, and the exit of a block waits for a live one."""

from contextlib import asynccontextmanager

import anyio
import pytest
from grpclib.const import Cardinality, Status
from grpclib.exceptions import GRPCError

from orbit_net.client import ChannelSettings, HedgingPolicy, MethodConfig, ServiceConfig
from orbit_net.errors import LocalProtocolError, RpcError
from support.echo import Echo
from support.memory import in_memory
from support.settle import assert_no_leaks, turns, until

pytestmark = [pytest.mark.anyio, pytest.mark.usefixtures("virtual_time")]

each_side = pytest.mark.parametrize("side", ["client", "server"])
MIB = 1_048_576


@asynccontextmanager
async def ends(side, *interceptors):
    """Yield the end of a chat on this side, and the other end."""
    streams = []

    class Lending(Echo):
        async def chat(self, stream):
            streams.append(stream)
            await anyio.sleep_forever()

    options = {"interceptors" if side == "client" else "server_interceptors": interceptors}
    async with in_memory(Lending(), **options) as (_, _, stub), stub.chat() as call:
        await call.send_request()
        await until(lambda: streams)
        yield (call, streams[0]) if side == "client" else (streams[0], call)
        await call.aclose()


def start(tasks, function, *arguments):
    """Run a function in a task, and return its cancel scope."""
    scope = anyio.CancelScope()

    async def run():
        with scope:
            await function(*arguments)

    tasks.start_soon(run)
    return scope


async def read(stream, messages, pause=0):
    async for message in stream:
        messages.append(message)
        if pause:
            await anyio.sleep(pause)


# --- replacing a receiver ---


@each_side
@pytest.mark.parametrize("size", [1, 100_000])
async def test_reader_that_is_cancelled_at_any_moment_takes_no_later_message(side, size):
    messages = [b"a" * size, b"b" * size]
    async with ends(side) as (near, far):
        for passes in range(12):
            taken = []
            async with anyio.create_task_group() as tasks:
                reader = start(tasks, read, near, taken)
                await turns(3)
                await far.send_message(messages[0])
                await turns(passes)
                reader.cancel()
                before = len(taken)
                tasks.start_soon(far.send_message, messages[1])
                own = [await near.recv_message() for _ in messages[before:]]
            assert (taken, own) == (messages[:before], messages[before:]), passes


@each_side
@pytest.mark.parametrize("is_shielded", [False, True])
async def test_message_of_a_reader_that_is_cancelled_in_a_hook_keeps_its_order(side, is_shielded):
    async def slowly(call, proceed):
        async def hook(message):
            with anyio.CancelScope(shield=is_shielded):
                await anyio.sleep(1)
            return message

        call.on_receive(hook)
        await proceed(call)

    taken = []
    async with ends(side, slowly) as (near, far), anyio.create_task_group() as tasks:
        reader = start(tasks, read, near, taken)
        await far.send_message(b"a")
        await far.send_message(b"b")
        await anyio.sleep(0.5)
        reader.cancel()
        assert [await near.recv_message(), await near.recv_message()] == [b"a", b"b"]
    assert not taken


@each_side
@pytest.mark.parametrize("is_on_its_way", [False, True])
async def test_second_live_receiver_is_rejected_and_the_first_gets_the_message(side, is_on_its_way):
    taken = []
    async with ends(side) as (near, far), anyio.create_task_group() as tasks:
        reader = start(tasks, read, near, taken)
        await turns(3)
        if is_on_its_way:
            await far.send_message(b"a")
        with pytest.raises(LocalProtocolError, match="already receiving"):
            await near.recv_message()
        await far.send_message(b"b")
        await until(lambda: b"b" in taken)
        reader.cancel()
    assert taken == [b"a", b"b"][not is_on_its_way :]


async def test_hook_may_receive_a_message_of_its_own():
    async def joining(call, proceed):
        async def hook(message):
            return message + await call.recv_message() if message.endswith(b"+") else message

        call.on_receive(hook)
        await proceed(call)

    async with ends("server", joining) as (near, far):
        await far.send_message(b"a+")
        await far.send_message(b"b")
        assert await near.recv_message() == b"a+b"


@pytest.mark.parametrize("is_hedged", [False, True])
@pytest.mark.parametrize("first", ["recv_message", "recv_initial_metadata", "recv_trailing_metadata"])
@pytest.mark.parametrize("second", ["recv_message", "recv_initial_metadata", "recv_trailing_metadata"])
async def test_any_receive_may_follow_any_that_was_cancelled(first, second, is_hedged):
    class Slow(Echo):
        async def unary(self, request):
            await anyio.sleep(1)
            return request

    hedging = HedgingPolicy(max_attempts=2, hedging_delay=0.1) if is_hedged else None
    config = ServiceConfig(methods=[MethodConfig(names=["test.Echo"], hedging=hedging)])
    async with (
        in_memory(Slow(), service_config=config) as (_, channel, _),
        channel.request("/test.Echo/Unary", Cardinality.UNARY_UNARY, bytes, bytes) as call,
        anyio.create_task_group() as tasks,
    ):
        await call.send_message(b"a")
        reader = start(tasks, getattr(call, first))
        await anyio.sleep(0.5)
        reader.cancel()
        assert await getattr(call, second)() == (b"a" if second == "recv_message" else None)
    assert call.status is Status.OK


# --- leaving a block ---


class Feed(Echo):
    """After the request, sends the replies at an interval, and then the status. With None it goes on for ever."""

    def __init__(self, replies, interval=0, status=Status.OK):
        self.replies = replies
        self.interval = interval
        self.status = status

    async def chat(self, stream):
        await read(stream, [])
        for reply in self.replies:
            await anyio.sleep(self.interval)
            await stream.send_message(reply)
        if self.status is None:
            await anyio.sleep_forever()
        if self.status is not Status.OK:
            raise GRPCError(self.status)


@pytest.mark.parametrize("pause", [0, 0.5, 3])
@pytest.mark.parametrize("delay", [0, 1.9], ids=["nothing read", "read since the end"])
async def test_replies_that_another_task_reads_do_not_shorten_the_exit(delay, pause, caplog):
    feed, taken = Feed([b"a", b"b", b"c", b"d"], interval=1), []
    pause = min(pause, 0.5) if delay else pause
    async with in_memory(feed) as (server, channel, stub):
        async with anyio.create_task_group() as tasks, stub.chat() as call:
            await call.end()
            tasks.start_soon(read, call, taken, pause)
            await anyio.sleep(delay)
        await assert_no_leaks(server, channel)
    assert (taken, call.status, caplog.text) == (feed.replies, Status.OK, "")


async def test_error_status_reaches_the_reader_after_its_replies_and_the_exit():
    taken = []

    async def read_until_error():
        with pytest.raises(RpcError, match="DATA_LOSS"):
            await read(call, taken)

    async with in_memory(Feed([b"a", b"b"], 1, Status.DATA_LOSS)) as (_, _, stub), anyio.create_task_group() as tasks:
        with pytest.raises(RpcError, match="DATA_LOSS"):
            async with stub.chat() as call:
                await call.end()
                tasks.start_soon(read_until_error)
                await anyio.sleep(0.1)
        assert taken == [b"a", b"b"]


@pytest.mark.parametrize(("is_cancelled", "seconds"), [(True, 0.6), (False, 30)])
async def test_exit_from_an_endless_response_keeps_its_time_limits(is_cancelled, seconds):
    async def read_until_cancelled():
        with pytest.raises(RpcError, match="CANCELLED"):
            await read(call, [])

    async with in_memory(Feed([b"a"] * 5, 1, None)) as (_, _, stub), anyio.create_task_group() as tasks:
        async with stub.chat() as call:
            await call.end()
            reader = start(tasks, read_until_cancelled)
            await anyio.sleep(1.5)
            if is_cancelled:
                reader.cancel()
            left = anyio.current_time()
        assert anyio.current_time() - left == pytest.approx(seconds, abs=0.05)


async def test_exit_before_the_end_of_the_request_cancels_the_call_of_a_live_reader():
    async def read_until_cancelled():
        with pytest.raises(RpcError, match="CANCELLED"):
            await call.recv_message()

    async with in_memory() as (_, _, stub), anyio.create_task_group() as tasks, stub.chat() as call:
        tasks.start_soon(read_until_cancelled)
        await anyio.sleep(1)


@pytest.mark.slow
async def test_exit_applies_backpressure_for_a_slow_reader():
    feed, taken = Feed([bytes([number]) * MIB for number in range(12)]), []
    async with in_memory(feed) as (_, _, stub), anyio.create_task_group() as tasks:
        async with stub.chat() as call:
            await call.end()
            tasks.start_soon(read, call, taken, 1)
        assert len(taken) >= 6
    assert taken == feed.replies


@pytest.mark.slow
@pytest.mark.parametrize(("has_reader", "seconds"), [(False, 0), (True, 30)], ids=["no reader", "reader stops"])
async def test_receive_after_the_exit_fails_where_replies_were_discarded(has_reader, seconds):
    feed, taken = Feed([bytes([number]) * MIB for number in range(8)]), []
    settings = ChannelSettings(stream_window=MIB)

    async def read_one():
        taken.append(await call.recv_message())

    async with in_memory(feed, channel_settings=settings) as (_, _, stub), anyio.create_task_group() as tasks:
        async with stub.chat() as call:
            await call.end()
            if has_reader:
                tasks.start_soon(read_one)
            left = anyio.current_time()
        assert anyio.current_time() - left == pytest.approx(seconds, abs=0.5)
        with pytest.raises(LocalProtocolError, match="discarded"):
            await read(call, taken)
    assert taken == feed.replies[: 6 if has_reader else 4]


class Endless(Echo):
    async def chat(self, stream):
        while True:
            await stream.send_message(b"x")
            await anyio.sleep(0.01)


async def test_exit_stops_waiting_for_a_reader_that_has_ended():
    async def read_once(call):
        await anyio.sleep(0.005)
        await call.recv_message()

    async with in_memory(Endless()) as (_, _, stub), anyio.create_task_group() as tasks:
        with anyio.fail_after(3):
            async with stub.chat() as call:
                await call.send_message(b"", end=True)
                await call.recv_message()
                tasks.start_soon(read_once, call)


async def test_exit_does_not_wait_for_the_hook_of_a_reader():
    has_left, messages = anyio.Event(), []

    async def holding(call, proceed):
        async def hook(message):
            await has_left.wait()
            return message

        call.on_receive(hook)
        await proceed(call)

    async with in_memory(Echo(), interceptors=[holding]) as (_, _, stub), anyio.create_task_group() as tasks:
        with anyio.fail_after(3):
            async with stub.chat() as call:
                await call.send_message(b"a")
                await call.send_message(b"b", end=True)
                tasks.start_soon(read, call, messages)
                await anyio.sleep(1)
        has_left.set()
    assert messages == [b"a", b"b"]


async def test_sender_that_pauses_between_messages_never_has_to_wait():
    messages = []
    async with in_memory(Echo()) as (_, _, stub), stub.chat() as call:
        await call.send_request()
        for _ in range(200):
            with anyio.move_on_after(0):
                await call.send_message(b"x")
            await anyio.sleep(0.001)
        await call.end()
        await read(call, messages)
    assert len(messages) == 200
