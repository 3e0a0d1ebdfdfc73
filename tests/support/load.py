"""Open-loop load, and computation that takes virtual time."""

import asyncio
from collections import Counter
from random import Random

import anyio

from orbit_net.errors import OrbitError, RpcError
from orbit_net.status import Status
from support.seeding import FIXED_SEED


def compute(seconds):
    """Hold the event loop for ``seconds`` of virtual time."""
    try:
        asyncio.get_running_loop().time.advance(seconds)
    except RuntimeError:
        import trio

        trio.lowlevel.current_clock().jump(seconds)


async def status_of(call):
    try:
        await call()
    except RpcError as error:
        return error.status
    except OrbitError as error:
        return type(error)
    return Status.OK


async def offer(call, rate, seconds, *, warm_up=0):
    """Start ``call()`` at random times whatever the replies do, and count the statuses of those after ``warm_up``."""
    statuses, random, began, due = Counter(), Random(FIXED_SEED), anyio.current_time(), 0

    async def one(counts):
        status = await status_of(call)
        statuses[status] += counts

    async with anyio.create_task_group() as tasks:
        while (due := due + random.expovariate(rate)) < seconds:
            if began + due > anyio.current_time():
                await anyio.sleep_until(began + due)
            tasks.start_soon(one, due > warm_up)
    return +statuses


async def burst(call, count):
    """Start ``count`` calls together, and count their statuses."""
    statuses = []

    async def one():
        statuses.append(await status_of(call))

    async with anyio.create_task_group() as tasks:
        for _ in range(count):
            tasks.start_soon(one)
    return Counter(statuses)
