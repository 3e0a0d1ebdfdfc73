"""Three nodes by ``orbit-net serve`` from three files: calls, actors, transfers, a kill and a rolling restart."""

import os
import random
import re
import signal
import subprocess
import sys
from contextlib import asynccontextmanager
from pathlib import Path

import anyio
import pytest

from orbit_net.actors import ActorNode
from orbit_net.client import Channel, RoundRobin
from orbit_net.directory import EtcdNodeResolver, StaticNodeResolver
from orbit_net.model import NodeCapabilities, NodeId, NodeInfo
from orbit_net.proto.grpc.health.v1 import HealthCheckRequest, HealthCheckResponseServingStatus
from orbit_net.proto.grpc.health.v1.services import HealthStub
from orbit_net.proto.orbit.node import GetReportRequest
from orbit_net.proto.orbit.node.services import OperatorServiceStub
from support.timeouts import HANG

pytestmark = [pytest.mark.anyio, pytest.mark.once]

ROOT = Path(__file__).parents[3]
PORT = 7300
CALLERS = 64

PAGE = (ROOT / "docs" / "cluster" / "index.md").read_text("utf-8")
FILE = re.search(r"^```toml\n(.*?)^```", PAGE, re.DOTALL | re.MULTILINE)[1]
"""The configuration of the page, which is made that of another node by its name."""
BUSY = """
lease = 30  # the machine of a test is busy

[raft]
election_timeout = [0.5, 1.0]
heartbeat_interval = "100ms"
"""


@pytest.fixture(params=["asyncio"])
def anyio_backend(request):
    """The nodes are programs of their own, which run on asyncio."""
    return request.param


class Processes:
    """The nodes a, b and c, on loopback addresses of their own, so that their ports never collide."""

    def __init__(self, folder):
        net = f"127.{random.randrange(1, 255)}.{random.randrange(1, 255)}"
        self.targets = {name: f"{net}.{number}:{PORT}" for number, name in enumerate("abc", 1)}
        self._folder = folder
        self._running = {}
        text = FILE + BUSY
        for number, target in enumerate(self.targets.values(), 1):
            text = text.replace(f"127.0.0.1:700{number}", target)
        for name in self.targets:
            (folder / f"{name}.toml").write_text(text.replace('"a"', f'"{name}"'), "utf-8")

    def start(self, name):
        """Start a node."""
        command = [sys.executable, "-m", "orbit_net.cli", "serve", "support.bank_node:new_node"]
        environment = {**os.environ, "PYTHONPATH": f"{ROOT}{os.pathsep}{ROOT / 'tests'}"}
        with (self._folder / f"{name}.log").open("ab") as log:
            self._running[name] = subprocess.Popen(
                [*command, "--config", f"{name}.toml"], cwd=self._folder, env=environment, stderr=log
            )

    async def ready(self, name):
        """Wait until a node says that it is."""
        async with Channel(self.targets[name]) as channel:
            watch = HealthStub(channel).watch(HealthCheckRequest(service="readiness"), wait_for_ready=True)
            async for answer in watch:
                if answer.status == HealthCheckResponseServingStatus.SERVING:
                    return

    async def end(self, name, number):
        """Send a signal to a node, and return its exit status."""
        process = self._running.pop(name)
        process.send_signal(number)
        return await anyio.to_thread.run_sync(process.wait)

    async def restart(self, name):
        """Have a node leave in order, and start it again."""
        assert await self.end(name, signal.SIGTERM) == 0
        self.start(name)
        await self.ready(name)

    def close(self):
        """End what is left."""
        for process in self._running.values():
            process.kill()
            process.wait()

    def log(self, name):
        """Return what a node has logged."""
        return (self._folder / f"{name}.log").read_text("utf-8")

    def has_handed_over(self):
        """Whether a node has led when it left, and has found a successor."""
        return any("leadership was transferred" in self.log(name) for name in self.targets)


@asynccontextmanager
async def cluster(folder):
    """Give the processes, an actor node that is their client, and a channel to all of them."""
    processes = Processes(folder)
    try:
        for name in processes.targets:
            processes.start(name)
        for name in processes.targets:
            await processes.ready(name)
        target = "static:" + ",".join(processes.targets.values())
        async with (
            EtcdNodeResolver(list(processes.targets.values())) as directory,
            ActorNode(NodeId("client"), directory) as client,
            Channel(target, balancing=RoundRobin()) as channel,
        ):
            yield processes, client, channel
    finally:
        processes.close()


async def leader(channel):
    """Return who leads."""
    while True:
        report = await OperatorServiceStub(channel).get_report(GetReportRequest(), wait_for_ready=True)
        if report.raft.leader:
            return report.raft.leader
        await anyio.sleep(0.05)  # in another process: asking is the only way to know


@pytest.mark.release
async def test_three_process_cluster_loses_nothing_in_a_kill_and_a_rolling_restart(tmp_path):
    purses = ["ann", "ben", "cat", "dan", "eve"]
    with anyio.fail_after(2 * HANG):
        async with cluster(tmp_path) as (processes, client, channel):
            teller = client.ref("Teller", "t", timeout=HANG)
            assert await teller.invoke("transfer", "ann", "ben", 10) == "done"

            killed = await leader(channel)
            assert await processes.end(killed, signal.SIGKILL) == -signal.SIGKILL
            processes.start(killed)
            await processes.ready(killed)
            assert await teller.invoke("transfer", "ben", "cat", 5) == "done"
            balances = await teller.invoke("balances", purses)
            assert balances == {"ann": 90, "ben": 105, "cat": 105, "dan": 100, "eve": 100}

            async with ActorNode(NodeId("other"), listed(processes.targets)) as other:
                counts = await rolling_restart(processes, [client, other], channel)
            assert (len(counts), min(counts.values()) > 0) == (CALLERS, True)
            assert await teller.invoke("balances", purses) == balances
            assert processes.has_handed_over(), "no leader has handed over"


def listed(targets):
    """Return a directory of a client that asks nobody who has which actor."""
    hosting = NodeCapabilities(("Counter",))
    return StaticNodeResolver(
        [NodeInfo(NodeId(name), target.partition(":")[0], PORT, hosting) for name, target in targets.items()]
    )


async def rolling_restart(processes, clients, channel):
    """Restart all nodes one after the other under callers; return how often each was answered. Raises what they do."""
    counts, stopping = {}, anyio.Event()

    async def call(number):
        client = clients[number % len(clients)]
        stub, counter = HealthStub(channel), client.ref("Counter", f"k{number}", timeout=HANG)
        while not stopping.is_set():
            await stub.check(HealthCheckRequest(service="liveness"), timeout=HANG)
            await counter.invoke("add", 1)
            counts[number] = counts.get(number, 0) + 1
            await anyio.sleep(0.5)  # to leave the machine to the nodes

    async with anyio.create_task_group() as callers:
        for number in range(CALLERS):
            callers.start_soon(call, number)
        for name in processes.targets:
            await processes.restart(name)
        assert all("step 'calls' finished" in processes.log(name) for name in processes.targets)
        # A leader that hears nobody steps down, and the next may be one that has had its turn: then none has left.
        for _ in range(2):
            if not processes.has_handed_over():
                await processes.restart(await leader(channel))
        stopping.set()
    return counts
