"""The loop holds a task for as long as its operation runs, and no longer."""

import gc
import threading
import weakref

import anyio
import pytest

from orbit_net._base.aio.backend import asyncio_module
from orbit_net._rpc.sync.loops import loop_thread
from orbit_net._rpc.sync.operation import Operation
from support.timeouts import HANG


def is_released(task, thread):
    thread.run(anyio.lowlevel.checkpoint)  # the task has returned by then
    if task() is not None:
        gc.collect()
    return task() is None


@pytest.mark.parametrize("ending", ["return", "raise", "cancel"])
def test_task_of_an_operation_is_held_until_it_ends(ending):
    thread, tasks, futures, started = loop_thread(), [], [], threading.Event()

    async def work():
        asyncio = asyncio_module()
        future = asyncio.Future()
        tasks.append(weakref.ref(asyncio.current_task()))
        futures.append(weakref.ref(future))
        started.set()
        await future
        if ending == "raise":
            raise KeyError

    operation = Operation(work, (), thread.threads, cancellable=ending == "cancel")
    thread.begin(operation)
    assert started.wait(HANG)
    assert tasks[0]() in thread._tasks
    if ending == "cancel":
        thread.cancel(operation)
    else:
        thread.call_soon(futures[0]().set_result, None)
    assert operation.lock.acquire(timeout=HANG)
    assert is_released(tasks[0], thread)


@pytest.mark.parametrize("fails", [False, True])
def test_task_that_closes_a_dismissed_resource_is_released(fails):
    thread, tasks, closed = loop_thread(), [], threading.Event()

    class Resource:
        async def aclose(self):
            tasks.append(weakref.ref(asyncio_module().current_task()))
            closed.set()
            if fails:
                raise OSError

    thread.dismiss(Resource())
    assert closed.wait(HANG)
    assert is_released(tasks[0], thread)
