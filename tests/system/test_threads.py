"""Many threads at once. With the GIL off (``make python-3.14t``) they run in parallel."""

import pickle
import sys
import sysconfig
from concurrent.futures import ThreadPoolExecutor
from contextlib import aclosing
from dataclasses import dataclass
from threading import Barrier

import anyio
import betterproto2
import pytest

from orbit_net._base.aio.backend import EventLoop, current_backend
from orbit_net.health import HealthRegistry, ServingStatus
from orbit_net.interceptors import ConcurrencyLimit
from orbit_net.message import Message
from orbit_net.observe import observe
from orbit_net.telemetry.metrics import INSTRUMENTS, Metrics
from orbit_net.telemetry.registry import Tallies
from support.blocking import serving
from support.echo import running
from support.settle import until
from support.timeouts import HANG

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


@pytest.mark.release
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


def test_event_loops_in_other_threads_do_not_evict_the_cached_backend(anyio_backend):
    barrier = Barrier(THREADS)

    async def main():
        first = current_backend()
        barrier.wait(HANG)
        return current_backend() is first

    assert all(in_threads(lambda _: anyio.run(main, backend=anyio_backend)))


def test_health_change_wakes_the_watchers_of_all_event_loops(anyio_backend):
    registry, waiting = HealthRegistry(), []

    async def watch(seen):
        async for status in registry.watch("", until=lambda: len(seen) == 2):
            seen.append(status)

    async def main(number):
        seen = []
        with anyio.fail_after(HANG):
            async with anyio.create_task_group() as tasks:
                tasks.start_soon(watch, seen)
                await anyio.wait_all_tasks_blocked()
                waiting.append(number)
                if number == 0:
                    await until(lambda: len(waiting) == THREADS)
                    registry.set("", ServingStatus.NOT_SERVING)
        return seen

    expected = [ServingStatus.SERVING, ServingStatus.NOT_SERVING]
    assert in_threads(lambda number: anyio.run(main, number, backend=anyio_backend)) == [expected] * THREADS


def test_repeated_health_wake_notifies_an_event_loop_once_for_all_its_watchers(anyio_backend, monkeypatch):
    registry, notified = HealthRegistry(), []
    monkeypatch.setattr(EventLoop, "call", lambda loop, function: notified.append(loop))

    async def main():
        watches = [registry.watch("") for _ in range(10)]
        for watch in watches:
            await anext(watch)
        for watch in watches:  # as a drain does
            registry.wake()
            await watch.aclose()

    anyio.run(main, backend=anyio_backend)
    assert len(notified) == 1


def test_health_registry_does_not_accumulate_closed_event_loops(anyio_backend):
    registry = HealthRegistry()

    async def main():
        async with aclosing(registry.watch("")) as watch:
            await anext(watch)

    for _ in range(3):
        anyio.run(main, backend=anyio_backend)
    assert len(registry._events) == 1


@pytest.mark.slow
def test_concurrency_limit_holds_across_event_loops_whose_calls_are_cancelled(anyio_backend):
    limit, inside, peaks = ConcurrencyLimit(2, queue=2 * THREADS), set(), []

    class Call:
        method = "/test.Service/Method"

    async def handle(call):
        inside.add(call)
        try:
            peaks.append(len(inside))
            await anyio.lowlevel.checkpoint()
        finally:
            inside.remove(call)

    async def main():
        with anyio.fail_after(HANG):
            for _ in range(100):
                async with anyio.create_task_group() as tasks:
                    tasks.start_soon(limit, Call(), handle)
                    await limit(Call(), handle)
                    tasks.cancel_scope.cancel()

    in_threads(lambda _: anyio.run(main, backend=anyio_backend))
    assert len(peaks) >= 100 * THREADS
    assert (max(peaks), limit.active, limit.waiting, limit.shed) == (2, 0, 0, 0)


def test_health_registry_and_concurrency_limit_can_be_sent_to_a_worker_process():
    registry, limit = pickle.loads(pickle.dumps((HealthRegistry(), ConcurrencyLimit(3))))
    assert (registry.get(""), limit.limit) == (ServingStatus.SERVING, 3)
