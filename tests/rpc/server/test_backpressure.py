"""Backpressure on handlers bounds the replies queued on each stream (CVE-2019-9517)."""

import re

import anyio
import pytest
from hyperframe.frame import RstStreamFrame

from orbit_net.server import PeerTimeoutSettings, ServerSettings
from support.echo import Echo
from support.memory import in_memory
from support.rawpeer import raw_client, request_headers
from support.settle import assert_no_leaks, connections_of, turns, until
from support.timeouts import HANG

pytestmark = pytest.mark.anyio

BIG = bytes(1_048_576)


class Generous(Echo):
    """Answers with a mebibyte, always the same object; ``count`` with small messages without end."""

    def __init__(self):
        self.begun = 0

    async def unary(self, request):
        self.begun += 1
        return BIG if request == b"big" else request

    async def count(self, request):
        self.begun += 1
        while True:
            yield bytes(1_000)


async def ask(peer, path, body, count):
    """Send ``count`` requests."""
    for number in range(count):
        stream_id = 2 * number + 1
        await peer.send(
            peer.headers(stream_id, request_headers(path)),
            peer.data(stream_id, b"\0" + len(body).to_bytes(4, "big") + body, end=True),
        )


@pytest.mark.slow
async def test_unread_streams_queue_one_large_reply_each_and_do_not_block_others():
    service = Generous()
    async with raw_client(service) as (server, peer):
        await peer.send(peer.settings(INITIAL_WINDOW_SIZE=0))
        await ask(peer, "/test.Echo/Unary", b"big", 90)
        await until(lambda: service.begun == 90)
        await turns(50)
        [connection] = connections_of(server)
        outbox = connection.wire.outbox
        assert outbox.data_size == 90 * (len(BIG) + 5)

        await peer.send(peer.headers(181, request_headers()), peer.data(181, b"\0\0\0\0\1x", end=True))
        await peer.send(peer.window(181, 100))
        _, body, trailers = await peer.response(181)
        assert (body, trailers) == (b"\0\0\0\0\1x", {"grpc-status": "0"})

        for number in reversed(range(90)):
            stream_id = 2 * number + 1
            await peer.send(peer.window(stream_id, len(BIG) + 5), peer.window(0, len(BIG) + 5))
            _, body, trailers = await peer.response(stream_id)
            assert (len(body), trailers) == (len(BIG) + 5, {"grpc-status": "0"})
        await assert_no_leaks(server)


@pytest.mark.slow
async def test_unread_response_streams_buffer_a_bounded_amount():
    service = Generous()
    async with raw_client(service) as (server, peer):
        await peer.send(peer.settings(INITIAL_WINDOW_SIZE=0))
        await ask(peer, "/test.Echo/Count", b"1", 100)
        await until(lambda: service.begun == 100)
        await turns(200)
        [connection] = connections_of(server)
        assert connection.wire.outbox.data_size <= 100 * (65_536 + 1_005)


async def test_handlers_that_wait_to_send_end_with_their_calls():
    """A reset, or the end of the connection, ends those that wait for room."""
    service = Generous()
    async with raw_client(service) as (server, peer):
        await peer.send(peer.settings(INITIAL_WINDOW_SIZE=0))
        await ask(peer, "/test.Echo/Unary", b"big", 50)
        await until(lambda: service.begun == 50)
        await turns(50)
        await peer.send(*[peer.reset(2 * number + 1, 8) for number in range(10, 50)])
        await until(lambda: server._handler_pool.busy <= 10)
        await peer.stream.aclose()
        await until(lambda: server._handler_pool.busy == 0)


async def test_stalled_readers_are_reset_so_queued_replies_proceed():
    service = Generous()
    settings = ServerSettings(patience=PeerTimeoutSettings(stall=0.1))
    async with raw_client(service, settings=settings) as (server, peer):
        await peer.send(peer.settings(INITIAL_WINDOW_SIZE=0))
        await ask(peer, "/test.Echo/Unary", b"big", 20)
        with anyio.fail_after(HANG):
            for _ in range(20):
                assert (await peer.read(RstStreamFrame)).error_code == 11
        await assert_no_leaks(server)


async def test_server_closes_a_connection_whose_peer_reads_nothing():
    service = Generous()
    settings = ServerSettings(patience=PeerTimeoutSettings(stall=0.1))
    async with raw_client(service, settings=settings) as (server, peer):
        await peer.send(peer.settings(INITIAL_WINDOW_SIZE=2**31 - 1), peer.window(0, 2**31 - 1 - 65_535))
        await ask(peer, "/test.Echo/Unary", b"big", 20)
        [connection] = connections_of(server)
        await until(lambda: connection.error is not None)
        assert re.search(r"read nothing.*0\.1 s", str(connection.error))
        await until(lambda: server._handler_pool.busy == 0)


@pytest.mark.slow
async def test_many_concurrent_large_replies_all_reach_a_reading_client():
    async with in_memory(Generous()) as (server, channel, stub):
        sizes = []

        async def call():
            sizes.append(len(await stub.unary(b"big")))

        async with anyio.create_task_group() as tasks:
            for _ in range(64):
                tasks.start_soon(call)
        assert sizes == [len(BIG)] * 64
        await assert_no_leaks(server, channel)
