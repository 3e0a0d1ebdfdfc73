"""Chaos scenarios for actors with etcd leases: outages, partitions, pauses, overload and call cycles."""

from __future__ import annotations

import signal
import sys
import time
from collections.abc import AsyncIterator
from contextlib import AsyncExitStack, asynccontextmanager
from pathlib import Path
from subprocess import DEVNULL
from typing import Any, Self

import anyio
from clusters.etcd import etcd_command, find_etcd
from clusters.json_codec import JsonCodec
from clusters.processes import NodeProcesses, Processes

from chaos.actor_node import LEASE
from chaos.json_calls import JsonService, JsonStub, control_address, json_channel
from chaos.ledger import Ledger
from chaos.network import Network
from chaos.scenario import Outcome, Trial, until
from orbit_net.client import Channel, ChannelSettings
from orbit_net.errors import RpcError
from orbit_net.server import Server, ServerSettings

_NODE = Path(__file__).with_name("actor_node.py")
_BOOKS = [f"book-{number}" for number in range(6)]


class Cluster(NodeProcesses[JsonStub]):
    """Three actor hosts, the client-only node ``c``, an etcd and a ledger."""

    def __init__(self, trial: Trial) -> None:
        super().__init__(0)
        self.ledger = Ledger()
        self.network = Network(["a", "b", "d", "c", "etcd"], seed=trial.seed)
        self.hosts = {name: host for name, host in self.network.hosts.items() if name != "etcd"}
        self._trial = trial
        self._etcd = Processes()
        self._stack = AsyncExitStack()

    async def __aenter__(self) -> Self:
        async with AsyncExitStack() as stack:
            stack.enter_context(self.network)
            stack.enter_context(self._etcd)
            self.start_etcd()
            services = [JsonService(self.ledger.claim, self.ledger.save)]
            settings = ServerSettings(max_concurrent_streams=1_000)
            server = await stack.enter_async_context(Server(services, codec=JsonCodec(), settings=settings))
            await server.listen(control_address(self._trial.directory, "ledger"))
            await super().__aenter__()
            self._stack = stack.pop_all()
        return self

    async def __aexit__(self, *details: Any) -> None:
        async with self._stack:
            await super().__aexit__(*details)

    def command(self, name: str) -> list[str]:
        etcd = f"{self.network.hosts['etcd']}:2379"
        arguments = [self._trial.backend, name, self.hosts[name], etcd, str(self._trial.directory)]
        return [*self.network.inside(name), sys.executable, str(_NODE), *arguments]

    def connect(self, host: str, settings: ChannelSettings) -> tuple[Channel, JsonStub]:
        """Return a channel to the node at ``host`` and its stub."""
        [name] = [name for name, address in self.hosts.items() if address == host]
        channel = json_channel(control_address(self._trial.directory, name), settings)
        return channel, JsonStub(channel)

    def start_etcd(self) -> None:
        """Start the member with its existing data."""
        binary, host = find_etcd(), self.network.hosts["etcd"]
        assert binary is not None
        folder = self._trial.directory / "etcd"
        command = etcd_command(binary, "etcd", folder, f"{host}:2379", {"etcd": f"{host}:2380"})
        self._etcd.start("etcd", [*self.network.inside("etcd"), *command], output=DEVNULL)

    def kill_etcd(self) -> None:
        """Kill the process with SIGKILL."""
        self._etcd.kill("etcd")

    async def leased(self) -> int:
        """Return how many nodes have a lease."""
        return sum([await stub.call("leased") for stub in self.stubs.values()])

    async def invoke(self, name: str, key: str, method: str, *arguments: Any, timeout: float = 30.0) -> dict[str, Any]:
        """Have a node invoke a book; return the value or the error."""
        return await self.stubs[name].call("invoke", key, method, arguments, timeout, timeout=timeout + 30.0)

    def busiest(self) -> str:
        """Return the node that has most books."""
        return max(("a", "b", "d"), key=self.ledger.owned)


class Writers:
    """Tasks that write pages through two nodes and record the ``acknowledged`` ones."""

    def __init__(self, cluster: Cluster) -> None:
        self.acknowledged: dict[str, set[str]] = {key: set() for key in _BOOKS}
        self._cluster = cluster

    async def write(self, node: str, key: str, name: str) -> None:
        number = 0
        while True:
            number += 1
            page = f"{name}-{number}"
            try:
                answer = await self._cluster.invoke(node, key, "write", page, timeout=10.0)
            except RpcError:
                continue  # the node is paused
            if "value" in answer:
                self.acknowledged[key].add(page)
            else:
                await anyio.sleep(0.05)

    async def progress(self) -> None:
        """Wait until each book has five pages more."""
        wanted = {key: len(pages) + 5 for key, pages in self.acknowledged.items()}

        async def written() -> bool:
            return all(len(self.acknowledged[key]) >= number for key, number in wanted.items())

        await until(written, "each book has five more pages")

    def outcome(self, done: str) -> Outcome:
        """Check for lost writes."""
        ledger = self._cluster.ledger
        lost = ledger.lost(self.acknowledged)
        count = sum(map(len, self.acknowledged.values()))
        told = f"{count:,} updates acknowledged, {len(lost)} lost, {ledger.refused} stale ones fenced off"
        return Outcome(f"{done}; {told}", ledger.wrong + lost)


@asynccontextmanager
async def writing(cluster: Cluster) -> AsyncIterator[Writers]:
    """Have each book written by four tasks while the block runs."""
    writers = Writers(cluster)
    async with anyio.create_task_group() as tasks:
        for key in _BOOKS:
            for name in ("c1", "c2", "a1", "a2"):
                tasks.start_soon(writers.write, name[0], key, name)
        await writers.progress()
        yield writers
        tasks.cancel_scope.cancel()


async def etcd_away(trial: Trial) -> Outcome:
    """Stop etcd for longer than every lease, and restart it with the old leases."""
    async with Cluster(trial) as cluster:
        async with writing(cluster) as writers:
            for _ in range(2):
                cluster.kill_etcd()
                await until(lambda: _none_leased(cluster), "the nodes have lost their leases")
                cluster.start_etcd()
                await writers.progress()
        return writers.outcome(f"etcd down 2 times for longer than the leases of {LEASE} s")


async def _none_leased(cluster: Cluster) -> bool:
    return not await cluster.leased()


async def node_cut_off(trial: Trial) -> Outcome:
    """Partition a node from etcd but not from its peers."""
    async with Cluster(trial) as cluster:
        async with writing(cluster) as writers:
            for _ in range(2):
                node = cluster.busiest()
                cluster.network.cut(node, "etcd")
                await _replaced(cluster, node)
                await writers.progress()
                cluster.network.heal()
                await writers.progress()
        return writers.outcome("the busiest node cut off from etcd only, 2 times")


async def node_paused(trial: Trial) -> Outcome:
    """Pause a node until others take over its actors, then resume it."""
    async with Cluster(trial) as cluster:
        async with writing(cluster) as writers:
            for _ in range(2):
                node = cluster.busiest()
                cluster.processes.signal(node, signal.SIGSTOP)
                await _replaced(cluster, node)
                cluster.processes.signal(node, signal.SIGCONT)
                await writers.progress()
        return writers.outcome("the busiest node paused beyond its lease, 2 times")


async def _replaced(cluster: Cluster, node: str) -> None:
    async def replaced() -> bool:
        return not cluster.ledger.owned(node)

    await until(replaced, f"others have taken over from {node}")


async def storm(trial: Trial) -> Outcome:
    """Overload one actor with 20,000 concurrent invocations, then check that it responds."""
    pace, count = 0.002, 20_000
    async with Cluster(trial) as cluster:
        await cluster.invoke("c", "busy", "work", pace)
        ended = await cluster.stubs["c"].call("storm", "busy", count, pace, 5.0, timeout=120.0)
        began = time.monotonic()
        answer = await cluster.invoke("c", "busy", "begun_since", ended["ended"])
        took = time.monotonic() - began
    served = ended["ends"].get("served", 0)
    done = f"{count:,} invocations of one actor, {served:,} served; the next one after {took:.2f} s"
    if "error" in answer:
        return Outcome(done, [f"the next one: {answer['error']}"])
    # Counted in the actor's own time, so that a slow machine makes no difference.
    late = answer["value"] * pace
    return Outcome(done, [f"{late:.1f} s of work for abandoned calls"] if late > 2 else [])


async def circle(trial: Trial) -> Outcome:
    """Create a call cycle between actors on two nodes."""
    wrong, circles, longest = [], 0, 0.0
    async with Cluster(trial) as cluster:
        for number in range(200):
            one, other = f"one-{number}", f"other-{number}"
            way = (await cluster.invoke("c", one, "walk", [other]))["value"]
            if len(set(way)) == 1:
                continue
            circles += 1
            began = time.monotonic()
            answer = await cluster.invoke("c", one, "walk", [other, one])
            longest = max(longest, time.monotonic() - began)
            if "is itself waiting for this call" not in answer.get("error", ""):
                wrong.append(f"{one} → {other} → {one} ended in {answer}")
            if "value" not in await cluster.invoke("c", one, "walk", []):
                wrong.append(f"{one} is unresponsive afterwards")
    if not circles:
        wrong.append("no two actors were on two nodes")
    return Outcome(f"{circles} call cycles over two nodes, rejected within {longest * 1000:.0f} ms", wrong)
