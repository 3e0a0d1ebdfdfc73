"""A cluster that ``force-new-cluster`` has made from a program's own log: its state, indexes and new members."""

from contextlib import closing
from dataclasses import replace

import pytest

from orbit_net._orbit_node.node.backup.recovery import BUMP, force_new_cluster
from orbit_net._transports.raft.applying.carried_log import CarriedLog
from orbit_net._transports.raft.core.outcomes import Conflict
from orbit_net.errors import StateMachineFailed, StorageError
from orbit_net.node import NodeConfig, NodeSettings
from orbit_net.raft import DurableStorage, Entry, KeyValueStore, ReplicatedKeyValue, UserCommand
from support.forced_logs import force_without_a_snapshot
from support.raft_in_memory import CONFIG, A, B, D, Ledger, eventually, memory_cluster
from support.stored_data import DATA

pytestmark = [pytest.mark.anyio, pytest.mark.usefixtures("virtual_time")]


def copy(source, target):
    stored = source.load()
    target.load()
    target.persist(stored.hard_state, replace(stored.snapshot, data=tuple(stored.snapshot.data)), stored.entries)


def force(cluster, node, folder):
    with closing(DurableStorage(folder / "raft")) as storage:
        copy(cluster.disks[node], storage)
    force_new_cluster(NodeConfig(node=NodeSettings(name=node.key, data=str(folder))))
    with closing(DurableStorage(folder / "raft")) as storage:
        copy(storage, cluster.disks[node])


@pytest.mark.parametrize("threshold", [10_000, 5], ids=["whole log", "snapshot"])
@pytest.mark.parametrize("is_old", [False, True], ids=["today", "0.12.0"])
async def test_new_member_has_the_new_cluster_id_from_its_first_entry(tmp_path, threshold, is_old):
    config = replace(CONFIG, snapshot_threshold=threshold, core=replace(CONFIG.core, max_entries=1))
    async with memory_cluster([A, B], config=config) as cluster:
        leader = await cluster.leader()
        for number in range(7):
            index = (await leader.propose(UserCommand(number))).index
        await eventually(lambda: bool(cluster.disks[B].snapshot.index) == (threshold == 5))
        old_id = leader.status().membership.cluster
        await cluster.stop(A, B)
        if is_old:
            force_without_a_snapshot(cluster.disks[B], B, 77)
        else:
            force(cluster, B, tmp_path)
            index = cluster.disks[B].snapshot.index

        cluster.config = replace(config, snapshot_threshold=10_000)
        await cluster.start(B, [])
        leader = await cluster.leader()
        new_id = leader.status().membership.cluster
        assert new_id not in (0, old_id)
        cluster.drops = lambda message: any(entry.index > index for entry in getattr(message, "entries", ()))
        await cluster.start(D, [])
        await leader.add_node(D, "d", learner=True)
        await eventually(lambda: cluster.nodes[D].status().last_index == index)
        await cluster.stop(D)
        joining = await cluster.start(D, [])
        assert joining.status().membership.cluster == new_id

        cluster.drops = lambda message: False
        await leader.add_node(D, "d")
        await eventually(lambda: cluster.machines[D].items == list(range(7)))


class Orders(KeyValueStore):
    """Has a command of its own, which an offline replay on a plain store would drop, and one that raises."""

    def apply(self, index, command):
        if command == UserCommand("order"):
            self.values[f"order/{len(self.values)}"] = index
        elif command == UserCommand("refused"):
            raise ValueError("sold out")
        return super().apply(index, command)


@pytest.mark.parametrize("threshold", [10_000, 5], ids=["whole log", "snapshot"])
async def test_state_is_kept_and_lock_tokens_rise_through_each_forced_cluster(tmp_path, threshold):
    tokens, expected = [], {"seeded": 1}
    async with memory_cluster((), config=replace(CONFIG, snapshot_threshold=threshold)) as cluster:
        for era in range(3):
            store = Orders()
            if not era:
                store.values["seeded"] = 1
            await cluster.start(A, [] if era else [A], state_machine=store)
            node = await cluster.leader()
            values = ReplicatedKeyValue(node)
            assert await values.get("", prefix=True) == expected
            with pytest.raises(ValueError, match="sold out"):
                await node.propose(UserCommand("refused"))
            for _ in range(4):
                key = f"order/{len(expected)}"
                expected[key] = (await node.propose(UserCommand("order"))).index
            async with values.lock("nightly") as token:
                tokens.append(token)
            await eventually(lambda: threshold > 5 or cluster.disks[A].snapshot.index)
            await cluster.stop(A)
            force(cluster, A, tmp_path / str(era))
            assert node.status().last_index // BUMP == era
    assert tokens[0] < tokens[1] < tokens[2]


async def test_state_machine_that_fails_on_a_carried_entry_does_not_start(tmp_path):
    class Locked(Ledger):
        def apply(self, index, command):
            raise StateMachineFailed("the database is locked")

    async with memory_cluster([A]) as cluster:
        await cluster.nodes[A].propose(UserCommand(1))
        await cluster.stop(A)
        force(cluster, A, tmp_path)
        with pytest.raises(ExceptionGroup) as failure:
            await cluster.start(A, [], state_machine=Locked())
        assert failure.group_contains(StateMachineFailed, match="locked")
        await cluster.stop(A)
        await cluster.start(A, [])
        assert cluster.machines[A].items == [1]


async def test_survivor_that_has_stopped_at_an_entry_is_not_forced_past_it(tmp_path):
    async with memory_cluster([A]) as cluster:
        index = (await cluster.nodes[A].propose(UserCommand(1))).index
        await cluster.stop(A)
    with closing(DurableStorage(tmp_path / "raft")) as storage:
        copy(cluster.disks[A], storage)
        storage._write_conflict(Conflict(index, "default:b", was_skipped=False))
    config = NodeConfig(node=NodeSettings(name="a", data=str(tmp_path)))
    with pytest.raises(StorageError, match=f"entry {index} on this node.*conflict.json"):
        force_new_cluster(config)
    (tmp_path / "raft" / ".conflict.json").unlink()
    assert force_new_cluster(config) == index


@pytest.mark.parametrize("size", [1, 7, 1_000])
async def test_carried_log_is_read_and_written_as_in_the_fixture(size):
    stored = (DATA / "carried-log-1.bin").read_bytes()
    log = CarriedLog.decode(stored[start : start + size] for start in range(0, len(stored), size))
    state = b"".join(log.state)
    assert (state, log.entries) == (b"[1]", [Entry(1, 3, b"2"), Entry(2, 5, b'{"n":3}')])
    assert b"".join(CarriedLog([state], log.entries).encode()) == stored
    with pytest.raises(StateMachineFailed, match="newer version"):
        CarriedLog.decode([stored.replace(b" 1\n", b" 2\n")])
    with pytest.raises(StateMachineFailed, match="cut off"):
        CarriedLog.decode([stored[:-4]])
