"""Chaos scenarios for Raft: corrupt and slow disks, lossy links and paused leaders."""

from __future__ import annotations

import signal
import sys
import time
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from dataclasses import replace
from pathlib import Path
from typing import Self

import anyio
from clusters.json_codec import JsonCodec
from clusters.raft.cluster import Cluster
from clusters.raft.store import StoreStub

from chaos.damage import flip, misread, started
from chaos.json_calls import control_address
from chaos.network import Network
from chaos.raft_node import KEYS, LEASE_READS, MANY_KEYS, REPLACE_DAMAGED, SLOW_DISK, SYNC
from chaos.scenario import HANG, Outcome, Trial, until
from orbit_net.client import Channel, ChannelSettings
from orbit_net.errors import RpcError
from orbit_net.raft import DurableStorage, Recovered

_NODE = Path(__file__).with_name("raft_node.py")


class FaultyCluster(Cluster):
    """Three nodes, optionally in a ``network``. ``conditions`` apply to nodes started afterwards."""

    def __init__(self, trial: Trial, *conditions: str, network: Network | None = None) -> None:
        super().__init__(3, trial.directory, trial.backend)
        self.conditions = conditions
        self._trial = trial
        self._network = network
        if network is not None:
            self.hosts = network.hosts

    def command(self, name: str) -> list[str]:
        arguments = [name, str(self._trial.directory / name), control_address(self._trial.directory, name)]
        others = [f"{peer}={host}" for peer, host in self.hosts.items()]
        prefix = [] if self._network is None else self._network.inside(name)
        node = [sys.executable, str(_NODE), self._trial.backend, *arguments]
        return [*prefix, *node, ",".join(self.conditions), *others]

    def connect(self, host: str, settings: ChannelSettings) -> tuple[Channel, StoreStub]:
        """Return a channel to the store at ``host`` and its stub."""
        [name] = [name for name, address in self.hosts.items() if address == host]
        channel = Channel(control_address(self._trial.directory, name), codec=JsonCodec(), settings=settings)
        return channel, StoreStub(channel)

    async def __aenter__(self) -> Self:
        await super().__aenter__()
        # Until then the cluster is new: a member that has nothing yet may as well have lost it, and does not count.
        try:
            await self.agreed()
        except BaseException:
            self.processes.kill_all()
            raise
        return self

    async def agreed(self) -> None:
        """Wait until all nodes have caught up with the leader and count towards the quorum."""

        async def same() -> bool:
            try:
                found = {name: await stub.status(timeout=1.0) for name, stub in self.stubs.items()}
            except RpcError:
                return False
            leaders, applied = ({status[what] for status in found.values()} for what in ("leader", "applied"))
            if len(leaders) > 1 or len(applied) > 1 or None in leaders:
                return False
            return not any(status["newcomers"] for status in found.values())

        await until(same, "the nodes have converged")


class Writers:
    """Tasks that write; ``done`` are the times at which a write was acknowledged."""

    def __init__(self, cluster: Cluster) -> None:
        self.acknowledged: dict[str, int] = {}
        self.done: list[float] = []
        self._cluster = cluster

    async def write(self, number: int) -> None:
        count = 0
        while True:
            count += 1
            key = f"{number}.{count}"
            if await self._cluster.put(key, count):
                self.acknowledged[key] = count
                self.done.append(time.monotonic())

    async def progress(self, more: int) -> None:
        """Wait for writes from now on."""
        wanted = len(self.done) + more

        async def written() -> bool:
            return len(self.done) >= wanted

        await until(written, f"{more} writes were acknowledged")

    async def lost(self) -> list[str]:
        """Describe the acknowledged writes that are missing."""
        lost = []

        async def look(key: str, value: int) -> None:
            if await self._cluster.get(key) != value:
                lost.append(f"{key} was acknowledged and is lost")

        async with anyio.create_task_group() as tasks:
            for key, value in self.acknowledged.items():
                tasks.start_soon(look, key, value)
        return lost


@asynccontextmanager
async def writing(cluster: Cluster) -> AsyncIterator[Writers]:
    """Have four tasks write while the block runs."""
    writers = Writers(cluster)
    async with anyio.create_task_group() as tasks:
        for number in range(4):
            tasks.start_soon(writers.write, number)
        await writers.progress(20)
        yield writers
        tasks.cancel_scope.cancel()


async def flipped_raft_log(trial: Trial) -> Outcome:
    """Corrupt a log: the node must refuse to start, then recover from its peers."""
    times, chance = 200, trial.random
    async with FaultyCluster(trial) as cluster:
        async with writing(cluster) as writers:
            await writers.progress(100)
        await cluster.put("precious", "still here")
        for name in cluster.hosts:
            cluster.kill(name)
        wrong = await anyio.to_thread.run_sync(misread, trial.directory / "a", _load, times, chance)
        flip(trial.directory / "a", chance, "log-*")
        wrong += await started(cluster.command("a"), "replace_damaged=True")
        for name in ("b", "c"):
            cluster.start(name)
            await cluster.wait_started(name)
        cluster.conditions = (REPLACE_DAMAGED,)
        cluster.start("a")
        await cluster.wait_started("a")
        await cluster.agreed()
        cluster.kill("b")  # from now on a's word counts
        with anyio.fail_after(HANG):
            value = await cluster.get("precious")
            wrong += await writers.lost()
    if value != "still here":
        wrong.append(f"the committed value changed to {value!r}")
    return Outcome(f"{times + 1} flipped bits, and a node restarted without its log", wrong)


def _load(directory: Path) -> Recovered:
    storage = DurableStorage(directory)
    try:
        found = storage.load()
        return replace(found, snapshot=replace(found.snapshot, data=tuple(found.snapshot.data)))
    finally:
        storage.close()


async def stale_reads(trial: Trial) -> Outcome:
    """Pause a leader while others write, and read from it as soon as it resumes."""
    stale, answers, refusals, pauses = [], 0, 0, 10
    async with FaultyCluster(trial, LEASE_READS) as cluster:
        for number in range(pauses):
            await cluster.put("value", 2 * number)
            leader = await cluster.leader()
            await cluster.get("value")
            cluster.processes.signal(leader, signal.SIGSTOP)
            await _put_elsewhere(cluster, leader, 2 * number + 1)

            async def read(leader: str = leader, newest: int = 2 * number + 1) -> None:
                nonlocal answers, refusals
                try:
                    value = await cluster.stubs[leader].get("value", timeout=10.0)
                except RpcError:
                    refusals += 1
                else:
                    answers += 1
                    if value < newest:
                        stale.append(f"stale read: {leader} returned {value}, expected {newest}")

            async with anyio.create_task_group() as tasks:
                for _ in range(20):
                    tasks.start_soon(read)
                await anyio.wait_all_tasks_blocked()  # they are on their way
                cluster.processes.signal(leader, signal.SIGCONT)
                for _ in range(20):
                    await read()
            await cluster.agreed()
    done = f"{pauses} leaders paused, {answers + refusals} reads; {refusals} rejected, {len(stale)} stale"
    return Outcome(done, stale)


async def _put_elsewhere(cluster: FaultyCluster, paused: str, value: int) -> None:
    """Write through a leader that is not paused."""
    others = [name for name in cluster.hosts if name != paused]

    async def put() -> bool:
        for name in others:
            try:
                await cluster.stubs[name].put("value", value, timeout=3.0)
            except RpcError:
                continue
            return True
        return False

    await until(put, "the others have written")


async def slow_disks(trial: Trial) -> Outcome:
    """Syncs take 80 ms, and leaders are killed."""
    async with FaultyCluster(trial, SLOW_DISK) as cluster:
        return await _kill_leaders(cluster, f"syncs of {SYNC * 1000:.0f} ms")


async def slow_links(trial: Trial) -> Outcome:
    """Packets take 100 ± 75 ms, one in twenty is lost, and leaders are killed."""
    with Network(["a", "b", "c"], seed=trial.seed) as network:
        async with FaultyCluster(trial, network=network) as cluster:
            network.delay, network.loss = (0.025, 0.175), 0.05
            return await _kill_leaders(cluster, "links of 100 ± 75 ms that lose 5 %")


async def _kill_leaders(cluster: FaultyCluster, conditions: str, times: int = 3) -> Outcome:
    gaps = []
    async with writing(cluster) as writers:
        for _ in range(times):
            leader = await cluster.leader()
            cluster.kill(leader)
            killed = len(writers.done)
            await writers.progress(1)
            gaps.append(writers.done[killed] - writers.done[killed - 1])
            cluster.start(leader)
            await cluster.wait_started(leader)
            await writers.progress(10)
    with anyio.fail_after(HANG):
        lost = await writers.lost()
    told = ", ".join(f"{gap:.1f}" for gap in gaps)
    done = f"{conditions}, {times} leaders killed: {told} s without a commit; {len(writers.done)} writes"
    return Outcome(done, lost)


async def snapshots(trial: Trial) -> Outcome:
    """Compact the log with 100,000 keys in the store; the leader must not change."""
    tries = 3
    async with FaultyCluster(trial, MANY_KEYS) as cluster:
        for _ in range(tries):
            before, taken = await _term(cluster), _snapshots(trial.directory)

            async def all_taken(taken: set[Path] = taken) -> bool:
                return len({path.parent for path in _snapshots(trial.directory) - taken}) == len(cluster.hosts)

            async with writing(cluster) as writers:
                await until(all_taken, "each node has taken a snapshot")
                await writers.progress(100)
            elections = await _term(cluster) - before
            done = f"snapshots of {KEYS:,} keys on three nodes, {elections} elections, {len(writers.done):,} writes"
            if not elections:
                return Outcome(done)
    # A busy machine may cause an election now and then; a snapshot that stops a node does it each time.
    return Outcome(done, [f"an election in each of {tries} tries"])


async def _term(cluster: FaultyCluster) -> int:
    return int((await cluster.stubs[await cluster.leader()].status(timeout=HANG))["term"])


def _snapshots(directory: Path) -> set[Path]:
    return set(directory.glob("*/checkpoint-*"))
