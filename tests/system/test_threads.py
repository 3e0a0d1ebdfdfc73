"""Many threads at once. With the GIL off (``make python-3.14t``) they run in parallel."""

import sys
import sysconfig
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass
from threading import Barrier

import anyio
import betterproto2
import pytest

from orbit_net.message import Message
from orbit_net.observe import observe
from orbit_net.telemetry.metrics import INSTRUMENTS, Metrics
from orbit_net.telemetry.registry import Tallies
from support.blocking import serving
from support.echo import running

THREADS = 8


def in_threads(work):
    """Start ``work(number)`` in all threads at the same moment; return the results."""
    barrier = Barrier(THREADS)

    def run(number):
        barrier.wait()
        return work(number)

    with ThreadPoolExecutor(THREADS) as pool:
        return list(pool.map(run, range(THREADS)))


def test_no_import_turns_the_gil_on():
    assert getattr(sys, "_is_gil_enabled", lambda: True)() != bool(sysconfig.get_config_var("Py_GIL_DISABLED"))


@pytest.mark.slow
def test_threads_share_a_blocking_channel():
    def work(number):
        for turn in range(20):
            text = b"%d.%d" % (number, turn)
            assert stub.unary(text) == text
            assert list(stub.count(b"3")) == [b"0", b"1", b"2"]
            assert stub.sum([b"%d" % number] * 40) == b"%d" % (40 * number)
            assert list(stub.chat([text] * 3)) == [text] * 3

    with serving() as stub:
        in_threads(work)


@pytest.mark.slow
def test_metrics_count_every_call_from_event_loops_in_several_threads(anyio_backend):
    async def main(number):
        async with running() as (_, _, stub):
            for _ in range(50):
                with observe(lambda _: None):
                    assert await stub.unary(b"%d" % number) == b"%d" % number

    with Metrics() as metrics:
        in_threads(lambda number: anyio.run(main, number, backend=anyio_backend))
    readings = {instrument.name: [value for _, value in values] for instrument, values in metrics.families()}
    assert sum(readings["grpc.server.call.started"]) == 50 * THREADS
    assert sum(sum(spread.counts) for spread in readings["grpc.client.call.duration"]) == 50 * THREADS


def test_metric_counter_loses_no_increment_across_threads():
    counter = next(instrument for instrument in INSTRUMENTS if instrument.kind == "counter")
    tallies = Tallies([counter], 10)
    in_threads(lambda _: [tallies.add(counter, "label") for _ in range(5_000)])
    assert list(tallies.families()) == [(counter, [(("label",), 5_000 * THREADS)])]


def test_concurrent_first_use_of_a_message_class_is_thread_safe():
    @dataclass(eq=False, repr=False)
    class Fresh(Message):
        number: int = betterproto2.field(1, betterproto2.TYPE_INT32)

    def work(number):
        return Fresh.from_json(Fresh.parse(bytes(Fresh(number=number))).to_json()).number

    assert in_threads(work) == list(range(THREADS))
