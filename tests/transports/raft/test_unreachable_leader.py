"""A leader to which its followers cannot connect hands over."""

from contextlib import asynccontextmanager, suppress

import anyio
import pytest

from orbit_net.errors import NotLeader, RaftError
from orbit_net.raft import GrpcRaftTransport, HeartBeat, RaftConfig
from support.embedded_nodes import peers_named
from support.raftmembers import running
from support.settle import until

pytestmark = [pytest.mark.anyio, pytest.mark.slow]

CONFIG = RaftConfig(election_timeout=(4.0, 8.0), heartbeat_interval=0.02, proposal_timeout=40.0, forward=True)


@asynccontextmanager
async def group(monkeypatch):
    """Yield three members, the leader first."""
    monkeypatch.setattr("orbit_net._transports.raft.forwarding.reachability._PATIENCE", 0.05)
    async with running(config=CONFIG) as cluster:
        leader = await cluster.leader()
        await leader.kv.put("x", 0)
        await until(lambda: all(member.store.values for member in cluster) and not leader.consensus.catching_up)
        yield sorted(cluster, key=lambda member: member is not leader)


def block(source, target):
    [unused] = peers_named("unused").values()
    source.transport.update_node_address(target.consensus.node_id, unused)


async def fail_to_forward(*members):
    for member in members:
        with pytest.raises(NotLeader, match="cannot reach the leader"):
            await member.consensus.propose(HeartBeat(), timeout=0.3)


async def test_leadership_moves_once_a_majority_cannot_connect(monkeypatch):
    async with group(monkeypatch) as (leader, first, second):
        block(first, leader)
        await fail_to_forward(first)
        assert leader.consensus.is_leader()
        block(second, leader)
        await second.kv.put("x", 1)
        assert await first.kv.get("x") == 1
        await until(lambda: not leader.consensus.is_leader())  # it learns that only from a response


async def test_node_hands_over_only_once_if_no_node_can_forward(monkeypatch):
    def refuse(transport, request, forwarder):
        forwarder.link_failed(request.term, "cannot reach the leader", is_refusal=False)

    monkeypatch.setattr(GrpcRaftTransport, "_forward_to_leader", refuse)

    async def keep_trying(member):
        while True:
            with suppress(RaftError):
                await member.consensus.read_index(timeout=0.1)
            await anyio.sleep(0.02)

    async with group(monkeypatch) as members, anyio.create_task_group() as tasks:
        first_term = members[0].consensus.get_current_term()
        for member in members:
            tasks.start_soon(keep_trying, member)
        await until(lambda: members[0].consensus.get_current_term() > first_term)
        with anyio.move_on_after(1.5):  # time for ten transfers
            await until(lambda: members[0].consensus.get_current_term() > first_term + len(members))
        assert members[0].consensus.get_current_term() <= first_term + len(members)
        tasks.cancel_scope.cancel()
