"""Flow control seen from the calls: back-pressure, fairness, and the limits of messages, both ways."""

import anyio
import anyio.lowlevel
import pytest

from orbit_net.client import ChannelSettings
from orbit_net.errors import ConfigurationError, RpcError
from orbit_net.server import ServerSettings
from orbit_net.status import Status
from support.echo import Echo
from support.memory import in_memory
from support.settle import assert_no_leaks, connections_of, turns, until

pytestmark = pytest.mark.anyio

PIECE = b"x" * 10_000
SMALL = {"stream_window": 65_536, "connection_window": 131_072}
HIGH_WATER = 65_536


class Paused(Echo):
    """Handlers that read, and send, only when ``go`` is set."""

    def __init__(self):
        self.go = anyio.Event()
        self.sent = 0

    async def sum(self, requests):
        await self.go.wait()
        total = 0
        async for request in requests:
            total += len(request)
        return b"%d" % total

    async def count(self, request):
        for _ in range(int(request)):
            yield PIECE
            self.sent += 1


async def test_client_sender_blocks_until_a_paused_server_reads():
    service = Paused()
    sent = []
    async with in_memory(service, settings=ServerSettings(**SMALL)) as (server, channel, stub):
        async with anyio.create_task_group() as tasks:

            async def requests():
                for number in range(100):
                    sent.append(number)
                    yield PIECE

            async def call():
                assert await stub.sum(requests()) == b"1000000"

            tasks.start_soon(call)
            await until(lambda: len(sent) > 5)
            await turns(500)
            bound = (SMALL["stream_window"] + HIGH_WATER) // len(PIECE) + 2
            assert 10 <= len(sent) <= bound
            [connection] = connections_of(channel)
            assert connection.wire.outbox.data_size <= HIGH_WATER + len(PIECE) + 5
            service.go.set()
        assert len(sent) == 100
        await assert_no_leaks(server, channel)


async def test_streaming_handler_blocks_until_a_paused_client_reads():
    service = Paused()
    settings = ChannelSettings(**SMALL)
    async with in_memory(service, channel_settings=settings) as (server, channel, stub):
        async with stub.count(b"100") as replies:
            await until(lambda: service.sent > 5)
            await turns(500)
            bound = (SMALL["stream_window"] + HIGH_WATER) // len(PIECE) + 2
            assert 10 <= service.sent <= bound
            [connection] = connections_of(server)
            assert connection.wire.outbox.data_size <= HIGH_WATER + len(PIECE) + 5
            assert [message async for message in replies] == [PIECE] * 100
        await assert_no_leaks(server, channel)


async def test_unread_responses_do_not_block_other_calls_on_the_connection():
    service = Paused()
    async with in_memory(service, channel_settings=ChannelSettings(**SMALL)) as (server, channel, stub):
        unread = [stub.count(b"100") for _ in range(8)]
        for replies in unread:
            await replies.__aenter__()
        await until(lambda: service.sent > 20)
        await turns(200)
        for _ in range(3):
            assert await stub.unary(b"x" * 100_000) == b"x" * 100_000
        for replies in unread:
            await replies.aclose()
        await assert_no_leaks(server, channel)


async def test_unread_requests_do_not_block_other_calls_on_the_connection():
    service = Paused()
    async with in_memory(service, settings=ServerSettings(**SMALL)) as (server, channel, stub):
        async with anyio.create_task_group() as tasks:
            for _ in range(8):
                tasks.start_soon(stub.sum, [PIECE] * 30)
            [connection] = await _connected(channel)
            await until(lambda: connection.wire.outbox.window < 1_000)
            await turns(200)
            for _ in range(3):
                assert await stub.unary(b"x" * 100_000) == b"x" * 100_000
            service.go.set()
        await assert_no_leaks(server, channel)


async def _connected(channel):
    await until(lambda: connections_of(channel))
    return connections_of(channel)


async def test_small_call_overtakes_a_large_message_on_another_stream():
    done = []
    size = 4 * 2**20 - 5
    async with in_memory() as (server, channel, stub):
        await stub.unary(b"warm")
        async with anyio.create_task_group() as tasks:

            async def large():
                assert len(await stub.unary(b"x" * size)) == size
                done.append("large")

            async def small():
                assert await stub.unary(b"small") == b"small"
                done.append("small")

            tasks.start_soon(large)
            [connection] = connections_of(channel)
            await until(lambda: connection.wire.outbox.data_size > 2**20)
            tasks.start_soon(small)
        assert done == ["small", "large"]
        await assert_no_leaks(server, channel)


async def test_two_endless_streams_share_the_connection_fairly():
    service = Paused()
    counts = [0, 0]
    async with in_memory(service, channel_settings=ChannelSettings(**SMALL)) as (server, channel, stub):
        async with anyio.create_task_group() as tasks:

            async def read(index):
                async with stub.count(b"1000000") as replies:
                    async for _ in replies:
                        counts[index] += 1
                        if sum(counts) >= 200:
                            tasks.cancel_scope.cancel()

            tasks.start_soon(read, 0)
            tasks.start_soon(read, 1)
        assert min(counts) >= 60
        await assert_no_leaks(server, channel)


@pytest.mark.slow
async def test_16_mib_message_round_trips_with_raised_limits():
    size = 16 * 2**20
    raised = {"max_receive_message": size}
    data = bytes(range(256)) * (size // 256)
    async with in_memory(settings=ServerSettings(**raised), channel_settings=ChannelSettings(**raised)) as (
        server,
        channel,
        stub,
    ):
        assert await stub.unary(data) == data
        await assert_no_leaks(server, channel)


async def test_request_over_the_server_receive_limit_is_resource_exhausted():
    async with in_memory(settings=ServerSettings(max_receive_message=1_000)) as (server, channel, stub):
        with pytest.raises(RpcError, match=r"1001 bytes.* 1000") as raised:
            await stub.unary(b"x" * 1_001)
        assert raised.value.status is Status.RESOURCE_EXHAUSTED
        assert await stub.unary(b"x" * 1_000) == b"x" * 1_000
        await assert_no_leaks(server, channel)


async def test_reply_over_the_channel_receive_limit_is_resource_exhausted():
    async with in_memory(channel_settings=ChannelSettings(max_receive_message=1_000)) as (server, channel, stub):
        with pytest.raises(RpcError, match=r"1001 bytes.* 1000") as raised:
            await stub.unary(b"x" * 1_001)
        assert raised.value.status is Status.RESOURCE_EXHAUSTED
        async with stub.chat() as call:
            await call.send_message(b"x" * 1_000)
            assert await call.recv_message() == b"x" * 1_000
            await call.send_message(b"x" * 1_001)
            with pytest.raises(RpcError) as raised:
                await call.recv_message()
            assert raised.value.status is Status.RESOURCE_EXHAUSTED
        await assert_no_leaks(server, channel)


async def test_message_over_max_send_message_is_resource_exhausted_on_both_sides():
    async with in_memory(channel_settings=ChannelSettings(max_send_message=10)) as (server, channel, stub):
        with pytest.raises(RpcError, match=r"message of 11 bytes.* 10") as raised:
            await stub.unary(b"x" * 11)
        assert raised.value.status is Status.RESOURCE_EXHAUSTED
        assert await stub.unary(b"x" * 10) == b"x" * 10
        await assert_no_leaks(server, channel)
    async with in_memory(settings=ServerSettings(max_send_message=10)) as (server, channel, stub):
        with pytest.raises(RpcError, match=r"reply of 11 bytes.* 10") as raised:
            await stub.unary(b"x" * 11)
        assert raised.value.status is Status.RESOURCE_EXHAUSTED
        await assert_no_leaks(server, channel)


@pytest.mark.parametrize(
    ("settings", "named"),
    [
        ({"max_send_message": -1}, "max_send_message is -1"),
        ({"max_receive_message": -1}, "max_message is -1"),
        ({"max_concurrent_streams": 0}, "max_concurrent_streams is 0"),
        ({"max_header_list": 10}, "max_header_list is 10"),
        ({"backlog": 0}, "backlog is 0"),
        ({"stream_window": 0}, "stream_window is 0"),
    ],
)
def test_invalid_server_settings_are_rejected_by_name_and_value(settings, named):
    with pytest.raises(ConfigurationError, match=named):
        ServerSettings(**settings)


async def test_reading_buffered_messages_periodically_yields_to_other_tasks():
    class Many(Echo):
        async def count(self, request):
            for _ in range(1_000):
                yield b""

    async with in_memory(Many()) as (_, _, stub):
        ticks, longest, run = 0, 0, 0
        async with anyio.create_task_group() as tasks:

            async def tick():
                nonlocal ticks
                while True:
                    ticks += 1
                    await anyio.lowlevel.checkpoint()

            async with stub.count(b"") as replies:
                await until(lambda: len(replies._call._call.stream.inbox) == 1_000)
                tasks.start_soon(tick)
                before = ticks
                async for _ in replies:
                    run = run + 1 if ticks == before else 1
                    before = ticks
                    longest = max(longest, run)
            tasks.cancel_scope.cancel()
        assert longest <= 2 * 64
        assert ticks >= 10
