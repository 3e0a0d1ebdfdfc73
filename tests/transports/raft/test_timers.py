"""The timing of heartbeats and elections: on a busy host, after a pause or an outage, and while idle."""

import time
from random import Random

import anyio
import pytest
from anyio.lowlevel import checkpoint

from orbit_net.raft import AppendEntriesRequest, CoreConfig, MemoryStorage, RaftConfig, UserCommand, VoteRequest
from support.keyspace_cluster import keyspace_cluster
from support.raft_in_memory import A, B, C, MessageTransport, eventually, memory_cluster
from support.timeouts import HANG

pytestmark = pytest.mark.anyio
virtual = pytest.mark.usefixtures("virtual_time")

FAST = RaftConfig(tick=0.001, heartbeat_interval=0.01, election_timeout=(0.05, 0.06), proposal_timeout=HANG)


def record_messages(cluster):
    sent = []
    cluster.drops = sent.append
    return sent


async def test_busy_leader_sends_heartbeats_by_the_clock():
    async with memory_cluster((A, B), config=FAST) as cluster:
        sent = record_messages(cluster)
        for _ in range(24):
            time.sleep(FAST.heartbeat_interval)
            await checkpoint()
        assert sum(isinstance(message, AppendEntriesRequest) for message in sent) >= 6


async def test_pause_longer_than_the_election_timeout_causes_no_election():
    async with memory_cluster(config=FAST) as cluster:
        leader, sent = await cluster.leader(), record_messages(cluster)
        time.sleep(0.15)
        await eventually(lambda: len(sent) > 8)
        assert leader.is_leader()
        assert not any(isinstance(message, VoteRequest) for message in sent)


@pytest.mark.slow
@virtual
async def test_old_outage_does_not_delay_the_detection_of_the_next():
    async with memory_cluster() as cluster:
        held, nodes = [], {str(node): raft for node, raft in cluster.nodes.items()}
        cluster.drops = lambda message: held.append(message) or True
        await anyio.sleep(10)
        cluster.drops = lambda message: False
        for message in held:
            nodes[message.target].receive(message)
        await cluster.leader()
        await anyio.sleep(15)
        cluster.drops = lambda message: True
        await anyio.sleep(2.2)
        assert [raft.get_leader() for raft in nodes.values()] == [None] * 3


@virtual
async def test_idle_node_wakes_only_for_heartbeats():
    async with memory_cluster(config=RaftConfig()) as cluster:
        await anyio.sleep(1)
        before = {raft: raft._node.driver.turns for raft in cluster.nodes.values()}
        await anyio.sleep(3)
        for raft, turns in before.items():
            # The leader sends each of the 60 rounds, receives two responses, and checks its quorum 20 times.
            assert 59 <= raft._node.driver.turns - turns <= (203 if raft.is_leader() else 61)


async def timeline(seed):
    """Return the messages of an election, writes, reads and a partition, each with its time."""
    events, began = [], anyio.current_time()

    class Delayed(MessageTransport):
        def send(self, message):
            events.append((round(anyio.current_time() - began, 4), message.sender, message.target, type(message)))
            tasks.start_soon(self.deliver, message, delays.uniform(0.001, 0.004))

        async def deliver(self, message, delay):
            await anyio.sleep(delay)
            super().send(message)

    config, delays = RaftConfig(core=CoreConfig(lease_reads=True)), Random(seed)
    async with memory_cluster((), transport=Delayed, config=config) as cluster, anyio.create_task_group() as tasks:
        for node in (A, B, C):
            await cluster.start(node, random=Random(f"{seed} {node}"))
            await anyio.sleep(0.0023)  # no two nodes tick at the same time
        for _ in range(2):
            leader = await cluster.leader()
            await leader.propose(UserCommand(1))
            await anyio.sleep(0.3)
            cluster.isolated = {leader.node_id}
            await anyio.sleep(0.7)
        return events.copy()


@pytest.mark.slow
@virtual
@pytest.mark.parametrize("seed", [1, 2])
async def test_resting_nodes_send_the_same_messages_at_the_same_times_as_ticking_ones(seed, monkeypatch):
    resting = await timeline(seed)
    monkeypatch.setattr("orbit_net._transports.raft.core.raft.RaftCore.ticks_until_due", lambda core: 1)
    assert resting == await timeline(seed)
    assert len(resting) > 100


@virtual
async def test_no_virtual_time_passes_while_a_node_with_memory_storage_starts(monkeypatch):
    load = MemoryStorage.load
    monkeypatch.setattr(MemoryStorage, "load", lambda self: time.sleep(0.01) or load(self))  # a busy host
    before = anyio.current_time()
    async with keyspace_cluster("abc") as cluster:
        assert anyio.current_time() == before
        assert cluster["a"].consensus.get_current_term() == 1
