"""Raft between nodes of ours and of Orbit-RS, on the wire."""

from contextlib import AsyncExitStack, asynccontextmanager
from dataclasses import replace

import anyio
import pytest

from orbit_net.client import Channel
from orbit_net.errors import ConfigurationError, NotLeader, ProposalDropped
from orbit_net.model import NodeId
from orbit_net.proto.orbit.consensus import AppendEntriesRequestProto
from orbit_net.proto.orbit.consensus.services import RaftConsensusBase, RaftConsensusStub
from orbit_net.raft import RaftConsensus, RaftService
from support.orbit_rs import OrbitRsNode
from support.raftmembers import CONFIG, running, stand
from support.settle import until

pytestmark = pytest.mark.anyio

VERSIONS = pytest.mark.parametrize("version", ["old", "new"])


@asynccontextmanager
async def mixed(ours, theirs, version, config=CONFIG):
    """Give our nodes ``ours`` and Orbit-RS's ``theirs`` in one cluster, names of one letter each."""
    async with AsyncExitStack() as stack:
        peers = [await stack.enter_async_context(OrbitRsNode(version, name)) for name in theirs]
        async with running("") as cluster:
            for name in ours:
                member = await cluster.start(name, ours + theirs, config=config)
                for peer in peers:
                    member.transport.update_node_address(NodeId(peer.name), peer.target)
            yield cluster, peers


@pytest.mark.slow(all_loops=True)
@VERSIONS
async def test_two_native_nodes_commit_with_one_orbit_rs_member(version, caplog):
    async with mixed("ab", "x", version) as (cluster, [peer]):
        leader = await cluster.leader()
        await leader.kv.put("k", 1)
        assert await leader.kv.get("k") == 1
        await until(lambda: leader.consensus.logless == {"default:x"})
        said = [r.message for r in caplog.records if r.levelname == "WARNING" and "persist no log" in r.message]
        assert any("Of default:a, default:b, 2 must be up" in text for text in said), said
        await until(lambda: '{"Put":{"key":"k","value":1}}' in peer.consensus.commands)


@pytest.mark.slow(all_loops=True)
@VERSIONS
@pytest.mark.parametrize("theirs", ["x", "xy"])
async def test_raft_commits_nothing_unless_a_majority_has_a_durable_log(theirs, version, caplog):
    async with mixed("a", theirs, version) as (cluster, _):
        node = cluster["a"]
        stand(node.consensus)
        names = {str(NodeId(name)) for name in theirs}
        await until(lambda: node.consensus.logless == names)
        assert not node.consensus.is_leader()
        for verb in (node.kv.put("k", 1), node.consensus.read_index(), node.consensus.remove_node(NodeId("x"))):
            with pytest.raises(ProposalDropped, match=", ".join(sorted(names))):
                await verb
        assert node.store.values == {}
        [record] = [r for r in caplog.records if getattr(r, "members_without_log", None) == sorted(names)]
        assert record.levelname == "WARNING"
        assert "no leader can be elected" in record.message
        assert "RaftConfig.trusted" in record.message


@VERSIONS
async def test_orbit_rs_node_cannot_be_promoted_from_learner_to_voter(version):
    async with mixed("a", "", version) as (cluster, _), OrbitRsNode(version, "x") as peer:
        leader = await cluster.leader()
        with pytest.raises(ProposalDropped, match="default:x persists no log"):
            await leader.consensus.add_node(NodeId("x"), peer.target)
        await leader.kv.put("k", 1)
        assert leader.consensus.get_cluster_nodes() == [NodeId("a")]
        assert leader.consensus.status().membership.learners == {"default:x"}


@pytest.mark.slow
@VERSIONS
async def test_orbit_rs_candidate_is_never_elected(version):
    async with mixed("a", "x", version) as (cluster, [peer]):
        node = cluster["a"]
        peer.consensus.raft.peers = ("default:a",)
        peer.consensus.addresses = {"default:a": node.address}
        async with anyio.create_task_group() as tasks:
            tasks.start_soon(peer.consensus.run)
            await until(lambda: node.consensus.get_current_term() > 2)
            tasks.cancel_scope.cancel()
        assert node.consensus.get_leader() is None
        assert node.consensus.logless == {"default:x"}


@pytest.mark.slow(all_loops=True)
@VERSIONS
async def test_trusted_orbit_rs_leader_is_followed_and_proposals_get_not_leader(version):
    async with mixed("a", "x", version, replace(CONFIG, trusted=[NodeId("x")])) as (cluster, [peer]):
        node = cluster["a"]
        peer.consensus.raft.peers = ("default:a",)
        peer.consensus.addresses = {"default:a": node.address}
        async with anyio.create_task_group() as tasks:
            tasks.start_soon(peer.consensus.run)
            await until(lambda: node.consensus.get_leader() == NodeId("x"))
            with pytest.raises(NotLeader):
                await node.kv.put("k", 1)
            tasks.cancel_scope.cancel()
        assert node.store.values == {}


async def test_proposal_is_dropped_while_an_untrusted_orbit_rs_node_leads(caplog):
    async with running("") as cluster:
        node = await cluster.start("a", "axy")
        async with Channel(node.address) as channel:
            await RaftConsensusStub(channel).append_entries(AppendEntriesRequestProto(term=5, leader_id="(default:x)"))
        with pytest.raises(ProposalDropped, match="leader default:x"):
            await node.kv.put("k", 1)
        assert node.consensus.logless == {"default:x"}
        assert "persist no log: default:x" in caplog.text


async def test_raft_transport_with_a_part_of_the_trait_is_rejected():
    class Part:
        async def send_vote_request(self, target, request): ...
        async def send_append_entries(self, target, request): ...

    async with RaftConsensus(NodeId("a"), [NodeId("a")]) as consensus:
        with pytest.raises(ConfigurationError, match=r"Part is not a RaftTransport: .* broadcast_heartbeat"):
            await consensus.start(Part())


async def test_raft_nodes_elect_and_commit_over_unary_rpcs_without_the_streaming_rpc(monkeypatch):
    """The election starts with a pre-vote, as it does after a timeout."""
    monkeypatch.setattr(RaftService, "exchange", RaftConsensusBase.exchange)
    async with running("abc") as cluster:
        node = cluster["a"]
        node.consensus._node.driver.core._campaign()
        await until(node.consensus.is_leader)
        await node.kv.put("k", 1)
        assert all(peer.legacy for peer in node.transport._peers.values())
        assert not any(member.consensus.logless for member in cluster)
