"""The leader's log names the node that it finds at the address of a member with a misspelt ID."""

import pytest

from orbit_net.errors import OutcomeUnknown
from orbit_net.model import NodeId
from orbit_net.raft import GrpcRaftTransport, KeyValueStore, MemoryStorage, RaftConsensus, RaftService
from orbit_net.server import Server
from support.shared_log import eventually

pytestmark = [pytest.mark.anyio, pytest.mark.once]

A, B = NodeId("a"), NodeId("b")


async def test_leader_warns_that_another_node_responds(monkeypatch, caplog):
    monkeypatch.setattr("orbit_net._base.log.rate_limit.PASSING", 0.02)  # less than the pause between connections
    leader, other = (
        RaftConsensus(node, [A] * (node == A), state_machine=KeyValueStore(), storage=MemoryStorage())
        for node in (A, B)
    )
    async with leader, other, Server([RaftService(other)]) as server:
        [address] = await server.listen("127.0.0.1:0")
        await other.start(GrpcRaftTransport(B, {}))
        await leader.start(GrpcRaftTransport(A, {}))
        await eventually(lambda: leader.get_leader() == A)
        with pytest.raises(OutcomeUnknown, match="see this node's log"):
            await leader.add_node(NodeId("bb"), address, timeout=0.1)
        await eventually(lambda: any("cannot reach Raft peer default:bb" in text for text in caplog.messages))
    assert "got one from default:b" in caplog.text
