"""New members of a cluster that ``force-new-cluster`` has made from a program's own log."""

from contextlib import closing
from dataclasses import replace

import pytest

from orbit_net._actors.node.backup.recovery import force_new_cluster
from orbit_net.node import NodeConfig, NodeSettings
from orbit_net.raft import DurableStorage, UserCommand
from support.raft_in_memory import CONFIG, A, B, D, eventually, memory_cluster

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
async def test_new_member_has_the_new_cluster_id_from_its_first_entry(tmp_path, threshold):
    config = replace(CONFIG, snapshot_threshold=threshold, core=replace(CONFIG.core, max_entries=1))
    async with memory_cluster([A, B], config=config) as cluster:
        leader = await cluster.leader()
        for number in range(7):
            index = (await leader.propose(UserCommand(number))).index
        await eventually(lambda: bool(cluster.disks[B].snapshot.index) == (threshold == 5))
        old_id = leader.status().membership.cluster
        await cluster.stop(A, B)
        force(cluster, B, tmp_path)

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
