"""Tasks that share a nursery on trio behave like those that have a cancel scope each."""

from contextlib import asynccontextmanager
from contextvars import ContextVar

import anyio
import pytest
import trio

from orbit_net._base.aio import short_tasks
from orbit_net._base.aio.short_tasks import SHARE_AFTER, ShortTasks
from orbit_net._base.aio.tasks import TaskOwner
from support.settle import turns, until

pytestmark = [pytest.mark.anyio, pytest.mark.parametrize("anyio_backend", ["trio"])]
each_path = pytest.mark.parametrize("path", ["plain", "shared"])

variable = ContextVar("variable", default="unset")


async def nursery_of_next_task(start):
    found = []

    async def look():
        found.append(trio.lowlevel.current_task().parent_nursery)

    start(look)
    await until(lambda: found)
    return found[0]


async def is_shared(start):
    return (await nursery_of_next_task(start)).parent_task is not trio.lowlevel.current_root_task()


@asynccontextmanager
async def started(path):
    """Yield the function that starts tasks by ``path``."""
    async with TaskOwner("a stream") as owner:
        start = owner.start_soon if path == "plain" else ShortTasks(owner).start_soon
        for _ in range(SHARE_AFTER):
            assert not await is_shared(start)
        await turns(2)
        assert await is_shared(start) == (path == "shared")
        yield start


async def wait_and_clean_up(steps):
    steps.append("started")
    try:
        await anyio.sleep_forever()
    finally:
        with anyio.CancelScope(shield=True):
            await turns(5)
        steps.append("cleaned up")


@each_path
async def test_task_gets_a_copy_of_the_context_in_which_it_is_started(path):
    seen = []

    async def task():
        seen.append(variable.get())
        variable.set("changed")

    async with started(path) as start:
        for value in "ab":
            variable.set(value)
            start(task)
        assert not seen
        await until(lambda: len(seen) == 2)
        assert (sorted(seen), variable.get()) == (["a", "b"], "b")


@each_path
async def test_task_has_its_name_no_deadline_and_protection_from_sigint(path):
    seen = []

    async def task():
        name = anyio.get_current_task().name
        seen.extend([name, anyio.current_effective_deadline(), trio.lowlevel.currently_ki_protected()])

    with anyio.fail_after(1000):
        async with started(path) as start:
            start(task)
            await until(lambda: seen)
    assert seen == [f"orbit_net.{task.__qualname__}", float("inf"), True]


@each_path
async def test_closing_cancels_running_and_unstarted_tasks_and_waits_for_their_cleanup(path):
    steps = []
    async with started(path) as start:
        start(wait_and_clean_up, steps)
        await until(lambda: steps)
        start(wait_and_clean_up, steps)
    assert steps == ["started", "started", "cleaned up", "cleaned up"]


@each_path
async def test_task_that_starts_during_the_close_is_cancelled_and_awaited(path):
    steps = []

    async def start_another(start):
        try:
            await anyio.sleep_forever()
        finally:
            start(wait_and_clean_up, steps)

    async with started(path) as start:
        start(start_another, start)
    assert steps == ["started", "cleaned up"]


@each_path
@pytest.mark.parametrize("kind", [ValueError, KeyboardInterrupt, SystemExit])
async def test_error_of_a_task_is_raised_unwrapped_by_the_block_and_cancels_no_task_before(path, kind):
    steps, error = [], kind()

    async def fail():
        raise error

    async def block():
        async with started(path) as start:
            start(wait_and_clean_up, steps)
            start(fail)
            try:
                await anyio.sleep_forever()
            finally:
                with anyio.CancelScope(shield=True):
                    await turns(20)
                steps.append("block ended")

    with pytest.raises(kind) as caught:
        await block()
    assert caught.value is error
    assert steps == ["started", "block ended", "cleaned up"]


@each_path
async def test_scope_that_is_left_open_is_logged_and_released_and_affects_no_other_task(path, caplog):
    scope, finish, ended = anyio.CancelScope(), anyio.Event(), []

    async def leave_open():
        scope.__enter__()
        scope.cancel()

    async def other():
        await finish.wait()
        ended.append(True)

    async with started(path) as start:
        start(other)
        start(leave_open)
        await until(lambda: caplog.records)
        await turns(5)
        assert not await is_shared(start)
        finish.set()
        await until(lambda: ended)
        await turns(5)
        scope.__exit__(None, None, None)  # trio allows this only once the enclosing scope has exited
    assert ["left a cancel scope open" in message for message in caplog.messages] == [True]


@each_path
async def test_task_that_its_open_scope_cancels_fails_the_block(path):
    async def leave_open():
        anyio.move_on_after(0).__enter__()
        await anyio.sleep_forever()

    async def block():
        async with started(path) as start:
            start(leave_open)
            await anyio.sleep_forever()

    with pytest.raises(RuntimeError, match=r"(?i)cancel scope"):
        await block()


async def test_no_nursery_is_shared_if_trio_does_not_show_the_scope_of_a_task(monkeypatch):
    monkeypatch.setattr(short_tasks, "innermost_trio_scope", lambda task: None)
    async with TaskOwner("a stream") as owner:
        start = ShortTasks(owner).start_soon
        for _ in range(2 * SHARE_AFTER):
            assert not await is_shared(start)
