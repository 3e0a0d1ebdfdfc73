"""With load control off, no call is paced, spaced or shed, and explicit limits stay."""

from functools import partial

import anyio
import anyio.lowlevel
import pytest

from orbit_net._rpc.overload.pacer import current_pacer
from orbit_net._rpc.overload.thread_queue import ThreadTicket
from orbit_net.interceptors import ConcurrencyLimit
from orbit_net.server import ServerSettings
from orbit_net.status import Status
from support.echo import Echo
from support.load import burst, compute, offer
from support.memory import in_memory
from support.settle import turns

pytestmark = [pytest.mark.anyio, pytest.mark.usefixtures("repeatable", "virtual_time")]

COST = 0.05
WIDE = {"settings": ServerSettings(max_concurrent_streams=10_000), "hang": 1_000}


class Busy(Echo):
    """The request names the kind of work. ``longest_queue`` is the most calls that have waited for the pacer."""

    def __init__(self):
        self.pool = anyio.Semaphore(2)
        self.longest_queue = 0

    async def unary(self, request):
        self.longest_queue = max(self.longest_queue, len(current_pacer().waiting))
        if request == b"pool":
            async with self.pool:
                await anyio.sleep(2 * COST)
        elif request == b"slices":
            for _ in range(10):
                await anyio.lowlevel.checkpoint()
                compute(COST / 10)
        else:
            if request == b"await first":
                await anyio.sleep(0.01)
            compute(COST)
        return b""


@pytest.fixture
def switch(monkeypatch):
    return partial(monkeypatch.setenv, "ORBIT_NET_LOAD_CONTROL")


@pytest.mark.parametrize("work", [b"compute", b"await first"])
async def test_burst_queues_only_while_load_control_is_on(work, switch):
    async with in_memory(service := Busy(), **WIDE) as (_, _, stub):
        await burst(partial(stub.unary, work), 3)
        for mode in ("on", "off", "on"):
            await anyio.sleep(1)
            switch(mode)
            service.longest_queue = 0
            assert await burst(partial(stub.unary, work), 10) == {Status.OK: 10}
            assert bool(service.longest_queue) == (mode == "on")


async def test_waiting_calls_start_when_load_control_is_turned_off(switch):
    async with in_memory(Busy(), **WIDE) as (_, _, stub), anyio.create_task_group() as tasks:
        tasks.start_soon(burst, partial(stub.unary, b"compute"), 20)
        await anyio.sleep(2 * COST)
        assert current_pacer().waiting
        switch("off")
        await turns(4)
        assert not current_pacer().waiting


@pytest.mark.slow
@pytest.mark.parametrize("work", [b"compute", b"slices"])
async def test_shedding_ends_when_load_control_is_turned_off(work, switch):
    async with in_memory(Busy(), **WIDE) as (_, _, stub):
        overload = partial(offer, partial(stub.unary, work, timeout=1), 3 / COST, 3)
        assert Status.RESOURCE_EXHAUSTED in await overload()
        switch("off")
        assert Status.RESOURCE_EXHAUSTED not in await overload()


@pytest.mark.parametrize("mode", ["on", "off"])
async def test_queue_of_handler_threads_sheds_only_while_load_control_is_on(mode, switch):
    switch(mode)
    for _ in range(2):
        expired = ThreadTicket("method", timeout=1)
        await anyio.sleep(1)
        expired.end()
    late = ThreadTicket("method", timeout=1)
    await anyio.sleep(0.9)
    assert late.start() == (mode == "off")


@pytest.mark.slow
@pytest.mark.parametrize("limit", [None, 4])
async def test_concurrency_limit_applies_with_load_control_off(limit, switch):
    switch("off")
    async with in_memory(Busy(), server_interceptors=[ConcurrencyLimit(limit)], **WIDE) as (_, _, stub):
        statuses = await offer(partial(stub.unary, b"pool", timeout=1), 2 / COST, 7, warm_up=4)
    assert set(statuses) == {Status.OK, Status.RESOURCE_EXHAUSTED}
