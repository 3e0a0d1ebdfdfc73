"""A running node waits for the host of an actor to return, and a stopping node does not."""

from contextlib import suppress

import anyio
import pytest

from orbit_net.errors import AddressableNotFound
from support.firewalled_cluster import running, within

__all__ = ["running"]

pytestmark = [pytest.mark.anyio, pytest.mark.slow, pytest.mark.posix("loopback must deliver synchronously")]


@pytest.mark.parametrize("kind", ["static", "raft", "etcd"])
async def test_nodes_that_stop_together_do_not_wait_for_a_host(running, kind):
    events = []

    class Order:
        async def place(self):
            events.append("started")
            await anyio.sleep(2)
            with suppress(AddressableNotFound):
                await cluster["a"].actors.ref("Where", 1).invoke("get")

        async def on_deactivate(self):
            events.append("saved")

    async with running("abc", kind) as cluster:
        cluster["a"].register(Order)
        await anyio.sleep(1)
        cluster.tasks.start_soon(cluster["a"].actors.ref("Order", 1).invoke, "place")
        await within(5, lambda: events)
        with anyio.fail_after(5):
            async with anyio.create_task_group() as tasks:
                for name in "abc":
                    tasks.start_soon(cluster[name].drain)
    assert events == ["started", "saved"]


@pytest.mark.parametrize("delay", [0, 0.001, 0.5])
async def test_running_node_waits_through_the_restart_of_the_only_host(running, delay):
    results = []

    class Slow:
        async def get(self):
            return "done"

        async def on_deactivate(self):
            await anyio.sleep(1)

    async def call(key):
        await anyio.sleep(delay)
        results.append(await cluster["b"].actors.ref("Slow", key, timeout=25).invoke("get"))

    async with running("ab", "etcd") as cluster:
        cluster["a"].register(Slow)
        await anyio.sleep(1)
        await call("active")
        for key in ("active", "new"):
            cluster.tasks.start_soon(call, key)
        await cluster["a"].drain()
        await cluster.stop("a")
        await cluster.start("a")
        cluster["a"].register(Slow)
        await within(25, lambda: len(results) == 3)
