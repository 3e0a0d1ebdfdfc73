"""Handlers whose concurrent calls share work. Each function returns a handler whose batch costs ``cost`` seconds."""

from itertools import cycle
from random import Random

import anyio

from support.load import compute
from support.seeding import FIXED_SEED


def group_commit(cost, tasks, *, window=0.005, per_entry=0.0, per_reply=0.0):
    pending = []

    async def handle():
        pending.append(None)
        await anyio.sleep(window)
        if pending:
            compute(cost + per_entry * len(pending))
            pending.clear()
        compute(per_reply)

    return handle


def long_window(cost, tasks):
    return group_commit(cost, tasks, window=0.05)


def cost_per_entry(cost, tasks):
    return group_commit(cost, tasks, per_entry=0.002)


def cost_per_reply(cost, tasks):
    return group_commit(cost, tasks, per_reply=0.001)


def commit_under_lock(cost, tasks, *, max_batch=None):
    pending = []
    lock = anyio.Lock()

    async def handle():
        entry = object()
        pending.append(entry)
        async with lock:
            if entry in pending:
                await anyio.sleep(0.001)
                compute(cost)
                del pending[:max_batch]

    return handle


def bounded_batches(cost, tasks):
    return commit_under_lock(cost, tasks, max_batch=20)


def await_after_commit(cost, tasks):
    commit = group_commit(cost, tasks)

    async def handle():
        await commit()
        await anyio.sleep(0.1)

    return handle


def background_flusher(cost, tasks):
    waiting = []

    async def flush():
        await anyio.sleep(0.005)
        compute(cost)
        while waiting:
            waiting.pop().set()

    async def handle():
        if not waiting:
            tasks.start_soon(flush)
        flushed = anyio.Event()
        waiting.append(flushed)
        await flushed.wait()
        compute(0.001)

    return handle


def single_flight(cost, tasks, *, fetch=0.01):
    flights = []

    async def handle():
        if flights:
            await flights[0].wait()
            return
        flights.append(anyio.Event())
        try:
            await anyio.sleep(fetch)
            compute(cost)
        finally:
            flights.pop().set()

    return handle


def data_loader(cost, tasks):
    """Collects the calls of one pass of the event loop."""
    return single_flight(cost, tasks, fetch=0)


def random_keys(cost, tasks):
    flights = [single_flight(cost, tasks) for _ in range(4)]
    random = Random(FIXED_SEED)
    return lambda: random.choice(flights)()


def rotating_shards(cost, tasks):
    """Two calls in a row never share a commit."""
    shards = cycle([group_commit(cost, tasks) for _ in range(4)])
    return lambda: next(shards)()


HANDLERS = [
    group_commit,
    long_window,
    cost_per_entry,
    cost_per_reply,
    commit_under_lock,
    bounded_batches,
    await_after_commit,
    background_flusher,
    single_flight,
    data_loader,
    random_keys,
    rotating_shards,
]
