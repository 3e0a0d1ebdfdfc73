"""Many cheap pieces of input do not add up to a long pass of the event loop, and connections take turns.

Only the pieces advance the stopwatch, so the tests count work per pass. The event loop runs in virtual time: a timer
that fired on a slow machine would add a task to some pass, and so change trio's order of all later passes.
"""

import gzip
import ssl
from contextlib import AsyncExitStack, asynccontextmanager, nullcontext
from functools import partial

import anyio
import anyio.lowlevel
import h11
import pytest
from grpclib.const import Cardinality, Handler

from orbit_net._base.observe.topics import stopwatch
from orbit_net._rpc.http2 import H2Connection
from orbit_net._rpc.overload.pacer import current_pacer
from orbit_net._rpc.server.runner import HandlerRunner
from orbit_net._rpc.server.web.dispatcher import Dispatcher
from orbit_net._rpc.transport.fair_queue import LARGE, FairQueue, current_fair_queue
from orbit_net._rpc.transport.security.tls_stream import TlsStream
from orbit_net.client import Channel
from orbit_net.codec import Codec
from orbit_net.health import GrpcHealthService, HealthRegistry
from orbit_net.server import Server
from support import rawframes as raw
from support.certificates import Site
from support.echo import Echo, EchoStub, RawCodec
from support.load import burst
from support.memory import HANG, MemoryConnector, memory_pair
from support.rawpeer import HELLO, request_headers
from support.settle import turns, until

pytestmark = [pytest.mark.anyio, pytest.mark.usefixtures("repeatable")]

COST = 0.004
COSTLY = b"costly" * 100
FEW = 24
"""Pieces of that cost in a pass: three in each of two windows and a few late ones, twice if trio reverses its order."""
MAX_PASSES = 100_000
"""Ends a test that hangs. No timeout can, because virtual time stands still while a task counts the passes."""


class Work:
    """The stopwatch, and the number of pieces that have advanced it: in all, and at most in one pass."""

    def __init__(self):
        self.seconds = 0.0
        self.pieces = self.longest = self.passes = 0

    def do(self, seconds=COST):
        self.seconds += seconds
        self.pieces += 1

    async def watch(self):
        while True:
            before = self.pieces
            await anyio.lowlevel.checkpoint()
            self.passes += 1
            assert self.passes < MAX_PASSES, "the test hangs"
            self.longest = max(self.longest, self.pieces - before)

    async def reach(self, pieces):
        while self.pieces < pieces:
            await anyio.lowlevel.checkpoint()
        await turns(2)

    def charge(self, monkeypatch, owner, name, seconds=COST):
        """Make each call of a method a piece."""
        method = getattr(owner, name)

        def charged(*arguments):
            self.do(seconds)
            return method(*arguments)

        monkeypatch.setattr(owner, name, charged)


class CostlyCodec(RawCodec):
    def __init__(self, work):
        self.work = work

    def decode(self, data, message_type):
        if data == COSTLY:
            self.work.do()
        return data


class Sink(Echo):
    async def sum(self, requests):
        return b"%d" % len([None async for _ in requests])

    async def count(self, request):
        for _ in range(int(request)):
            yield COSTLY

    def __mapping__(self):
        check = Handler(self._unary_unary(self.unary), Cardinality.UNARY_UNARY, bytes, bytes)
        watch = Handler(self._unary_stream(self.watch), Cardinality.UNARY_STREAM, bytes, bytes)
        return {**super().__mapping__(), "/grpc.health.v1.Health/Check": check, "/grpc.health.v1.Health/Watch": watch}

    async def watch(self, request):
        yield b""


@pytest.fixture
def work(monkeypatch, virtual_time):
    work = Work()
    monkeypatch.setattr("orbit_net.testing.clock._stopped_by", nullcontext)  # leaves the stopwatch to the pieces
    monkeypatch.setattr(stopwatch, "now", lambda: work.seconds)
    return work


@asynccontextmanager
async def watched(work):
    async with anyio.create_task_group() as tasks:
        tasks.start_soon(work.watch)
        yield tasks
        tasks.cancel_scope.cancel()


@asynccontextmanager
async def serving(work, service=None, **options):
    """Yield a server, its tasks, and a function that returns a new connection on which it has sent some bytes."""

    async def connect(data=b""):
        ours, theirs = memory_pair()
        tasks.start_soon(server.serve_stream, theirs)
        await stack.enter_async_context(ours)
        if data:
            await ours.send(data)
        return ours

    async with (
        Server([service or Sink()], codec=CostlyCodec(work), **options) as server,
        watched(work) as tasks,
        AsyncExitStack() as stack,
    ):
        yield server, tasks, connect


def opened(calls, path, **headers):
    return b"".join(raw.headers(2 * call + 1, request_headers(path, **headers)) for call in range(calls))


def sent(calls, body, *, end=False):
    return b"".join(raw.data(2 * call + 1, body, end=end) for call in range(calls))


# --- the queue ---


async def run_piece(work, source, size, done=None, seconds=COST):
    queue = current_fair_queue()
    if queue.is_full(size):
        await queue.wait(source, size)
    work.do(seconds)
    if done is not None:
        done.append(source)


async def test_short_passes_never_wait_and_schedule_one_callback_per_window(work, monkeypatch):
    callbacks = Work()
    callbacks.charge(monkeypatch, FairQueue, "_end_of_pass")
    for _ in range(200):
        assert not current_fair_queue().is_full(LARGE)
        work.do(0.0005)
        await anyio.lowlevel.checkpoint()
    await turns(20)
    assert 5 <= callbacks.pieces <= 11


async def test_small_pieces_run_after_the_window_but_not_for_ever(work):
    queue = current_fair_queue()
    assert not queue.is_full(LARGE)
    work.do(0.02)
    assert (queue.is_full(LARGE), queue.is_full(100)) == (True, False)
    assert not any(queue.is_full(100) for _ in range(1_000))
    work.do(0.04)
    assert [queue.is_full(1_000) for _ in range(4)] == [False, False, False, True]


@pytest.mark.parametrize(("sources", "size"), [(1, LARGE), (200, 100)])
async def test_piece_overtakes_the_backlog_of_one_connection_and_larger_pieces_of_many(work, sources, size):
    done = []
    async with watched(work) as tasks:
        for number in range(200):
            tasks.start_soon(run_piece, work, number % sources, LARGE, done)
        await work.reach(20)
        before = len(done)
        await current_fair_queue().wait("other", size)
        assert len(done) - before < 40
        await work.reach(200)
    assert work.longest <= FEW


async def test_no_piece_waits_with_load_control_off(work, monkeypatch):
    monkeypatch.setenv("ORBIT_NET_LOAD_CONTROL", "off")
    async with watched(work) as tasks:
        await turns(2)
        for number in range(100):
            tasks.start_soon(run_piece, work, number, LARGE)
            tasks.start_soon(current_fair_queue().wait, number, LARGE)
        await turns(2)
        assert work.pieces == 100
        assert not current_fair_queue()._waiting


async def test_large_piece_is_not_starved_by_small_ones(work):
    async def repeat(source):
        while True:
            await current_fair_queue().wait(source, 1_000)
            work.do()

    async with watched(work) as tasks:
        for source in range(20):
            tasks.start_soon(repeat, source)
        await work.reach(20)
        await current_fair_queue().wait("large", LARGE)
    assert work.pieces < 2 * 20 * LARGE / 1_000


async def test_rounds_grow_beside_a_host_with_long_passes(work):
    async def host():
        while True:
            work.seconds += 0.05
            await anyio.lowlevel.checkpoint()

    async with watched(work) as tasks:
        tasks.start_soon(host)
        for number in range(600):
            tasks.start_soon(run_piece, work, number, LARGE, None, 0.001)
        await work.reach(600)
    assert work.passes < 30
    assert work.longest < 300


@pytest.mark.parametrize("sources", [1, 200])
async def test_one_long_pass_earns_no_long_round(work, sources):
    async with watched(work) as tasks:
        for number in range(200):
            tasks.start_soon(run_piece, work, number % sources, LARGE)
        await work.reach(20)
        work.seconds += 0.2
        await work.reach(200)
    assert work.longest <= FEW


@pytest.mark.slow
async def test_rounds_and_the_allowance_of_the_pacer_do_not_make_each_other_grow(work):
    async def start_call(pacer):
        await pacer.wait("method", anyio.current_time())
        work.do(0.001)
        pacer.allowance -= 0.001

    async with watched(work) as tasks:
        current_pacer().allowance = 0
        for number in range(1_000):
            tasks.start_soon(start_call, current_pacer())
            tasks.start_soon(run_piece, work, number, LARGE, None, 0.001)
        await work.reach(2_000)
    assert work.longest < 100


@pytest.mark.slow
async def test_rounds_do_not_grow_with_the_untimed_work_of_the_calls_that_they_read(work):
    async def call(pacer):
        work.do(0.0002)  # its task starts
        await pacer.wait("method", anyio.current_time())
        work.do(0.0002)
        pacer.allowance -= 0.0002
        await anyio.lowlevel.checkpoint()
        work.do(0.0002)  # its task ends

    async def connection(source):
        await run_piece(work, source, LARGE, None, 0.002)
        for _ in range(20):
            tasks.start_soon(call, current_pacer())

    async with watched(work) as tasks:
        current_pacer().allowance = 0
        for source in range(150):
            tasks.start_soon(connection, source)
        await work.reach(150 + 150 * 20 * 3)
    assert work.longest < 300


@pytest.mark.parametrize("passes", range(6))
async def test_cancelled_pieces_leave_nothing_behind(work, passes):
    queue = current_fair_queue()
    async with watched(work) as tasks:
        for number in range(50):
            tasks.start_soon(run_piece, work, number % 3, LARGE)
        await turns(passes)
    with anyio.fail_after(HANG):
        await queue.wait("next", LARGE)
    await until(lambda: not queue._is_scheduled)
    assert (queue._waiting, queue._backlogs, queue._woken) == ([], {}, 0)


# --- messages ---

PROTOCOLS = ["application/grpc", "application/grpc-web"]


@pytest.mark.parametrize("content_type", PROTOCOLS)
@pytest.mark.parametrize(("connections", "messages", "is_compressed"), [(1, 3, False), (1, 1, True), (5, 1, False)])
async def test_messages_of_many_streams_are_decoded_a_few_per_pass(
    work, content_type, connections, messages, is_compressed
):
    calls = 60 // connections
    body = raw.message(gzip.compress(COSTLY), flag=1) if is_compressed else raw.message(COSTLY)
    start = HELLO + opened(calls, "/test.Echo/Sum", content_type=content_type, grpc_encoding="gzip")
    async with serving(work, web=True) as (_, tasks, connect):
        peers = [await connect(start) for _ in range(connections)]
        await turns(20)
        for peer in peers:
            tasks.start_soon(peer.send, sent(calls, body * messages))
        await work.reach(60 * messages)
    assert work.longest <= FEW


@pytest.mark.slow
@pytest.mark.parametrize("poll", [0.02, 0.1])
@pytest.mark.parametrize("passes_per_poll", [1, 3])
async def test_streams_keep_their_share_beside_a_host_that_polls(work, poll, passes_per_poll, anyio_backend_name):
    streams = 40
    messages = 30

    async def host():
        await work.reach(1)
        while work.pieces < streams * messages:
            work.seconds += poll
            await turns(passes_per_poll)

    async with serving(work) as (server, tasks, _):
        connector = MemoryConnector(tasks, server.serve_stream)
        async with Channel("server:1", codec=RawCodec(), connector=connector) as channel:
            tasks.start_soon(host)
            await burst(partial(EchoStub(channel).sum, [COSTLY] * messages), streams)
    assert work.pieces == streams * messages
    slowdown = 1.6
    if anyio_backend_name == "trio":
        # A round may need two passes. Two long polls would earn more than the longest round. Depending on the order
        # of trio's tasks, that case takes from 2.0 to 2.35 times as long.
        slowdown = 2.5 if (poll, passes_per_poll) == (0.1, 1) else 1.8
    assert work.seconds < slowdown * work.pieces * COST


@pytest.mark.parametrize("content_type", PROTOCOLS)
@pytest.mark.parametrize("method", ["Check", "Watch"])
async def test_flood_of_health_checks_takes_turns_with_a_prober(work, content_type, method):
    flood = opened(90, f"/grpc.health.v1.Health/{method}", content_type=content_type)
    async with serving(work, web=True) as (server, tasks, connect):
        connector = MemoryConnector(tasks, server.serve_stream)
        async with Channel("server:1", codec=RawCodec(), connector=connector) as channel:
            await EchoStub(channel).unary(b"")
            await connect(HELLO + flood + sent(90, raw.message(COSTLY), end=True))
            await work.reach(1)
            await EchoStub(channel)._unary_unary("/grpc.health.v1.Health/Check", b"", bytes)
            assert work.pieces < 60
            await work.reach(90)
    assert work.longest <= FEW


async def test_flood_of_empty_checks_of_the_built_in_health_service_takes_turns(work, monkeypatch):
    work.charge(monkeypatch, Codec, "encode", 0.001)
    flood = opened(90, "/grpc.health.v1.Health/Check") + sent(90, raw.message(b""), end=True)
    async with Server([GrpcHealthService(HealthRegistry())]) as server, watched(work) as tasks:
        ours, theirs = memory_pair()
        tasks.start_soon(server.serve_stream, theirs)
        async with ours:
            await ours.send(HELLO + flood)
            await work.reach(90)
    assert work.longest <= 40


@pytest.mark.parametrize("path", ["/test.Echo/Unary", "/grpc.health.v1.Health/Check"])
async def test_late_requests_of_unary_calls_are_decoded_a_few_per_pass(work, path):
    async with serving(work) as (_, _, connect):
        peer = await connect(HELLO + opened(60, path))
        await turns(20)
        await peer.send(sent(60, raw.message(COSTLY), end=True))
        await work.reach(60)
    assert work.longest <= FEW


async def test_requests_are_decoded_a_few_per_pass_after_an_interceptor_has_waited(work):
    release, waiting = anyio.Event(), []

    async def authenticate(call, proceed):
        waiting.append(None)
        await release.wait()
        await proceed(call)

    async with serving(work, interceptors=[authenticate]) as (_, _, connect):
        await connect(HELLO + opened(60, "/test.Echo/Unary") + sent(60, raw.message(COSTLY), end=True))
        await until(lambda: len(waiting) == 60)
        release.set()
        await work.reach(60)
    assert work.longest <= FEW


async def test_request_that_has_passed_the_pacer_is_decoded_in_that_step(work, monkeypatch):
    """Otherwise the pacer would see cheap starts, and no queue from which to shed."""
    waits = Work()
    async with serving(work) as (_, _, connect):
        waits.charge(monkeypatch, FairQueue, "wait")
        await connect(HELLO + opened(60, "/test.Echo/Unary") + sent(60, raw.message(COSTLY), end=True))
        await work.reach(60)
        assert waits.pieces == 0


@pytest.mark.slow
async def test_small_call_does_not_wait_for_a_turn_of_each_connection_with_costly_calls(work, monkeypatch):
    queued, body = Work(), raw.message(gzip.compress(COSTLY), flag=1)
    queued.charge(monkeypatch, HandlerRunner, "wait")
    flood = HELLO + opened(2, "/test.Echo/Unary", grpc_encoding="gzip") + sent(2, body, end=True)
    async with serving(work) as (server, tasks, connect):
        connector = MemoryConnector(tasks, server.serve_stream)
        async with Channel("server:1", codec=RawCodec(), connector=connector) as channel:
            await EchoStub(channel).unary(b"")
            for peer in [await connect() for _ in range(60)]:
                tasks.start_soon(peer.send, flood)
            await until(lambda: queued.pieces > 100)
            before = work.pieces
            await EchoStub(channel).unary(b"")
            assert work.pieces - before < 40


@pytest.mark.slow
@pytest.mark.parametrize("protocol", ["grpc", "grpc-web"])
async def test_client_decodes_the_responses_of_many_calls_a_few_per_pass(work, protocol):
    async def read(stub):
        assert [message async for message in stub.count(b"3")] == [COSTLY] * 3

    async with serving(work, web=True) as (server, tasks, _):
        options = {"codec": CostlyCodec(work), "connector": MemoryConnector(tasks, server.serve_stream)}
        async with Channel("server:1", protocol=protocol, **options) as channel, anyio.create_task_group() as calls:
            for _ in range(40):
                calls.start_soon(read, EchoStub(channel))
    assert work.pieces == 120
    assert work.longest <= FEW


async def test_receive_that_is_cancelled_in_the_queue_loses_no_message(work):
    async with serving(work) as (server, tasks, _):
        connector = MemoryConnector(tasks, server.serve_stream)
        async with (
            Channel("server:1", codec=RawCodec(), connector=connector) as channel,
            channel.request("/test.Echo/Count", Cardinality.UNARY_STREAM, bytes, bytes) as call,
        ):
            await call.send_message(b"1", end=True)
            await until(lambda: call.arrived)
            for number in range(50):
                tasks.start_soon(current_fair_queue().wait, number, 1)
            await until(lambda: current_fair_queue()._waiting)
            work.do(1)
            current_fair_queue().is_full(LARGE)
            work.do(1)
            assert any(current_fair_queue().is_full(1) for _ in range(100))
            with anyio.CancelScope() as scope:
                scope.cancel()
                await call.recv_message()
            assert scope.cancelled_caught
            assert await call.recv_message() == COSTLY


# --- connections ---


@pytest.mark.slow
async def test_readers_of_many_connections_run_a_few_per_pass(work, monkeypatch):
    async with serving(work) as (_, tasks, connect):
        peers = [await connect(HELLO + opened(1, "/test.Echo/Sum")) for _ in range(40)]
        await turns(20)
        work.charge(monkeypatch, H2Connection, "receive_data")
        for peer in peers:
            tasks.start_soon(peer.send, raw.data(1, b"\0") * 100)
        await work.reach(40)
    assert work.longest <= FEW


@pytest.mark.slow
async def test_silent_connections_that_begin_together_are_set_up_a_few_per_pass(work, monkeypatch):
    work.charge(monkeypatch, H2Connection, "keep_bodies")
    async with serving(work, web=True) as (_, tasks, connect):
        for peer in [await connect() for _ in range(40)]:
            tasks.start_soon(peer.send, HELLO)
        await work.reach(40)
    assert work.longest <= FEW


@pytest.mark.slow
async def test_calls_of_connections_that_close_together_are_cancelled_over_many_passes(work, monkeypatch):
    work.charge(monkeypatch, HandlerRunner, "cancel", COST / 2)
    async with serving(work) as (_, tasks, connect):
        peers = [await connect(HELLO + opened(2, "/test.Echo/Sum")) for _ in range(40)]
        await turns(20)
        for peer in peers:
            tasks.start_soon(peer.aclose)
        await work.reach(80)
    assert work.longest <= 2 * FEW


HEAD = b"POST /test.Echo/Sum HTTP/1.1\r\nhost: test\r\ncontent-type: application/grpc-web\r\n"


def in_chunks(body):
    return b"transfer-encoding: chunked\r\n\r\n%s0\r\n\r\n" % b"".join(b"1\r\n%c\r\n" % byte for byte in body)


@pytest.mark.parametrize("requests", [1, 2], ids=["alone", "pipelined"])
async def test_one_byte_chunks_of_a_request_are_parsed_over_many_passes(work, monkeypatch, requests):
    work.charge(monkeypatch, h11.Connection, "next_event", 0.0001)
    async with serving(work, web=True) as (_, _, connect):
        peer, received = await connect((HEAD + in_chunks(raw.message(b"x") * 200)) * requests), b""
        while received.count(raw.message(b"200")) < requests:
            received += await peer.receive()
    assert work.longest < 600


async def test_one_byte_chunks_of_a_response_are_parsed_over_many_passes(work, monkeypatch):
    body = raw.message(bytes(range(250)) * 6) + raw.message(b"grpc-status: 0\r\n", flag=0x80)

    async def respond(stream):
        async with stream:
            await stream.receive()
            await stream.send(b"HTTP/1.1 200 OK\r\ncontent-type: application/grpc-web\r\n" + in_chunks(body))
            await anyio.sleep_forever()

    work.charge(monkeypatch, h11.Connection, "next_event", 0.0001)
    async with watched(work) as tasks:
        connector = MemoryConnector(tasks, respond)
        async with Channel("server:1", codec=RawCodec(), protocol="grpc-web", connector=connector) as channel:
            assert await EchoStub(channel).unary(b"") == bytes(range(250)) * 6
    assert work.longest < 600


async def test_pipelined_requests_of_many_connections_are_parsed_a_few_per_pass(work, monkeypatch):
    request = b"GET /missing HTTP/1.1\r\nhost: test\r\nx-padding: %s\r\n\r\n" % (b"x" * 600)
    work.charge(monkeypatch, Dispatcher, "dispatch")  # follows both parsers of a head
    async with serving(work, web=True) as (_, tasks, connect):
        for peer in [await connect() for _ in range(30)]:
            tasks.start_soon(peer.send, request * 4)
        await work.reach(120)
    assert work.longest <= FEW


@pytest.mark.slow
async def test_tls_handshakes_that_begin_together_run_a_few_per_pass(work, monkeypatch, tmp_path):
    context = ssl.create_default_context()
    outgoing = ssl.MemoryBIO()
    with pytest.raises(ssl.SSLWantReadError):
        context.wrap_bio(ssl.MemoryBIO(), outgoing, server_hostname="localhost").do_handshake()
    hello = outgoing.read()
    async with serving(work, tls=Site(tmp_path).for_server()) as (_, tasks, connect):
        peers = [await connect() for _ in range(40)]
        await turns(20)
        work.charge(monkeypatch, ssl.SSLObject, "do_handshake")
        for peer in peers:
            tasks.start_soon(peer.send, hello)
        await work.reach(40)
    assert work.longest <= FEW


@pytest.mark.slow
async def test_tls_records_of_many_connections_are_decrypted_a_few_per_pass(work, monkeypatch, tmp_path):
    site, decrypt = Site(tmp_path), TlsStream._decrypt

    def charged(stream, limit):
        data = decrypt(stream, limit)
        if stream._server and len(data) > 1_000:
            work.do()
        return data

    async with serving(work, tls=site.for_server()) as (server, tasks, _), AsyncExitStack() as stack:
        options = {
            "codec": RawCodec(),
            "tls": site.for_client(),
            "connector": MemoryConnector(tasks, server.serve_stream),
        }
        stubs = [EchoStub(await stack.enter_async_context(Channel("localhost:1", **options))) for _ in range(30)]
        for stub in stubs:
            await stub.unary(b"")
        monkeypatch.setattr(TlsStream, "_decrypt", charged)
        async with anyio.create_task_group() as calls:
            for stub in stubs:
                calls.start_soon(stub.unary, bytes(2_000))
    assert work.pieces == 30
    assert work.longest <= FEW
