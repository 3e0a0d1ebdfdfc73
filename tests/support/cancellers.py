"""Runs a task that a test cancels by anyio's means, or by those of the running event loop."""

import asyncio
from contextlib import asynccontextmanager, suppress

import anyio
import sniffio


@asynccontextmanager
async def cancellable(random, function, *arguments):
    """Run ``function`` in a task, and yield a function that cancels it. The block's end waits for the task."""
    if random.random() < 0.5:
        async with anyio.create_task_group() as tasks:
            tasks.start_soon(function, *arguments)
            yield tasks.cancel_scope.cancel
    elif sniffio.current_async_library() == "trio":
        import trio

        async with trio.open_nursery() as nursery:
            nursery.start_soon(function, *arguments)
            yield nursery.cancel_scope.cancel
    else:
        task = asyncio.create_task(function(*arguments))
        yield task.cancel
        with suppress(asyncio.CancelledError):
            await task
