"""Decoding starts no thread, runs the program's code once, and keeps up with a slow loop."""

import gzip
from contextvars import ContextVar
from importlib.util import find_spec

import anyio
import anyio.lowlevel
import pytest

from orbit_net._rpc.codec.meter import current_meter, report
from orbit_net._rpc.http2.compression import ENCODINGS, Inflater
from orbit_net._rpc.reading.pace import SLICE_SECONDS, Pace, SliceTotals
from orbit_net._rpc.transport.fair_queue import current_fair_queue
from orbit_net.codec import Codec, MessageCodec
from orbit_net.errors import DecodeError
from support.batches import messages, rows
from support.programs import output_of
from support.readings import finish_counting_passes, reading_of, reading_of_steps

pytestmark = [pytest.mark.anyio, pytest.mark.usefixtures("unpaced")]

CALLS = """
import gc, logging, sys, threading
import anyio
from orbit_net.client import Channel, ChannelSettings
from orbit_net.codec import JsonCodec
from orbit_net.server import Server
from support.batches import Batches, blob, echo, rows

sent = [rows(1), rows(2_000), rows(12_000), blob(3_000_000)]
seen = []
logging.disable(logging.WARNING)  # on a busy machine, the server reports slow steps


async def main():
    sys.addaudithook(lambda event, _: event.startswith("_thread.start") and seen.append(event))
    start = threading.Thread.start
    threading.Thread.start = lambda thread: seen.append(thread.name) or start(thread)
    gc.disable = gc.freeze = gc.set_threshold = lambda *_: seen.append("collector")
    for codec, compression in [(None, None), (None, "gzip"), (JsonCodec(), None)]:
        async with Server([Batches()], codec=codec) as server:
            [address] = await server.listen("127.0.0.1:0")
            seen.clear()  # listen() resolves its address in a thread
            async with Channel(address, codec=codec, settings=ChannelSettings(compression=compression)) as channel:
                for message in sent:
                    assert await echo(channel, message) == message
            print(*seen)


anyio.run(main, backend=sys.argv[1])
"""

LATE_GEVENT = """
import anyio
from support.batches import rows
from support.readings import reading_of
from gevent import monkey

data = bytes(rows(20_000))
monkey.patch_all()


async def main():
    print(len((await reading_of(data).finish()).rows))


anyio.run(main)
"""


@pytest.mark.release
@pytest.mark.parametrize("loop", ["asyncio", "trio"])
def test_async_calls_of_any_size_start_no_thread_and_do_not_switch_the_collector(loop):
    assert output_of(CALLS, loop) == []


@pytest.mark.release
@pytest.mark.skipif(find_spec("gevent") is None, reason="not applicable: gevent is not installed")
def test_large_message_arrives_if_gevent_patches_after_the_import():
    assert output_of(LATE_GEVENT, warnings="ignore") == ["20000"]


@pytest.mark.parametrize("wrapped", ["decode", "FromString", "parse"])
async def test_wrapper_of_a_codec_or_parser_runs_once(wrapped):
    class Batch(messages().Batch):
        pass

    codec = MessageCodec()
    owner = codec if wrapped == "decode" else Batch
    original = getattr(owner, wrapped)
    events = []

    def wrapper(*arguments, **options):
        events.append("called")
        message = original(*arguments, **options)
        events.append("returned")
        return message

    setattr(owner, wrapped, wrapper)
    message = await reading_of(bytes(rows(8_000)), codec, Batch).finish()
    assert len(message.rows) == 8_000
    assert events == ["called", "returned"]


class Proxy:
    """Passes for the method that it wraps, as wrapt's wrappers do. Returns the result in a list."""

    def __init__(self, wrapped):
        self._wrapped = wrapped

    @property
    def __class__(self):
        return type(self._wrapped)

    def __getattr__(self, name):
        return getattr(self._wrapped, name)

    def __call__(self, *arguments, **options):
        return [self._wrapped(*arguments, **options)]


@pytest.mark.parametrize("wrapped", ["decode", "FromString", "parse"])
async def test_proxy_of_a_codec_or_parser_is_not_bypassed(wrapped, monkeypatch):
    codec = MessageCodec()
    owner = codec if wrapped == "decode" else messages().Batch
    monkeypatch.setattr(owner, wrapped, Proxy(getattr(owner, wrapped)))
    sent = messages().Batch(rows=rows(2_000).rows, blob=bytes(2**19))
    assert await reading_of(bytes(sent), codec).finish() == [sent]


async def test_context_variable_that_a_late_hook_sets_reaches_the_receiver():
    tenant = ContextVar("tenant")

    def with_hook(_):
        report(1_000_000)
        yield
        tenant.set("acme")

    await reading_of_steps(with_hook).finish()
    assert tenant.get() == "acme"
    assert current_meter.get() is None


@pytest.mark.parametrize("is_compressed", [False, True])
@pytest.mark.parametrize("is_on", [False, True])
async def test_decoding_pauses_only_with_load_control(is_on, is_compressed, monkeypatch):
    monkeypatch.setenv("ORBIT_NET_LOAD_CONTROL", "on" if is_on else "off")
    sent = messages().Batch(rows=rows(8_000).rows, blob=bytes(2**20))
    data = Inflater(gzip.compress(bytes(sent)), "gzip", ENCODINGS, 2**22) if is_compressed else bytes(sent)
    message, passes = await finish_counting_passes(reading_of(data))
    assert (message, passes > 0) == (sent, is_on)


@pytest.mark.parametrize("sizes", [[0], [0, 2**20, 2**22]], ids=["one lane", "three lanes"])
@pytest.mark.parametrize(("poll", "longest"), [(0, 0.016), (0.016, 0.04), (0.1, 0.21), (5, 0.26)])
async def test_slices_grow_with_the_time_that_the_host_takes(poll, longest, sizes, monkeypatch, repeatable):
    spent = {"host": 0.0, "decoding": 0.0}
    monkeypatch.setattr("orbit_net._base.observe.topics.stopwatch.now", lambda: sum(spent.values()))
    polls = 0

    def two_seconds(_):
        for _ in range(2_000):
            spent["decoding"] += 0.001
            report(1)
            yield

    async def host():
        nonlocal polls
        while True:
            polls += 1
            spent["host"] += poll
            await anyio.lowlevel.checkpoint()

    async with anyio.create_task_group() as tasks:
        tasks.start_soon(host)
        async with anyio.create_task_group() as readers:
            for size in sizes:
                readers.start_soon(reading_of_steps(two_seconds, size).finish)
        tasks.cancel_scope.cancel()
    assert spent["decoding"] / polls <= longest
    assert spent["decoding"] / (polls - 1) >= 1.3 * min(poll, 0.1)  # the first poll may be a lone pause


@pytest.mark.parametrize("backlog", [0.5, 1, 2])
async def test_slices_do_not_grow_with_the_backlog_that_they_cause(backlog, monkeypatch):
    times = []
    monkeypatch.setattr("orbit_net._base.observe.topics.stopwatch.now", lambda: sum(times))
    pace = Pace(SliceTotals())
    for number in range(40):
        collection = 0.1 if number == 10 else 0
        pace.run(lambda scale, collection=collection: times.append(scale * SLICE_SECONDS + collection))
        times.append(backlog * times[-1])
    assert times[-2] < 0.02


@pytest.mark.parametrize(
    ("slices_between", "stall_limit", "longest"),
    [(100, 9, SLICE_SECONDS), (10, 9, SLICE_SECONDS), (5, 9, 0.18), (5, 0.3, 0.02)],
)
async def test_pause_earns_a_long_slice_only_if_it_recurs_soon(monkeypatch, slices_between, stall_limit, longest):
    monkeypatch.setattr(current_fair_queue(), "stall_limits", [lambda: stall_limit])
    times = []
    monkeypatch.setattr("orbit_net._base.observe.topics.stopwatch.now", lambda: sum(times))
    pace = Pace(SliceTotals())
    for pause in ([0.08] + [0] * slices_between) * 3:
        pace.run(lambda scale: times.append(scale * SLICE_SECONDS))
        times.append(pause)
    assert max(times[::2]) == pytest.approx(longest)


@pytest.mark.parametrize(("work", "period"), [(0.03, 0.07), (0.05, 0.1), (0.06, 0.1), (0.2, 0.3)])
async def test_periodic_task_gets_its_rate_back_after_another_task_has_polled(monkeypatch, work, period):
    times = []
    monkeypatch.setattr("orbit_net._base.observe.topics.stopwatch.now", lambda: sum(times))
    pace = Pace(SliceTotals())
    ticks = []
    due = 0.0
    while len(ticks) < 80:
        pace.run(lambda scale: times.append(scale * SLICE_SECONDS))
        if len(ticks) < 10 or sum(times) >= due:
            ticks.append(sum(times))
            times.append(work)
            due = max(due + period, sum(times))
    assert ticks[9] - ticks[0] > 9 * period
    assert ticks[-1] - ticks[-21] == pytest.approx(20 * period, abs=SLICE_SECONDS)


async def test_time_between_cancelled_receives_earns_no_long_slice(monkeypatch, repeatable):
    spent = {"idle": 0.0, "decoding": 0.0}
    monkeypatch.setattr("orbit_net._base.observe.topics.stopwatch.now", lambda: sum(spent.values()))

    def endless(_):
        while True:
            spent["decoding"] += 0.001
            report(1)
            scope.cancel()
            yield

    reading = reading_of_steps(endless)
    for _ in range(10):
        before = spent["decoding"]
        with anyio.CancelScope() as scope:
            await reading.finish()
        spent["idle"] += 0.1
    reading.abandon()
    assert 0 < spent["decoding"] - before < 0.02


async def test_receive_after_an_interrupt_of_the_decoder_fails_and_the_lane_continues():
    def interrupted(_):
        report(1_000_000)
        yield
        raise KeyboardInterrupt

    reading = reading_of_steps(interrupted)
    with pytest.raises(KeyboardInterrupt):
        await reading.finish()
    with pytest.raises(DecodeError, match="interrupted by KeyboardInterrupt"):
        await reading.finish()
    assert await reading_of(bytes(rows(8_000))).finish() == rows(8_000)


async def test_decode_method_of_another_codec_keeps_its_limits():
    codec = Codec(max_elements=10)
    codec.decode = Codec().decode
    message = await reading_of(b"\x0a\x00" * 50_000, codec).finish()
    assert len(message.rows) == 50_000
