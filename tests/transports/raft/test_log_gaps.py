"""A log that lacks the entries after its snapshot is refused, and the remedy in the error recovers its node."""

from contextlib import AsyncExitStack, closing
from dataclasses import replace

import anyio
import pytest

from orbit_net.client import Channel
from orbit_net.errors import StorageCorrupted
from orbit_net.node import NodeConfig, OrbitNode
from orbit_net.proto.etcdserverpb import PutRequest, RangeRequest
from orbit_net.proto.etcdserverpb.services import KvStub
from orbit_net.raft import DurableStorage, Entry, MemoryStorage, UserCommand
from support.etcd_server import free_ports
from support.raft_in_memory import eventually, memory_cluster
from support.raftmembers import running
from support.settle import until
from support.timeouts import HANG

pytestmark = pytest.mark.anyio

GAP = "has a gap: its snapshot ends at index 1, and its entries start at 101"


def make_gap(storage):
    """Store a leader's snapshot and an entry, and then an older snapshot, as a follower of release 0.9.0 could."""
    with closing(storage):
        stored = storage.load()
        term = stored.hard_state.term
        snapshot = replace(stored.snapshot, term=term, data=(b"",))
        storage.persist(None, replace(snapshot, index=100), [Entry(term, 101)])
        storage.compact(replace(snapshot, index=1), 1)


def test_gap_is_corruption_and_leaves_the_folder_unlocked(tmp_path):
    make_gap(DurableStorage(tmp_path))
    for _ in range(2):
        with pytest.raises(StorageCorrupted, match=GAP) as raised:
            DurableStorage(tmp_path).load()
        assert str(tmp_path) in str(raised.value)


@pytest.mark.slow(all_loops=True)
async def test_embedded_node_with_a_gap_recovers_with_replace_damaged(tmp_path, caplog):
    async with running("") as cluster:
        await cluster.start("c", "abc", storage=DurableStorage(tmp_path))
        for name in "ba":
            await cluster.start(name, "abc")
        leader = await cluster.leader()
        await leader.kv.put("before", 1)
        await until(lambda: cluster["c"].store.values and not leader.consensus.catching_up)
        await cluster.members.pop("c").consensus.aclose()
        make_gap(DurableStorage(tmp_path))

        with pytest.raises(StorageCorrupted, match=rf"{GAP}.*replace_damaged=True and cluster_nodes=\[\]"):
            await cluster.start("c", "abc", storage=DurableStorage(tmp_path))
        replaced = await cluster.start("c", [], storage=DurableStorage(tmp_path, replace_damaged=True))
        await until(lambda: replaced.store.values and not replaced.consensus.catching_up)
        assert any(GAP in message and "damaged-1-" in message for message in caplog.messages)

        await cluster["b"].consensus.aclose()  # the next commit needs the recovered node
        await leader.kv.put("after", 2)
        await until(lambda: replaced.store.values == {"before": 1, "after": 2})


@pytest.mark.usefixtures("virtual_time")
async def test_node_with_a_gap_in_another_storage_recovers_with_an_empty_one():
    async with memory_cluster() as cluster:
        leader = await cluster.leader()
        node, other = cluster.followers()
        await leader.propose(UserCommand("before"))
        await cluster.stop(node)
        make_gap(cluster.disks[node])

        with pytest.raises(ExceptionGroup) as raised:
            await cluster.start(node)
        assert raised.group_contains(StorageCorrupted, match=rf"{GAP}.*an empty storage and cluster_nodes=\[\]")
        await cluster.stop(node)
        replaced = await cluster.start(node, [], storage=MemoryStorage())
        await eventually(lambda: cluster.machines[node].items and not replaced.catching_up)

        await cluster.stop(other)
        await leader.propose(UserCommand("after"))
        await eventually(lambda: cluster.machines[node].items == ["before", "after"])


@pytest.mark.slow(all_loops=True)
async def test_orbit_node_with_a_gap_recovers_with_replace_damaged(tmp_path):
    peers = {name: f"127.0.0.1:{port}" for name, port in zip("abc", free_ports(3), strict=True)}

    def new_node(name, **settings):
        node = {"name": name, "data": str(tmp_path / name), "raft": True, **settings}
        return OrbitNode(NodeConfig.load(environment={}, node=node, peers=peers))

    with anyio.fail_after(HANG):
        async with AsyncExitStack() as stack:
            a, _ = [await stack.enter_async_context(new_node(name)) for name in "ab"]
            async with new_node("c") as c, Channel(a.address) as channel:
                await a.wait_ready()
                await c.wait_ready()
                await KvStub(channel).put(PutRequest(key=b"key", value=b"value"))
            make_gap(DurableStorage(tmp_path / "c" / "raft"))

            with pytest.raises(StorageCorrupted, match=rf"{GAP}.*node\.replace_damaged = true"):
                await new_node("c").open()
            async with new_node("c", replace_damaged=True) as c, Channel(c.address) as channel:
                await c.wait_ready()
                response = await KvStub(channel).range(RangeRequest(key=b"key"))
                assert [pair.value for pair in response.kvs] == [b"value"]
