"""A program changes the members and the leader of its group by name, on any ``EmbeddedNode``."""

import pytest

from orbit_net.errors import ConfigurationError, NotLeader, OutcomeUnknown, ProposalDropped
from orbit_net.health import ServingStatus
from orbit_net.interceptors import BearerAuthentication
from orbit_net.model import NodeId
from orbit_net.raft import DurableStorage, KeyValueStore, NodeLeave, RaftMember, ReplicatedKeyValue
from support.embedded_nodes import member, peers_named, running, secret
from support.replicated_nodes import bank
from support.settle import until

pytestmark = [pytest.mark.anyio, pytest.mark.slow]


async def reject(token):
    return None


CLOSED = {"security": secret(authorize=lambda call: "closed"), "authenticate": BearerAuthentication(reject)}
"""Rules for clients, which a node's own program is not subject to."""


def group(peers, root, names="abc", **options):
    founders = {name: peers[name] for name in names}
    return running(member(name, founders, root, **options) for name in names)


def voters(node):
    return "".join(voter.key for voter in node.raft.get_cluster_nodes())


@pytest.mark.parametrize("options", [{}, CLOSED], ids=["open", "secured"])
async def test_follower_changes_the_leader_and_the_members_and_sees_each_change(tmp_path, options):
    peers = peers_named(*"abcd")
    async with group(peers, tmp_path, **options) as [a, b, c], member("d", peers, tmp_path, **options) as d:
        for target in ("b", "default:c", NodeId("a"), "a"):
            await c.raft.transfer_leadership(target)
            assert target in (c.raft.get_leader(), c.raft.get_leader().key, str(c.raft.get_leader()))
        assert a.raft.is_leader()

        as_learner = await b.raft.add_node("d", peers["d"], learner=True)
        assert b.raft.status().membership.learners == {"default:d"}
        as_voter = await b.raft.add_node("d", peers["d"])
        assert (as_learner < as_voter == a.raft.status().commit, voters(b)) == (True, "abcd")
        await d.wait_ready()

        moved = peers["c"].replace("127.0.0.1", "localhost")
        await d.raft.move_node("c", moved)
        assert dict(d.raft.status().membership.addresses)["default:c"] == moved
        await d.raft.remove_node("a")  # the leader
        await b.raft.propose(NodeLeave(NodeId("c")))
        assert voters(b) == "bd"
        await ReplicatedKeyValue(d.raft).put("colour", "green")


async def test_follower_removes_itself_and_can_then_change_nothing(tmp_path):
    async with group(peers_named(*"abc"), tmp_path, security=secret()) as [a, b, _]:
        await a.raft.transfer_leadership("a")
        await b.raft.remove_node("b")
        with pytest.raises((ProposalDropped, NotLeader)):
            await b.raft.remove_node("c", timeout=1)
        assert voters(a) == "ac"
        await until(lambda: b.health.get("readiness") is ServingStatus.NOT_SERVING)


@pytest.mark.parametrize("caller", ["a", "b"], ids=["leader", "follower"])
async def test_each_node_raises_the_errors_of_the_leader(tmp_path, caller):
    peers = peers_named(*"abd")
    async with group(peers, tmp_path, "ab") as nodes:
        raft = nodes["ab".index(caller)].raft
        await raft.transfer_leadership("a")
        with pytest.raises(ProposalDropped, match="already a voter"):
            await raft.add_node("b", peers["b"])
        with pytest.raises(ProposalDropped, match="default:x: it is not a member"):
            await raft.remove_node("x")
        with pytest.raises(ProposalDropped, match="default:x: it is not another voter"):
            await raft.transfer_leadership("x")
        with pytest.raises(ConfigurationError, match="70000"):
            await raft.add_node("d", "127.0.0.1:70000")
        for name, address in (("", peers["d"]), (7, peers["d"]), ("d", None)):
            with pytest.raises(ConfigurationError, match=r"node_id|address"):
                await raft.add_node(name, address)
        assert raft.status().membership.members == {"default:a", "default:b"}

        with pytest.raises(OutcomeUnknown, match="stays a learner"):
            await raft.add_node("d", peers["d"], timeout=0.5)
        async with member("d", peers, tmp_path):
            await raft.add_node("d", peers["d"])
        assert voters(nodes[0]) == "abd"


async def test_transfer_without_a_target_stays_on_its_node(tmp_path):
    async with group(peers_named("a", "b"), tmp_path, "ab") as [a, b]:
        await b.raft.transfer_leadership("a")
        with pytest.raises(NotLeader):
            await b.raft.transfer_leadership()
        assert a.raft.is_leader()
        await a.raft.transfer_leadership()
        await until(b.raft.is_leader)


async def test_change_waits_for_the_next_leader_and_fails_without_one(tmp_path):
    peers = peers_named(*"abc")
    async with member("a", peers, tmp_path) as a:
        async with member("b", peers, tmp_path):
            async with running([member("c", peers, tmp_path)]) as [c]:
                await a.raft.transfer_leadership("c")
                await ReplicatedKeyValue(a.raft).put("colour", "green")
                c.server.close()
                await c.raft.aclose()  # no hand-over
            await a.raft.remove_node("c")
            assert voters(a) == "ab"
        await until(lambda: a.raft.get_leader() is None)
        with pytest.raises(NotLeader):
            await a.raft.remove_node("b", timeout=0.2)
        assert voters(a) == "ab"


async def test_leader_that_cannot_take_a_forwarded_change_is_named_and_takes_a_name_itself(tmp_path):
    peers = peers_named("a", "b")
    addresses = {NodeId(name): address for name, address in peers.items()}
    storage = DurableStorage(tmp_path / "bare")
    bare = RaftMember(NodeId("b"), addresses, state_machine=KeyValueStore(), storage=storage)
    async with bare, bare.server() as server, member("a", peers, tmp_path) as a:
        await server.listen(peers["b"])
        await a.wait_ready()
        await bare.wait_ready()
        if a.raft.is_leader():
            await a.raft.transfer_leadership("b")
        with pytest.raises(NotLeader) as raised:
            await a.raft.remove_node("a")
        assert raised.value.leader_id == NodeId("b")
        await bare.raft.transfer_leadership("a")
        await until(a.raft.is_leader)


async def test_node_with_an_empty_address_is_refused_and_leaves_no_learner(tmp_path):
    async with bank(tmp_path) as nodes:
        for node in nodes.nodes.values():
            with pytest.raises(ConfigurationError, match="cannot add default:z: its address is empty"):
                await node.raft.add_node("z", "")
        assert not nodes.nodes[await nodes.leader()].raft.status().membership.learners
