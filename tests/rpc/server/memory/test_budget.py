"""The budget of memory for requests, on virtual time."""

import random
import weakref
from array import array
from contextlib import asynccontextmanager
from contextvars import ContextVar
from dataclasses import make_dataclass
from types import SimpleNamespace

import anyio
import betterproto2
import pytest

from orbit_net._rpc.http2.deframer import Deframer, pack_prefix
from orbit_net._rpc.server.memory import budget
from orbit_net._rpc.transport.timers import Timers
from orbit_net.client import ChannelSettings
from orbit_net.errors import RpcError
from orbit_net.server import ServerSettings
from orbit_net.status import Status
from orbit_net.testing import virtual_time
from support.batches import Batches, Lenient, blob, chat, echo, rows, serving
from support.load_control import load_control
from support.rawpeer import raw_client, request_headers
from support.seeding import SEED

pytestmark = pytest.mark.anyio

MIB = 2**20
GZIP = ChannelSettings(compression="gzip")
PROTOCOLS = ["grpc", "connect", "grpc-web"]


@pytest.fixture(autouse=True)
def process(monkeypatch):
    """A process with a limit of 32 MiB, so a default budget of 8 MiB. A test sets the ``share`` in use."""
    fake = SimpleNamespace(size=32 * MIB, share=0.1, free_swap=int)
    fake.share_in_use = lambda: fake.share
    monkeypatch.setattr(budget, "ProcessMemory", lambda: fake)
    return fake


class Holder(Batches):
    """Holds each large request until it is released."""

    def __init__(self):
        super().__init__()
        self.held = 0
        self.release = anyio.Event()

    async def handle(self, request):
        if len(request.blob) >= MIB or len(request.rows) > 1:
            self.held += 1
            await self.release.wait()
        return rows(0)


@asynccontextmanager
async def crowd(count, *, limit=8 * MIB, request=None, **options):
    """Start ``count`` large calls on one channel, and wait until nothing moves."""
    site = SimpleNamespace(service=Holder(), statuses=[])

    async def call(channel):
        try:
            await echo(channel, request or blob(MIB))
            site.statuses.append(Status.OK)
        except RpcError as error:
            site.statuses.append(error.status)
            site.error = error

    server = serving(site.service, settings=ServerSettings(max_request_memory=limit), hang=500)
    async with virtual_time(), server as (site.server, site.connect), anyio.create_task_group() as tasks:
        site.channel = await site.connect(**options)
        site.used = lambda: site.server._context.memory.survey().used
        for _ in range(count):
            tasks.start_soon(call, site.channel)
        await anyio.sleep(5)
        yield site
        site.service.release.set()


@pytest.mark.slow
@pytest.mark.parametrize("protocol", PROTOCOLS)
async def test_compressed_requests_above_the_budget_wait_and_then_succeed(protocol, caplog):
    async with crowd(30, protocol=protocol, settings=GZIP) as site:
        assert 8 <= site.service.held <= 14
        assert site.used() < 15 * MIB
    assert site.statuses == [Status.OK] * 30
    assert "above the budget of 8 MiB" in caplog.text


@pytest.mark.slow
@pytest.mark.parametrize("protocol", PROTOCOLS)
async def test_uploads_above_the_budget_stay_with_the_client_and_then_succeed(protocol):
    async with crowd(16, protocol=protocol, request=blob(3 * MIB)) as site:
        assert site.used() < 24 * MIB
    assert site.statuses == [Status.OK] * 16


@pytest.mark.slow
async def test_decoded_size_counts_and_not_that_on_the_wire():
    async with crowd(8, request=rows(8_000)) as site:  # 1.5 MB in all
        assert site.service.held <= 5
    assert site.statuses == [Status.OK] * 8


@pytest.mark.slow
async def test_small_calls_and_a_modest_connection_do_not_wait():
    async with crowd(30, settings=GZIP) as site:
        began = anyio.current_time()
        await echo(site.channel, blob(30_000))
        assert anyio.current_time() == began
        await echo(await site.connect(), blob(MIB - 1))
        assert anyio.current_time() < began + 0.1
        assert not site.statuses


@pytest.mark.slow
async def test_waiting_ends_with_a_status_that_names_the_setting():
    async with crowd(30, settings=GZIP) as site:
        waiting = 30 - site.service.held
        await anyio.sleep(50)
        assert not site.statuses
        await anyio.sleep(10)
        assert site.statuses == [Status.RESOURCE_EXHAUSTED] * waiting
        assert "max_request_memory" in site.error.message


@pytest.mark.release
async def test_default_budget_acts_only_when_the_process_fills_up(process):
    async with crowd(30, limit=None, settings=GZIP) as site:
        assert site.service.held == 30
    process.share = 0.6
    async with crowd(30, limit=None, settings=GZIP) as site:
        assert site.service.held == 30
    process.share = 0.85
    async with crowd(30, limit=None, settings=GZIP) as site:
        assert site.service.held <= 14
    assert site.statuses == [Status.OK] * 30


@pytest.mark.cpython
@pytest.mark.parametrize("is_raw", [False, True])
async def test_idle_streams_that_have_dropped_their_messages_delay_nothing(is_raw):
    class Forgetful(Batches):
        async def chat(self, stream):
            if is_raw:
                stream._call_state.use_bytes()
            while await stream.recv_message() is not None:
                await stream.send_message(b"" if is_raw else rows(0))

    server = serving(Forgetful(), settings=ServerSettings(max_request_memory=4 * MIB))
    async with virtual_time(), server as (_, connect):
        channel, began = await connect(), anyio.current_time()
        calls = [chat(channel) for _ in range(12)]
        for call in calls:
            await call.send_message(blob(MIB))
            assert await call.recv_message() == rows(0)
        assert anyio.current_time() < began + 0.1
        for call in calls:
            call.close()


@pytest.mark.slow
async def test_default_budget_applies_by_its_estimate_where_the_process_cannot_be_measured(process):
    process.share = None
    async with crowd(30, limit=None, settings=GZIP) as site:
        assert site.service.held <= 14


@pytest.mark.slow
async def test_in_danger_the_connection_that_holds_most_loses_calls(process, caplog):
    async with crowd(30, limit=None, settings=GZIP) as site, chat(await site.connect()) as other:
        await other.send_message(blob(500_000))
        await other.recv_message()
        process.share = 0.95
        await other.send_message(blob(500_000), end=True)
        await other.recv_message()
        await anyio.sleep(1)
        assert site.statuses.count(Status.RESOURCE_EXHAUSTED) >= 22
        assert site.used() <= 8 * MIB
    assert "nearly out of memory" in caplog.text


@pytest.mark.slow
@pytest.mark.parametrize(("danger_lasts", "ended"), [(True, range(22, 31)), (False, [2])])
async def test_one_survey_ends_calls_in_batches_while_the_danger_lasts(process, monkeypatch, danger_lasts, ended):
    monkeypatch.setattr(budget, "_ENDED_TOGETHER", 2)
    async with crowd(30, limit=None, settings=GZIP) as site:
        memory, surveys = site.server._context.memory, []
        survey = memory.survey
        monkeypatch.setattr(memory, "survey", lambda: surveys.append(1) or survey())
        process.share = 0.95
        memory._act(process.share)
        if not danger_lasts:
            process.share = 0.6
        await anyio.sleep(0.1)
        assert site.statuses.count(Status.RESOURCE_EXHAUSTED) in ended
        assert len(surveys) <= 3


@pytest.mark.slow
async def test_small_requests_that_expand_are_ended_in_danger(process):
    process.size = 8 * MIB  # on PyPy, the rows measure only half as much
    process.share = 0.95
    async with crowd(40, limit=None, request=rows(1_400), settings=GZIP) as site:
        assert site.statuses.count(Status.RESOURCE_EXHAUSTED) >= 30


@pytest.mark.slow
async def test_small_requests_of_a_wide_class_are_ended_in_danger(process):
    process.share, process.size = 0.95, 2**28
    fields = [(f"f{n}", int, betterproto2.field(n, betterproto2.TYPE_INT32)) for n in range(1, 201)]
    row = make_dataclass("Wide", fields, bases=(betterproto2.Message,), eq=False)
    listed = ("rows", list[row], betterproto2.field(1, betterproto2.TYPE_MESSAGE, repeated=True))
    table = make_dataclass("Table", [listed], bases=(betterproto2.Message,), eq=False)
    ended = []

    async def call(channel):
        with pytest.raises(RpcError, match="out of memory"):
            await echo(channel, b"\x0a\x00" * 500, table)  # 1 kB that takes 3.6 MB
        ended.append(1)

    server = serving(Batches(lambda _: anyio.sleep_forever(), table))
    async with virtual_time(), server as (_, connect), anyio.create_task_group() as tasks:
        channel = await connect(codec=Lenient())
        for _ in range(30):
            tasks.start_soon(call, channel)
            process.share += 0.02 / 3
            await anyio.sleep(0.1)
        tasks.cancel_scope.cancel()
    assert 5 <= len(ended) < 30


async def test_full_process_ends_no_calls_while_requests_are_not_the_cause(process):
    process.share = 0.99
    async with crowd(1, limit=None) as site:
        assert site.service.held == 1
    assert site.statuses == [Status.OK]


@pytest.mark.slow
@pytest.mark.parametrize("growth", [0, 0.001])
@pytest.mark.parametrize("kind", ["bytes", "rows", pytest.param("dropped", marks=pytest.mark.cpython)])
async def test_memory_of_the_application_ends_no_stream_that_holds_little(process, kind, growth):
    class Listener(Batches):
        async def chat(self, stream):
            async for request in stream:
                if kind == "dropped":
                    del request
                await stream.send_message(rows(0))

    process.size, process.share = 2**27, 0.91
    request = {"bytes": blob(32_000), "rows": rows(200), "dropped": blob(MIB)}[kind]
    async with virtual_time(), serving(Listener()) as (_, connect):
        channel = await connect(settings=GZIP)
        calls = [chat(channel) for _ in range(30)]
        for call in calls * 3:
            await call.send_message(request)
            assert await call.recv_message() == rows(0)
            process.share += growth
        for call in calls:
            call.close()


@pytest.mark.slow
@pytest.mark.parametrize(("share", "swap"), [(0.99, 0), (0.9999, 2**30)])
async def test_one_busy_worker_may_use_all_the_free_memory(process, monkeypatch, share, swap):
    monkeypatch.setattr("orbit_net._rpc.server.memory.budget.worker_count", ContextVar("workers", default=16))
    process.size, process.share = 2**31, share
    process.free_swap = lambda: swap
    async with virtual_time(), serving(Batches()) as (_, connect):
        channel = await connect(settings=GZIP)
        calls = [chat(channel) for _ in range(12)]
        for call in calls * 2:
            await call.send_message(blob(MIB))
            assert await call.recv_message() is not None
        for call in calls:
            call.close()


@pytest.mark.cpython
async def test_small_opaque_request_gets_no_weak_reference(process):
    process.share = 0.6
    async with crowd(6, limit=None, settings=GZIP) as site:
        memory = site.server._context.memory
        stream = next(iter(memory.calls))
        samples = array("b", bytes(32_000))
        memory.note_small(stream, samples, len(samples))
        assert memory.claims[stream].encoded == len(samples)
        assert weakref.getweakrefcount(samples) == 0


@pytest.mark.slow
@pytest.mark.parametrize("keeps_whole", [True, False])
async def test_flood_of_a_process_that_starts_full_is_ended_far_below_the_budget(process, keeps_whole):
    kept, shares = [], []

    class Keeper(Batches):
        async def chat(self, stream):
            request = await stream.recv_message()
            if not keeps_whole:
                request = request.blob
            kept.append(MIB // 4)
            shares.append(process.share_in_use())
            try:
                await anyio.sleep_forever()
            finally:
                kept.pop()

    process.size = 2**26
    process.share_in_use = lambda: 0.91 + sum(kept) / process.size
    async with virtual_time(), serving(Keeper()) as (_, connect):
        channel = await connect(settings=GZIP)
        calls = [chat(channel) for _ in range(40)]
        for call in calls:
            await call.send_message(blob(MIB // 4))
            await anyio.sleep(0.1)
        for call in calls:
            call.close()
    assert 0.96 < max(shares) < 0.995


@pytest.mark.slow
@pytest.mark.parametrize("share", [0.95, None])
async def test_default_budget_does_not_act_with_load_control_off(process, share):
    process.share = share
    with load_control(False):
        async with crowd(20, limit=None, settings=GZIP) as site:
            assert site.service.held == 20
    assert site.statuses == [Status.OK] * 20


@pytest.mark.slow
@pytest.mark.parametrize("limit", [None, 8 * MIB])
async def test_turning_load_control_off_admits_waiting_messages_unless_the_budget_is_configured(process, limit):
    process.share = 0.85
    async with crowd(20, limit=limit, settings=GZIP) as site:
        before = site.service.held
        assert before <= 14
        with load_control(False):
            await anyio.sleep(2)
            assert site.service.held == (before if limit else 20)


async def test_uploads_to_a_process_that_is_full_for_other_reasons_cause_few_looks(process):
    looks = []
    process.size = 2**33
    process.share_in_use = lambda: looks.append(1) or 0.95
    async with serving() as (_, connect):
        channel = await connect()
        for _ in range(4):
            await echo(channel, blob(MIB))
    assert len(looks) <= 3


@pytest.mark.parametrize(("limit", "survivors"), [(100_000, 2), (MIB, 4)])
async def test_half_received_messages_are_reset_only_above_the_budget(limit, survivors):
    async with virtual_time(), raw_client(settings=ServerSettings(max_request_memory=limit)) as (server, peer):
        for stream_id in (1, 3, 5, 7):
            await peer.send(peer.headers(stream_id, request_headers()), peer.data(stream_id, pack_prefix(0, 200_000)))
            await peer.send(*[peer.data(stream_id, bytes(16_000))] * 3)
        await anyio.sleep(8)
        assert len(server._context.memory.calls) == 4
        await anyio.sleep(5)
        assert len(server._context.memory.calls) == survivors


@pytest.mark.cpython
def test_partial_message_costs_what_has_arrived():
    tracemalloc = pytest.importorskip("tracemalloc")
    deframer, data = Deframer(4 * MIB), pack_prefix(0, 4 * MIB) + bytes(MIB + 1)
    tracemalloc.start()
    try:
        deframer.feed(data, 0, len(data), [])
        assert tracemalloc.get_traced_memory()[0] < 1.2 * MIB
    finally:
        tracemalloc.stop()


@pytest.mark.slow
@pytest.mark.parametrize("limit", [None, 100_000, 4 * MIB])
@pytest.mark.parametrize("seed", range(3))
async def test_honest_uploads_all_succeed_and_below_the_budget_none_waits(seed, limit, process, caplog):
    """Many uploads at once, streams that pause, and data that compresses a thousandfold."""
    process.size = 2**32
    chance = random.Random(f"{SEED}-{seed}")

    async def measure(request):
        await anyio.sleep(0.1)
        return blob(len(request.blob) % 251)

    async def upload(channel, sizes, pause):
        began = anyio.current_time()
        if len(sizes) == 1:
            assert await echo(channel, blob(sizes[0])) == blob(sizes[0] % 251)
        else:
            async with chat(channel) as call:
                for size in sizes:
                    await call.send_message(blob(size))
                    assert await call.recv_message() == blob(size % 251)
                    await anyio.sleep(pause)
                await call.end()
        if limit is None:
            assert anyio.current_time() - began < len(sizes) * (0.11 + pause)

    server = serving(Batches(measure), settings=ServerSettings(max_request_memory=limit), hang=5_000)
    async with virtual_time(), server as (_, connect), anyio.create_task_group() as tasks:
        for _ in range(5):
            protocol = chance.choice(PROTOCOLS)
            channel = await connect(protocol=protocol, settings=chance.choice([None, GZIP]))
            for _ in range(6):
                count = chance.choice([1, 3]) if protocol == "grpc" else 1
                sizes = [chance.choice([10, 50_000, chance.randrange(4_000_000)]) for _ in range(count)]
                tasks.start_soon(upload, channel, sizes, chance.choice([0, 90 if limit is None else 2]))
    assert limit is not None or not caplog.records


@pytest.mark.parametrize(("configured", "expected"), [(None, 64 * MIB), (20 * MIB, 20 * MIB)])
async def test_only_the_default_budget_follows_a_changed_limit(process, configured, expected):
    memory = budget.RequestMemory(ServerSettings(max_request_memory=configured), Timers())
    process.size = 256 * MIB
    memory.note(MIB)
    assert memory.limit == expected
