"""Removing a node, handing over, and the values and errors that a caller gets."""

import pickle
from collections import Counter, OrderedDict, defaultdict, deque
from contextlib import suppress
from copy import deepcopy
from dataclasses import replace
from itertools import count

import anyio
import pytest

from orbit_net.errors import NotLeader, OutcomeUnknown, ProposalDropped, RaftError, StorageError
from orbit_net.raft import (
    AppendEntriesRequest,
    GrpcRaftTransport,
    KeyValueStore,
    MemoryStorage,
    RaftConsensus,
    ReplicatedKeyValue,
    UserCommand,
    VoteRequest,
)
from support.raft_in_memory import (
    CONFIG,
    A,
    B,
    C,
    D,
    Disk,
    ForwardingTransport,
    eventually,
    memory_cluster,
    warnings_of,
)

pytestmark = [pytest.mark.anyio, pytest.mark.usefixtures("virtual_time")]

FORWARDING = replace(CONFIG, forward=True)


async def key_value_cluster(cluster):
    for node in (A, B, C):
        await cluster.start(node, state_machine=KeyValueStore())
    leader = await cluster.leader()
    return ReplicatedKeyValue(leader, cluster.machines[leader.node_id])


async def test_editing_a_value_that_was_read_changes_no_replica():
    async with memory_cluster(()) as cluster:
        values = await key_value_cluster(cluster)
        await values.put("pool", {"workers": [["w1"]]})
        edited = await values.get("pool")
        edited["workers"][0].append("w2")
        assert await values.compare_and_set("pool", {"workers": [["w1"]]}, edited)
        await eventually(lambda: all(each.values["pool"] == edited for each in cluster.machines.values()))


async def test_editing_a_deleted_value_changes_no_snapshot_that_is_being_written():
    async with memory_cluster(()) as cluster:
        values = await key_value_cluster(cluster)
        await values.put("pool", ["w1"])
        pieces = cluster.machines[(await cluster.leader()).node_id].snapshot_pieces()
        (await values.delete("pool")).append("w2")
        assert b"w2" not in b"".join(pieces)


async def test_value_of_a_subclass_is_copied_with_its_types_and_any_depth():
    deep = []
    for _ in range(5_000):
        deep = [deep]
    async with memory_cluster(()) as cluster:
        values = await key_value_cluster(cluster)
        stored = {"members": {1, 2}, "lock": anyio.Lock(), "deep": deep}
        cluster.machines[(await cluster.leader()).node_id].values["own"] = stored
        found = await values.get("own")
        found["members"].add(3)
        assert (stored["members"], found["lock"]) == ({1, 2}, stored["lock"])
        assert found["deep"][0] is not deep[0]


async def test_editing_a_standard_collection_of_a_subclass_changes_no_replica():
    stored = OrderedDict(queue=deque([[1], [2]], maxlen=3), groups=defaultdict(list), counts=Counter(a=1))
    before = deepcopy(stored)
    async with memory_cluster(()) as cluster:
        values = await key_value_cluster(cluster)
        cluster.machines[(await cluster.leader()).node_id].values["own"] = stored
        found = await values.get("own")
    assert repr(found) == repr(stored)
    found.move_to_end("queue")
    found["queue"].popleft().append(3)
    found["groups"]["new"].append(4)
    found["counts"].update("ab")
    assert stored == before


@pytest.mark.parametrize("named", ["follower", "leader"])
async def test_removal_of_a_healthy_node_is_refused_while_another_is_down(named):
    async with memory_cluster() as cluster:
        leader, (healthy, down) = await cluster.leader(), cluster.followers()
        await cluster.stop(down)
        with pytest.raises(ProposalDropped, match=f"no majority without {down}"):
            await leader.remove_node(healthy if named == "follower" else leader.node_id)
        await leader.propose(UserCommand(1))
        await leader.remove_node(down)
        assert set(leader.get_cluster_nodes()) == {healthy, leader.node_id}


async def test_removal_waits_for_a_voter_that_restarts_within_the_timeout():
    async with memory_cluster() as cluster, anyio.create_task_group() as tasks:
        leader, (healthy, down) = await cluster.leader(), cluster.followers()
        await cluster.stop(down)
        tasks.start_soon(leader.remove_node, healthy)
        await anyio.sleep(2)
        await cluster.start(down)
        await eventually(lambda: healthy not in leader.get_cluster_nodes())


async def test_concurrent_removals_do_not_cost_the_majority_together():
    outcomes = []

    async def remove(node):
        try:
            outcomes.append(await leader.remove_node(node) > 0)
        except ProposalDropped:
            outcomes.append(False)

    async with memory_cluster((A, B, C, D)) as cluster:
        leader, (down, *healthy) = await cluster.leader(), cluster.followers()
        await cluster.stop(down)
        async with anyio.create_task_group() as tasks:
            for node in healthy:
                tasks.start_soon(remove, node)
        assert sorted(outcomes) == [False, True]
        await leader.propose(UserCommand(1))


@pytest.mark.parametrize("down", [0, 1])
async def test_transfer_without_a_target_passes_over_a_voter_that_is_down(down):
    async with memory_cluster() as cluster:
        leader, followers = await cluster.leader(), cluster.followers()
        await cluster.stop(followers.pop(down))
        await anyio.sleep(2 * CONFIG.heartbeat_interval)
        with anyio.fail_after(CONFIG.election_timeout[0] / 2):
            await leader.transfer_leadership()
            assert (await cluster.leader()).node_id == followers[0]


async def test_transfer_without_a_target_names_the_lack_of_another_voter():
    async with memory_cluster((A,)) as cluster:
        with pytest.raises(ProposalDropped, match="no other voter"):
            await cluster.nodes[A].transfer_leadership()


async def test_call_that_refuses_forwarding_succeeds_only_on_the_leader():
    async with memory_cluster(config=FORWARDING, transport=ForwardingTransport) as cluster:
        leader, follower = await cluster.leader(), cluster.nodes[cluster.followers()[0]]
        applied = await leader.propose(UserCommand(1), forward=False)
        assert await leader.read_index(forward=False) >= applied.index
        for call in (follower.propose(UserCommand(2), forward=False), follower.read_index(forward=False)):
            with pytest.raises(NotLeader) as caught:
                await call
            assert "forwarding" not in str(caught.value)
        cluster.isolated.add(leader.node_id)
        with pytest.raises((NotLeader, OutcomeUnknown)):
            await leader.read_index(forward=False, timeout=30)


class DiskFull(StorageError):
    def __init__(self, path, free):
        super().__init__(f"{path} has {free} bytes left")
        self.path = path


@pytest.mark.parametrize("config", [CONFIG, FORWARDING], ids=["direct", "forwarding"])
@pytest.mark.parametrize("error", [OSError("no space"), DiskFull("/data", 0)], ids=["built-in", "own class"])
async def test_proposal_that_outlives_its_storage_has_an_unknown_outcome(config, error):
    def fail(*arguments):
        raise error

    async with memory_cluster(config=config) as cluster:
        leader, [follower, _] = await cluster.leader(), cluster.followers()
        cluster.disks[leader.node_id].persist = fail
        with pytest.raises(OutcomeUnknown, match="may still apply") as caught:
            await leader.propose(UserCommand(1))
        for same in (caught.value, pickle.loads(pickle.dumps(caught.value))):
            assert isinstance(same, OutcomeUnknown)
            assert isinstance(same, StorageError)
        with pytest.raises(StorageError) as stopped:
            await leader.wait_stopped()
        assert not isinstance(stopped.value, OutcomeUnknown)
        assert caught.value.__cause__ is stopped.value
        await eventually(lambda: cluster.machines[follower].items == [1])


class ReadOnly(dict):
    def __setitem__(self, key, value):
        raise TypeError("read-only")


async def test_value_that_a_subclass_has_made_immutable_can_be_read_and_deleted():
    async with memory_cluster(()) as cluster:
        values = await key_value_cluster(cluster)
        value = ReadOnly(inner=ReadOnly(count=1))
        cluster.machines[(await cluster.leader()).node_id].values["key"] = value
        assert (await values.get("key"), await values.delete("key")) == (value, value)


@pytest.mark.parametrize(("own_address", "warns"), [("0.0.0.0:7000", True), ("127.0.0.1:7000", False)])
async def test_add_node_warns_of_a_founder_whose_address_cannot_be_shared(own_address, warns, caplog):
    async with RaftConsensus(A, [A], CONFIG, storage=MemoryStorage()) as founder:
        await founder.start(GrpcRaftTransport(A, {A: own_address}))
        await founder.wait_leader()
        await founder.add_node(B, "127.0.0.1:9", learner=True)
    assert any("move_node()" in text and str(A) in text for text in warnings_of(caplog)) is warns


async def test_logless_member_whose_campaigns_end_each_election_is_named(caplog):
    async with memory_cluster(()) as cluster:
        node = await cluster.start(A, storage=Disk())
        for term in range(10, 110, 10):
            await eventually(lambda: node.status().role.name != "FOLLOWER")
            node.receive(replace(VoteRequest(term, str(C), str(A), 0, 0), keeps_log=False))
            await anyio.sleep(0.1)
    [warning] = [text for text in warnings_of(caplog) if "campaigns" in text]
    assert str(C) in warning


@pytest.mark.slow
@pytest.mark.parametrize("disturbance", ["election", "transfer"])
async def test_forwarded_commands_that_are_sent_again_keep_their_order(disturbance):
    async def disturb():
        await anyio.sleep(0.5)
        cluster.isolated.add(leader.node_id if disturbance == "election" else other)
        with suppress(ProposalDropped):
            if disturbance == "transfer":
                await leader.transfer_leadership(other)

    async def propose():
        await cluster.nodes[proposer].propose(UserCommand(next(numbers)), timeout=60)

    async with memory_cluster(config=FORWARDING, transport=ForwardingTransport) as cluster:
        leader, (proposer, other), numbers = await cluster.leader(), cluster.followers(), count()
        async with anyio.create_task_group() as tasks:
            tasks.start_soon(disturb)
            for _ in range(100):
                tasks.start_soon(propose)
                await anyio.sleep(0.05)
        assert cluster.machines[proposer].items == list(range(100))


@pytest.mark.parametrize("config", [CONFIG, FORWARDING], ids=["direct", "forwarding"])
async def test_first_leader_that_is_cut_off_with_a_proposal_is_waited_for(config):
    async with memory_cluster((), config=config, transport=ForwardingTransport) as cluster:
        cluster.drops = lambda message: isinstance(message, AppendEntriesRequest)
        for node in (A, B, C):
            await cluster.start(node)
        [first] = await eventually(lambda: [raft for raft in cluster.nodes.values() if raft.is_leader()])
        cluster.isolated.add(first.node_id)
        cluster.drops = lambda message: False
        followers = cluster.followers()
        with pytest.raises(RaftError):
            await first.propose(UserCommand(1), timeout=10)
        for node in followers:  # they have seen no log, as if the others could not be reached
            await cluster.stop(node)
            await cluster.start(node, storage=Disk())
        await anyio.sleep(60)
        assert not any(raft.is_leader() for raft in cluster.nodes.values())
        cluster.isolated.clear()
        await (await cluster.leader()).propose(UserCommand(2))
        await eventually(lambda: all(machine.items == [2] for machine in cluster.machines.values()))


@pytest.mark.parametrize("later", ["remove_node", "add_node", "transfer_leadership"])
async def test_call_does_not_overtake_a_removal_that_waits_for_its_check(later):
    async with memory_cluster((A, B, C, D)) as cluster, anyio.create_task_group() as tasks:
        leader, (removed, other, _) = await cluster.leader(), cluster.followers()
        cluster.drops = lambda message: True
        tasks.start_soon(leader.remove_node, removed)
        await anyio.sleep(0.05)
        arguments = (removed, "127.0.0.1:1") if later == "add_node" else (other,)
        tasks.start_soon(getattr(leader, later), *arguments)
        await anyio.sleep(0.05)
        cluster.drops = lambda message: False
        await anyio.sleep(10)
        left = {"remove_node": 2, "add_node": 4, "transfer_leadership": 3}[later]
        assert len((await cluster.leader()).get_cluster_nodes()) == left


@pytest.mark.slow
async def test_first_proposals_are_neither_dropped_nor_overtaken_by_a_transfer():
    async with memory_cluster(()) as cluster:
        cluster.drops = lambda message: isinstance(message, AppendEntriesRequest)
        for node in (A, B, C):
            await cluster.start(node)
        [first] = await eventually(lambda: [raft for raft in cluster.nodes.values() if raft.is_leader()])
        async with anyio.create_task_group() as tasks:
            for _ in range(2):  # together more than the queue of requests holds
                for _ in range(2_100):
                    tasks.start_soon(first.propose, UserCommand(1))
                await anyio.sleep(0.01)
            tasks.start_soon(first.transfer_leadership)
            await anyio.sleep(0.01)
            cluster.drops = lambda message: False
        assert len(cluster.machines[first.node_id].items) == 4_200
