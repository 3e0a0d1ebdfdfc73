"""Empty nodes do not found a second cluster, and a node of another cluster stops."""

import logging
from dataclasses import replace

import anyio
import pytest
from grpclib.exceptions import GRPCError

from orbit_net._transports.raft.core.cluster_id import with_latest_id
from orbit_net._transports.raft.core.membership import hinted, hints_of
from orbit_net._transports.raft.core.messages import HardState, Snapshot
from orbit_net.errors import RaftError
from orbit_net.model import NodeId
from orbit_net.raft import Entry, Membership, MemoryStorage, Role, VoteResponse
from orbit_net.security import ClusterSecret, ClusterSecurity
from support.raftmembers import running, stand
from support.raftnet import CONFIG, Net
from support.settle import until

ROUND = CONFIG.election_ticks + CONFIG.election_spread
SILENCE = 20 * CONFIG.election_ticks


def survivor_and_two_empty_nodes(config=CONFIG):
    """Return a cluster whose node a has a committed command, and whose nodes b and c have lost their disks."""
    net = Net(3, config=config)
    net.found()
    net.elect("a").propose(b"precious")
    net.tick(5)
    net.nodes["a"].restart()
    for name in "bc":
        net.nodes[name].wipe(Membership.of("abc"))
    return net


def pre_vote(net, name, *voters):
    """Start an election on a node, and deliver the responses of these voters only."""
    net[name]._campaign()
    for request in net.nodes[name].collect():
        if request.target in voters:
            net[request.target].step(request)
            for response in net.nodes[request.target].collect():
                net[name].step(response)


@pytest.mark.parametrize("config", [CONFIG, replace(CONFIG, pre_vote=False)], ids=["pre-vote", "no pre-vote"])
def test_wiped_raft_majority_waits_for_the_surviving_member_and_replicates_its_log(config):
    net = survivor_and_two_empty_nodes(config)
    pre_vote(net, "b", "c")
    assert net["b"].role is Role.PRE_CANDIDATE
    net.tick(SILENCE, "b", "c")
    assert net.leader() is None
    net.tick(5 * ROUND)
    assert [node.applied for node in net.nodes.values()] == [[b"precious"]] * 3


def test_empty_raft_node_that_has_seen_a_peers_log_never_bootstraps_a_cluster():
    net = survivor_and_two_empty_nodes()
    pre_vote(net, "b", "a")
    net.isolate("a")
    net.tick(2 * SILENCE)
    assert [net[name].log.last_index for name in "bc"] == [0, 0]


def test_rejection_by_a_node_that_does_not_report_its_log_prevents_bootstrap():
    """Orbit-RS does not set ``has_log``."""
    net = survivor_and_two_empty_nodes()
    pre_vote(net, "b", "c")
    net["b"].step(VoteResponse(0, "a", "b", granted=False, pre_vote=True))
    assert net["b"].role is Role.PRE_CANDIDATE


def test_raft_cluster_bootstraps_again_after_every_member_loses_its_log():
    net = survivor_and_two_empty_nodes()
    net.tick(2 * ROUND, "b", "c")
    net.nodes["a"].wipe(Membership.of("abc"))
    net.tick(5 * ROUND)
    assert net.leader().log.commit == 1


def test_new_raft_cluster_is_not_founded_without_a_node_that_is_reported_unreachable():
    net = Net(3)
    net.found()
    net.isolate("c")
    pre_vote(net, "a", "b")
    net["a"].report_unreachable("c")
    net.tick(2 * SILENCE)
    assert net.leader() is None


def test_node_founds_no_cluster_while_a_check_outside_raft_holds_it():
    net = Net(1, config=CONFIG)
    net.nodes["a"].wipe(Membership.of("a"))
    net["a"].bootstrap.hold()
    net.tick(5 * ROUND)
    assert net.leader() is None
    net["a"].bootstrap.release()
    net.tick(5 * ROUND)
    assert net.leader() is not None


def test_listed_raft_node_that_waits_to_be_added_does_not_prevent_bootstrap():
    net = Net(3)
    net.found()
    net.nodes["c"].wipe(Membership())
    assert net.elect("a").log.commit == 1


def test_first_leader_gives_a_migrated_log_a_cluster_id():
    net = Net(3, logs=[[Entry(1, 1, b"old")]] * 3)
    number = net.elect("a").cluster_id.number
    assert number
    net.elect("b")
    assert {net[name].cluster_id.number for name in "abc"} == {number}


# --- over gRPC -----------------------------------------------------------------------------------

SECURITIES = pytest.mark.parametrize(
    "security", [None, ClusterSecurity(secret=ClusterSecret("what the nodes know"))], ids=["open", "secret"]
)
FOUNDED, MIGRATED = 7, 2**63 + 7


def stored(*entries, term=1):
    """Return the storage of a member of a, b and c. An entry is the cluster ID that it sets, or None for a no-op."""
    members = Membership.of(f"default:{name}" for name in "abc")
    log = [
        Entry(term, index, membership=cluster and replace(members, cluster=cluster))
        for index, cluster in enumerate(entries, 1)
    ]
    storage = MemoryStorage()
    storage.load()
    storage.persist(HardState(term), Snapshot(membership=members), log)
    return storage


@pytest.mark.anyio
@pytest.mark.slow
@SECURITIES
@pytest.mark.parametrize("entries", [(FOUNDED, None), (None, MIGRATED)], ids=["founded", "migrated"])
async def test_node_stops_when_its_members_have_another_cluster_id(entries, security, caplog):
    """Nodes b and c have the log of another cluster with the same names."""
    async with running("", security=security) as cluster:
        for name in "bc":
            await cluster.start(name, "abc", storage=stored(FOUNDED + 1, None), security=security)
        leader = await cluster.leader()
        await leader.kv.put("x", 1)
        storage = stored(*entries)
        before = storage.load().entries
        old = (await cluster.start("a", "abc", storage=storage, security=security)).consensus
        await until(lambda: old.recognition.refused)
        old._node.driver.core._campaign()
        with pytest.raises(RaftError, match="cluster ID mismatch: the members default:b, default:c belong to another"):
            await old.wait_stopped()
        assert storage.load().entries == before
        assert any(record.levelno == logging.ERROR and "mismatch" in record.message for record in caplog.records)
        with pytest.raises(GRPCError):
            await old.ask(None)
        await leader.kv.put("x", 2)


@pytest.mark.anyio
@pytest.mark.slow
@SECURITIES
@pytest.mark.parametrize(
    ("others", "term", "own"),
    [((FOUNDED + 1,), 2, (FOUNDED,)), ((None,), 1, (None, MIGRATED, None))],
    ids=["founded", "migrated"],
)
async def test_cluster_id_that_was_never_committed_is_replaced(others, term, own, security):
    """Leader a failed before it had replicated the ID that it generated."""
    async with running("") as cluster:
        for name in "bc":
            await cluster.start(name, "abc", storage=stored(*others, term=term), security=security)
        leader = await cluster.leader()
        await leader.kv.put("x", 1)
        late = await cluster.start("a", "abc", storage=stored(*own), security=security)
        await until(lambda: late.store.values == {"x": 1})
        assert late.consensus.status().membership.cluster == leader.consensus.status().membership.cluster


@pytest.mark.anyio
@pytest.mark.slow
async def test_empty_nodes_join_the_surviving_member_instead_of_bootstrapping(caplog):
    async with running("") as cluster:
        survivor = await cluster.start("a", "abc", storage=stored(FOUNDED, None))
        empty = [(await cluster.start(name, "abc")).consensus for name in "bc"]
        core = empty[0]._node.driver.core
        for _ in range(20 * core.config.election_ticks):
            core.timer.tick(leads=False)
        await until(lambda: "does not found a cluster, because default:a has one" in caplog.text)
        stand(survivor.consensus)
        with anyio.fail_after(30):
            assert [await node.wait_leader() for node in empty] == [NodeId("a")] * 2
        await until(lambda: all(node.status().membership.cluster == FOUNDED for node in empty))


def test_forced_log_gets_the_latest_id_wherever_it_has_one_and_keeps_its_hints():
    def members(number):
        return hinted(replace(Membership.of("a"), cluster=number), [("a", "here")])

    entries = [Entry(1, 1, membership=members(7)), Entry(1, 2, b"x"), Entry(2, 3, membership=members(9))]
    unforced = entries[:2]
    assert with_latest_id(Snapshot(), unforced)[1] is unforced

    snapshot, renewed = with_latest_id(Snapshot(membership=members(0)), entries)
    assert snapshot.membership.cluster == 0
    assert renewed == entries
    assert [entry.membership and entry.membership.cluster for entry in renewed] == [9, None, 9]
    assert hints_of(renewed[0].membership) == (("a", "here"),)
