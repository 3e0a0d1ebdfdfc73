"""The Raft group of embedded nodes: founding, joining, a lost disk, readiness and the hand-over."""

import shutil

import anyio
import pytest

from orbit_net.cli import main
from orbit_net.errors import ConfigurationError, NotLeader
from orbit_net.model import NodeId
from orbit_net.raft import DurableStorage, KeyValueStore, RaftConfig, RaftMember, ReplicatedKeyValue
from support.embedded_nodes import host, is_ready, logged, member, peers_named, running
from support.settle import until

pytestmark = [pytest.mark.anyio, pytest.mark.slow, pytest.mark.usefixtures("impatient")]


def values(node):
    return ReplicatedKeyValue(node.raft)


def group(peers, root, names=None, **options):
    return running(member(name, peers, root, **options) for name in names or peers)


async def test_any_member_writes_and_reads(tmp_path):
    async with group(peers_named("a", "b", "c"), tmp_path) as nodes:
        for number, node in enumerate(nodes):
            assert is_ready(node)
            await values(node).put("number", number)
            assert [await values(each).get("number") for each in nodes] == [number] * 3


async def test_lone_node_starts_its_election_without_a_timeout(tmp_path, monkeypatch):
    config = RaftConfig(forward=True, election_timeout=(3600, 3601))
    monkeypatch.setattr("orbit_net.node.EmbeddedNode.DEFAULT_RAFT", config)
    for term in (1, 2):
        async with group(peers_named("a"), tmp_path) as [node]:
            assert node.raft.get_current_term() == term


async def test_majority_of_empty_nodes_founds_no_group_beside_a_voter_that_is_down(tmp_path, caplog):
    peers = peers_named("a", "b", "c")
    async with group({"a": peers["a"]}, tmp_path) as [old]:
        await values(old).put("old", "data")
    async with member("b", peers, tmp_path) as b, member("c", peers, tmp_path) as c:
        assert "default:a" in await logged(caplog, "founds no Raft group")
        silent = [node.raft._node.driver.core.bootstrap for node in (b, c)]
        await until(lambda: all(each.silent == {"default:a"} for each in silent))  # two elections have failed
        assert [(node.raft.status().last_index, is_ready(node)) for node in (b, c)] == [(0, False)] * 2

        async with group(peers, tmp_path, "a") as [old]:
            assert "has default:a. The list only founds" in await logged(caplog, "lists the voters")
            for new in (b, c):
                await old.raft.add_node(new.raft.node_id, peers[new.raft.node_id.key])
                await new.wait_ready()
                assert await values(new).get("old") == "data"


@pytest.mark.parametrize("lost", ["a", "ab"])
async def test_members_that_have_lost_their_disks_copy_the_log(tmp_path, lost):
    peers = peers_named("a", "b", "c")
    async with group(peers, tmp_path) as nodes:
        await values(nodes[2]).put("colour", "green")
    for name in lost:
        shutil.rmtree(tmp_path / name)
    async with group(peers, tmp_path) as nodes:
        assert [await values(node).get("colour") for node in nodes] == ["green"] * 3


async def test_corrected_voters_found_the_group(tmp_path):
    peers = peers_named("a", "b", "bank")
    async with member("a", peers, tmp_path), member("b", peers, tmp_path):
        pass
    async with group(peers, tmp_path, "ab", voters=["a", "b"]) as [node, _]:  # the bank need not run
        assert node.raft.get_cluster_nodes() == [NodeId("a"), NodeId("b")]


async def test_lone_voter_founds_once_its_other_peers_have_responded(tmp_path, caplog):
    peers = peers_named("shop", "bank")
    async with member("shop", peers, tmp_path, voters=["shop"]) as shop:
        await logged(caplog, "founds no Raft group until default:bank responds")
        assert not is_ready(shop)
        async with host("bank", peers, tmp_path, {}):
            await shop.wait_ready()
    async with group(peers, tmp_path, ["shop"], voters=["shop"]) as [shop]:  # a restart needs no peer
        assert is_ready(shop)


async def test_lone_voter_of_a_grown_group_founds_no_second_one_after_a_lost_disk(tmp_path):
    peers = peers_named("a", "b")
    async with group({"a": peers["a"]}, tmp_path):  # before b starts, which could otherwise found a group of both
        pass
    async with member("b", peers, tmp_path) as b:
        async with group(peers, tmp_path, "a", voters=["a"]) as [a]:
            await a.raft.add_node(NodeId("b"), peers["b"])
            await values(b).put("colour", "green")
        shutil.rmtree(tmp_path / "a")
        with pytest.raises(ConfigurationError, match=r"default:a, default:b\. List all of these in voters"):
            async with member("a", peers, tmp_path, voters=["a"]) as a:
                await a.run()
        async with group(peers, tmp_path, "a") as [a]:
            assert await values(a).get("colour") == "green"


async def test_lone_voter_adds_only_its_peers(tmp_path):
    async with group(peers_named("a"), tmp_path) as [node]:
        with pytest.raises(ConfigurationError, match="Add it to peers"):
            await node.raft.add_node(NodeId("b"), "127.0.0.1:1")


async def test_fourth_node_joins_a_running_group(tmp_path):
    peers = peers_named("a", "b", "c", "d")
    async with group({name: peers[name] for name in "abc"}, tmp_path) as nodes, member("d", peers, tmp_path) as new:
        await values(nodes[0]).put("colour", "green")
        assert not is_ready(new)
        [leader] = [node for node in nodes if node.raft.is_leader()]
        await leader.raft.add_node(NodeId("d"), peers["d"])
        await until(lambda: is_ready(new))
        assert await values(new).get("colour") == "green"


async def test_readiness_ends_without_a_majority_and_returns_with_it(tmp_path):
    peers = peers_named("a", "b")
    async with member("a", peers, tmp_path) as node:
        for _ in range(2):
            await until(lambda: not is_ready(node))
            async with member("b", peers, tmp_path):
                await until(lambda: is_ready(node))


@pytest.mark.parametrize("is_cancelled", [False, True])
async def test_leader_that_stops_hands_over(tmp_path, is_cancelled):
    peers, stops, ended = peers_named("a", "b", "c"), {}, []
    nodes = {name: member(name, peers, tmp_path) for name in peers}

    async def run(name, task_status):
        left, scope = anyio.Event(), anyio.CancelScope()
        stops[name] = scope.cancel if is_cancelled else left.set
        with scope:
            async with nodes[name]:
                task_status.started()
                await left.wait()
        ended.append([other for other, node in nodes.items() if node.raft.is_leader()])

    async with anyio.create_task_group() as tasks:
        for name in peers:
            await tasks.start(run, name)
        for name, node in nodes.items():
            await node.wait_ready()
            await values(node).put(name, 1)
        leader = (await nodes["a"].raft.wait_leader()).key
        stops[leader]()
        await until(lambda: ended)
        [successor] = ended[0]
        assert successor != leader
        tasks.cancel_scope.cancel()


async def test_leader_keeps_its_term_while_it_stops_if_the_others_are_no_majority(tmp_path):
    async with group(peers_named("a", "b"), tmp_path) as nodes:
        [leader] = [node for node in nodes if node.raft.is_leader()]
        term = leader.raft.get_current_term()
        await leader.aclose()
        assert leader.raft.get_current_term() == term


async def test_removed_node_is_not_ready_and_its_error_says_why(tmp_path, monkeypatch):
    monkeypatch.setattr("orbit_net._transports.raft.member.duties._ELECTIONS", 10**9)
    async with group(peers_named("a", "b", "c"), tmp_path) as nodes:
        leader, removed, _ = sorted(nodes, key=lambda node: not node.raft.is_leader())
        await leader.raft.remove_node(removed.raft.node_id)
        await until(lambda: not is_ready(removed) and removed.raft.get_leader() is None)
        with pytest.raises(NotLeader, match="has been removed"):
            await values(removed).put("colour", "green")


async def test_survivor_is_forced_to_be_a_new_group_and_grows_again(tmp_path):
    peers = peers_named("a", "b", "c")
    async with group(peers, tmp_path) as nodes:
        await values(nodes[1]).put("colour", "green")
    for name in "ac":
        shutil.rmtree(tmp_path / name)
    (tmp_path / "b.toml").write_text(f"[node]\nname = 'b'\ndata = '{tmp_path / 'b'}'\n", "utf-8")
    command = ["members", "force-new-cluster", "--config", str(tmp_path / "b.toml")]
    assert await anyio.to_thread.run_sync(main, command) == 0
    async with group(peers, tmp_path, "b") as [survivor], member("a", peers, tmp_path) as new:
        await survivor.raft.add_node(NodeId("a"), peers["a"])
        await new.wait_ready()
        assert await values(new).get("colour") == "green"


async def test_forcing_a_new_group_gives_the_log_to_the_configured_name(tmp_path):
    storage = DurableStorage(tmp_path / "b" / "raft")
    async with RaftMember(
        NodeId("a"), {NodeId("a"): "127.0.0.1:50051"}, state_machine=KeyValueStore(), storage=storage
    ) as old:
        await values(old).put("colour", "green")
    (tmp_path / "b.toml").write_text(f"[node]\nname = 'b'\ndata = '{tmp_path / 'b'}'\n", "utf-8")
    command = ["members", "force-new-cluster", "--config", str(tmp_path / "b.toml")]
    assert await anyio.to_thread.run_sync(main, command) == 0
    async with group(peers_named("b"), tmp_path) as [new]:
        assert await values(new).get("colour") == "green"
