"""A start restores the state machine also before the first snapshot, so no command is applied twice."""

import threading
from dataclasses import replace
from pathlib import Path

import pytest

from orbit_net.errors import StorageError
from orbit_net.raft import DurableStorage, KeyValueStore, RaftConfig, ReplicatedKeyValue, UserCommand
from support.raft_in_memory import A, B, Disk, Ledger, memory_cluster
from support.settle import until
from support.timeouts import HANG

pytestmark = pytest.mark.anyio

CONFIG = RaftConfig(tick=0.002, heartbeat_interval=0.01, election_timeout=(0.02, 0.03), proposal_timeout=HANG)
FORMAT_1 = (Path(__file__).parents[2] / "releases" / "data" / "raft-initial-state-1.txt").read_text("utf-8").encode()


def ledger_with(*items):
    ledger = Ledger()
    ledger.items += items
    return ledger


async def run(cluster, machine, *values, **options):
    """Start the only member, propose ``values``, and stop it."""
    raft = await cluster.start(A, [A], state_machine=machine, **options)
    await raft.wait_leader()
    await raft.read_index()
    for value in values:
        await raft.propose(UserCommand(value))
    await cluster.stop(A)


@pytest.mark.slow
@pytest.mark.parametrize("seed", ["small", "large" * 500_000], ids=["small", "spooled"])
async def test_state_machine_that_outlives_its_node_gets_each_command_once(seed, tmp_path):
    ledger = ledger_with(seed)
    async with memory_cluster((), config=CONFIG) as cluster:
        for value in (1, 2, 3):
            await run(cluster, ledger, value, storage=DurableStorage(tmp_path))
    assert ledger.items == [seed, 1, 2, 3]


async def test_empty_initial_state_is_restored_too():
    store = KeyValueStore()
    async with memory_cluster((), config=CONFIG) as cluster:
        raft = await cluster.start(A, [A], state_machine=store)
        await raft.wait_leader()
        assert not await ReplicatedKeyValue(raft).compare_and_set("k", "first", "second")
        await ReplicatedKeyValue(raft).put("k", "first")
        await cluster.stop(A)
        store.values["stray"] = 1
        await run(cluster, store)
    assert dict(store.values) == {"k": "first"}


@pytest.mark.parametrize(
    ("data", "expected"),
    [([FORMAT_1], ["seed", 1]), ([bytes([byte]) for byte in FORMAT_1], ["seed", 1]), ([], ["given", 1])],
    ids=["format 1", "in small pieces", "log of 0.12.0"],
)
async def test_stored_initial_state_keeps_its_format(data, expected):
    async with memory_cluster((), config=CONFIG) as cluster:
        await run(cluster, ledger_with("seed"), 1)
        disk, ledger = cluster.disks[A], ledger_with("given")
        assert b"".join(disk.snapshot.data) == FORMAT_1
        disk.snapshot = replace(disk.snapshot, data=data)
        await run(cluster, ledger)
    assert ledger.items == expected
    assert disk.snapshot.data == data


async def test_initial_state_of_a_newer_format_is_refused():
    async with memory_cluster((), config=CONFIG) as cluster:
        await run(cluster, Ledger(), 1)
        disk = cluster.disks[A]
        disk.snapshot = replace(disk.snapshot, data=[FORMAT_1.replace(b"1", b"10")])
        with pytest.RaisesGroup(pytest.RaisesExc(StorageError, match="unknown format")):
            await run(cluster, Ledger())


async def test_node_that_restarts_before_it_is_added_is_still_catching_up():
    async with memory_cluster((), config=CONFIG) as cluster:
        await cluster.start(B, [])
        await cluster.stop(B)
        assert (await cluster.start(B, [])).catching_up == {str(B)}


async def test_empty_log_restores_the_snapshot_of_its_leader_only_once_it_is_stored():
    entered, released = threading.Event(), threading.Event()

    class SlowDisk(Disk):
        blocking = True

        def persist(self, hard_state, snapshot, entries):
            if snapshot is not None and snapshot.index:
                entered.set()
                assert released.wait(HANG)
            super().persist(hard_state, snapshot, entries)

    async with memory_cluster((), config=replace(CONFIG, snapshot_threshold=4)) as cluster:
        raft = await cluster.start(A, [A])
        await raft.wait_leader()
        while cluster.disks[A].snapshot.index < 10:
            await raft.propose(UserCommand(1))
        await cluster.start(B, [], storage=SlowDisk())
        await raft.add_node(B, "b:1", learner=True)
        await until(entered.is_set)
        early = list(cluster.machines[B].items)
        released.set()
        await until(lambda: cluster.machines[B].items == cluster.machines[A].items)
    assert not early
