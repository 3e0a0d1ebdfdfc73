"""A group that cannot elect a leader is refused before it stores anything, or its error names the cause."""

from contextlib import AsyncExitStack
from dataclasses import replace

import anyio
import pytest

from orbit_net.errors import ConfigurationError, OutcomeUnknown
from orbit_net.model import NodeId
from orbit_net.raft import (
    GrpcRaftTransport,
    KeyValueStore,
    MemoryStorage,
    RaftConfig,
    RaftConsensus,
    RaftService,
    ReplicatedKeyValue,
)
from orbit_net.server import Server
from support.raft_in_memory import CONFIG, A, B, C, D, Disk, memory_cluster, warnings_of

pytestmark = pytest.mark.anyio


@pytest.mark.parametrize("members", [["a", "b", "c"], [A, "b", "c"], [A, "b"]])
async def test_new_group_with_strings_for_ids_is_refused_and_stores_nothing(members):
    storage = Disk()
    async with RaftConsensus(members[0], members, storage=storage) as node:
        with pytest.raises(ConfigurationError, match=r"given as a str: pass NodeId\('[ab]'\)"):
            await node.start(GrpcRaftTransport(members[0], {}))
    assert storage.load().empty


@pytest.mark.usefixtures("virtual_time")
async def test_group_that_has_stored_strings_for_ids_names_them():
    async with memory_cluster([]) as cluster:
        await cluster.start("a", ["a", "b", "c"])
        await cluster.stop("a")
    async with RaftConsensus(A, [], storage=cluster.disks["a"]) as node:
        await node.start(GrpcRaftTransport(A, {}))
        with pytest.raises(OutcomeUnknown, match=r"a, b, c cannot elect.*empty the storage"):
            await node.wait_leader(1)


@pytest.mark.slow
async def test_cluster_that_has_grown_works_with_strings_in_its_transports():
    nodes, stores, addresses = {}, {name: KeyValueStore() for name in "abc"}, {}
    config = RaftConfig(election_timeout=(1, 2), forward=True)
    async with AsyncExitStack() as stack:
        for name, store in stores.items():
            members = [A] if name == "a" else []
            node = RaftConsensus(NodeId(name), members, config, state_machine=store, storage=MemoryStorage())
            nodes[name] = await stack.enter_async_context(node)
            server = await stack.enter_async_context(Server([RaftService(node)]))
            [addresses[name]] = await server.listen("127.0.0.1:0")
        for name, node in nodes.items():
            await node.start(GrpcRaftTransport(name, addresses))
        await nodes["a"].wait_leader(30)
        await nodes["a"].move_node(A, addresses["a"])
        for name in "bc":
            await nodes["a"].add_node(NodeId(name), addresses[name], timeout=30)
        await nodes["a"].transfer_leadership(B)
        await ReplicatedKeyValue(nodes["b"], stores["b"]).put("orders", 1)
        assert await ReplicatedKeyValue(nodes["a"], stores["a"]).get("orders") == 1


@pytest.mark.usefixtures("virtual_time")
async def test_error_for_a_missing_leader_shows_the_election_timeout_in_seconds():
    async with memory_cluster([], config=replace(CONFIG, election_timeout=(150, 300))) as cluster:
        node = await cluster.start(A, [A])
        with pytest.raises(OutcomeUnknown, match=r"150 to 300 seconds \(election_timeout\)"):
            await node.wait_leader(5)


@pytest.mark.slow
@pytest.mark.usefixtures("virtual_time")
async def test_survivor_that_needs_the_vote_of_a_removed_node_names_the_remedy(caplog):
    async with memory_cluster([A, B, C, D]) as cluster:
        leader = await cluster.leader()
        removed, *emptied = cluster.followers()
        await leader.remove_node(removed)
        await cluster.stop(*cluster.nodes)
        survivor = await cluster.start(leader.node_id, [])
        for node in emptied:
            await cluster.start(node, [], storage=Disk())
        await anyio.sleep(60)
        with pytest.raises(OutcomeUnknown, match=f"also that of {removed}.*force-new-cluster"):
            await survivor.wait_leader(1)
    assert sum("force-new-cluster" in line for line in warnings_of(caplog)) == 1
