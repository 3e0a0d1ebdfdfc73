"""A data folder belongs to one name, and passes between an ``EmbeddedNode`` and the parts."""

import re

import pytest

from orbit_net.directory import StaticNodeResolver
from orbit_net.errors import ConfigurationError, StorageError
from orbit_net.model import NodeCapabilities, NodeId, NodeInfo
from orbit_net.node import EmbeddedNode, NodeConfig, NodeSettings, OrbitNode
from orbit_net.raft import (
    DurableStorage,
    GrpcRaftTransport,
    KeyValueStore,
    RaftConfig,
    RaftConsensus,
    ReplicatedKeyValue,
)
from orbit_net.server import Server
from orbit_net.transactions import TransactionNode
from support.embedded_nodes import ANN, Amount, change, host, member, peers_named
from support.stored_data import contents

pytestmark = pytest.mark.anyio

A = NodeId("a")
PARTS = {"raft": {"state_machine": KeyValueStore}, "transactions": {"participants": lambda: {"Account": Amount()}}}


def node_with(part, name, folder):
    return EmbeddedNode(name, peers_named(name), data=folder, **{key: make() for key, make in PARTS[part].items()})


@pytest.mark.slow
async def test_node_refuses_the_folder_of_another_name(tmp_path):
    async with node_with("transactions", "web-1", tmp_path) as node:
        await change(node, ANN)
    with pytest.raises(ConfigurationError, match="belongs to the node 'default:web-1'"):
        await node_with("transactions", "web-2", tmp_path).open()


@pytest.mark.parametrize("part", PARTS)
async def test_second_worker_on_a_folder_gets_the_remedy(tmp_path, part):
    async with node_with(part, "a", tmp_path):
        with pytest.raises(StorageError, match="pass shared_log="):
            await node_with(part, "a", tmp_path).open()


async def test_programs_own_file_does_not_stop_a_restart(tmp_path):
    async with node_with("raft", "a", tmp_path) as node:
        await ReplicatedKeyValue(node.raft).put("colour", "green")
    (tmp_path / "counters.db").write_bytes(b"mine")
    async with node_with("raft", "a", tmp_path) as node:
        assert await ReplicatedKeyValue(node.raft).get("colour") == "green"


async def test_parent_of_the_nodes_folders_is_refused_and_left_unchanged(tmp_path):
    async with member("a", peers_named("a"), tmp_path, participants={"Account": Amount()}):
        pass
    with pytest.raises(StorageError, match="Check the path"):
        await node_with("raft", "a", tmp_path).open()
    assert [path.name for path in tmp_path.iterdir()] == ["a"]


async def test_folder_of_an_orbit_node_is_refused(tmp_path):
    async with OrbitNode(NodeConfig(node=NodeSettings(name="a", listen="127.0.0.1:0", data=str(tmp_path)))):
        pass
    with pytest.raises(ConfigurationError, match="belongs to an OrbitNode"):
        await node_with("transactions", "a", tmp_path).open()


@pytest.mark.slow
@pytest.mark.parametrize("subfolder", ["transactions", ""])
async def test_transaction_folder_passes_from_the_parts_to_a_node_and_back(tmp_path, subfolder):
    peers = peers_named("a")
    port = int(peers["a"].rpartition(":")[2])
    resolver = StaticNodeResolver([NodeInfo(A, "127.0.0.1", port, NodeCapabilities(("Account",)))])

    async def pay_with_the_parts():
        node = TransactionNode(A, resolver, directory=tmp_path / "a" / subfolder)
        node.register("Account", Amount())
        async with node, Server([node.service]) as server:
            await server.listen(peers["a"])
            await node.coordinator.transact([(ANN, "change", -1)])
            return node.state(ANN)

    assert await pay_with_the_parts() == 99
    async with host("a", peers, tmp_path, {"Account": "a"}) as embedded:
        await change(embedded, ANN)
    assert await pay_with_the_parts() == 68


@pytest.mark.parametrize("subfolder", ["transactions", "raft"])
async def test_folder_of_one_log_within_a_data_folder_is_refused(tmp_path, subfolder):
    def node(data):
        return EmbeddedNode("a", peers, data=data, participants={"Account": Amount()}, state_machine=KeyValueStore())

    peers = peers_named("a")
    async with node(tmp_path) as whole:
        await change(whole, ANN)
    before = contents(tmp_path)
    with pytest.raises(ConfigurationError, match=re.escape(f"pass {tmp_path} as data=")):
        await node(tmp_path / subfolder).open()
    assert contents(tmp_path) == before


@pytest.mark.parametrize("subfolder", ["raft", ""])
async def test_raft_folder_passes_from_the_parts_to_a_node_and_back(tmp_path, subfolder):
    async def swap_with_the_parts(value):
        config = RaftConfig(forward=True, election_timeout=(0.06, 0.08))
        storage = DurableStorage(tmp_path / "a" / subfolder)
        async with RaftConsensus(A, [A], config, state_machine=KeyValueStore(), storage=storage) as raft:
            await raft.start(GrpcRaftTransport(A, {}))
            return await swap(raft, value)

    async def swap(raft, value):
        before = await ReplicatedKeyValue(raft).get("writer")
        await ReplicatedKeyValue(raft).put("writer", value)
        return before

    await swap_with_the_parts("parts")
    async with member("a", peers_named("a"), tmp_path) as node:
        assert await swap(node.raft, "node") == "parts"
    assert await swap_with_the_parts("parts") == "node"
