"""Draining a queue: tasks start only when an item waits."""

from collections import deque
from contextvars import ContextVar

import anyio
import pytest

from orbit_net._base.aio.gather import drain
from support.memory import HANG

pytestmark = pytest.mark.anyio


async def run(handle, count, limit=1_000):
    queue = deque(range(count))

    async def work():
        while queue:
            await handle(queue.popleft())

    with anyio.fail_after(HANG):
        await drain(work, queue, limit)


async def test_items_that_never_wait_run_in_order_and_start_no_task():
    before = {task.id for task in anyio.get_running_tasks()}
    seen = []

    async def handle(item):
        assert {task.id for task in anyio.get_running_tasks()} <= before
        seen.append(item)

    await run(handle, 5)
    assert seen == [0, 1, 2, 3, 4]


async def test_waiting_item_neither_delays_the_others_nor_passes_on_its_scope_or_context():
    variable = ContextVar("variable", default="unset")
    last_has_run = anyio.Event()

    async def handle(item):
        if item == 1:
            variable.set("set")
            with anyio.CancelScope() as scope:
                scope.cancel()
                await anyio.sleep_forever()
            await last_has_run.wait()
        elif item == 3:
            await anyio.lowlevel.checkpoint()
            assert variable.get() == "unset"
            last_has_run.set()

    await run(handle, 4)


async def test_no_more_items_than_the_limit_run_concurrently():
    started = []
    release = anyio.Event()

    async def handle(item):
        started.append(item)
        await release.wait()

    async with anyio.create_task_group() as tasks:
        tasks.start_soon(run, handle, 10, 3)
        await anyio.wait_all_tasks_blocked()
        assert len(started) == 3
        release.set()
    assert started == list(range(10))


@pytest.mark.parametrize("failing", [0, 2])
async def test_exception_cancels_the_other_items_and_is_raised_unwrapped(failing):
    async def handle(item):
        if item == failing:
            raise LookupError
        await anyio.sleep_forever()

    with pytest.raises(LookupError):
        await run(handle, 4)
