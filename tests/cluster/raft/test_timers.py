"""The timing of heartbeats and elections: on a busy host, after a pause or an outage, and while idle."""

import time

import anyio
import pytest
from anyio.lowlevel import checkpoint

from orbit_net.raft import AppendEntriesRequest, RaftConfig, VoteRequest
from support.raft_in_memory import A, B, eventually, memory_cluster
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
