"""The dedicated threads for blocking jobs that may be abandoned."""

import threading
import time
from contextvars import ContextVar
from functools import partial

import anyio
import pytest

from orbit_net._base.aio.thread_pool import ThreadPool
from support.settle import until
from support.timeouts import HANG

pytestmark = pytest.mark.anyio

NAME = "pool under test"
VALUE = ContextVar("value")


def threads():
    return [thread for thread in threading.enumerate() if thread.name == NAME]


@pytest.fixture
def pool():
    pool = ThreadPool(NAME, 2)
    yield pool
    pool.close()
    pool.join(time.monotonic() + HANG)
    assert threads() == []


@pytest.fixture
def release(pool):
    event = threading.Event()
    yield event
    event.set()


async def test_job_returns_or_raises_in_the_context_of_its_caller(pool):
    VALUE.set("the caller's")
    assert await pool.run(VALUE.get) == "the caller's"
    with pytest.raises(ValueError, match="invalid literal"):
        await pool.run(partial(int, "x"))


async def test_threads_start_when_they_are_needed_up_to_the_size(pool, release):
    assert threads() == []
    assert len({await pool.run(threading.current_thread) for _ in range(5)}) == 1
    jobs = [pool.submit(release.wait) for _ in range(5)]
    assert [thread.daemon for thread in threads()] == [True, True]
    release.set()
    for job in jobs:
        await job.wait()
        assert job.result() is True


async def test_cancelled_job_runs_on_if_it_has_started_and_otherwise_never_starts(pool, release):
    started, ended = [], []

    def work():
        started.append(True)
        ended.append(release.wait())

    async with anyio.create_task_group() as tasks:
        for _ in range(3):
            tasks.start_soon(pool.run, work)
        await until(lambda: len(started) == 2)
        tasks.cancel_scope.cancel()
    release.set()
    await pool.run(int)
    await until(lambda: len(ended) == 2)
    assert len(started) == 2


async def test_wait_can_be_repeated_after_a_cancellation(pool, release):
    job = pool.submit(release.wait)
    with anyio.move_on_after(0):
        await job.wait()
    assert not job.is_done
    release.set()
    await job.wait()
    assert job.result() is True


async def test_closed_pool_finishes_its_jobs_and_rejects_new_ones(pool, release):
    jobs = [pool.submit(release.wait) for _ in range(3)]
    pool.close()
    pool.join(time.monotonic())  # it returns at its deadline
    with pytest.raises(RuntimeError, match=NAME):
        pool.submit(int)
    release.set()
    await until(lambda: all(job.is_done for job in jobs) and not threads())


@pytest.mark.parametrize("backend", ["asyncio", "trio"])
def test_thread_whose_job_outlasts_the_event_loop_ends_without_an_error(pool, release, backend):
    async def main():
        pool.submit(release.wait)

    anyio.run(main, backend=backend)
    release.set()
