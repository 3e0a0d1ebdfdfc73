"""A gRPC transport keeps no task or connection for a member that was removed, but its address."""

from contextlib import AsyncExitStack

import anyio
import pytest

from orbit_net.observe import ConnectionDrained, ConnectionLost, observe
from orbit_net.raft import GrpcRaftTransport, MemoryStorage, RaftConfig, RaftConsensus, RaftService
from orbit_net.server import Server
from support.raft_in_memory import A, B
from support.timeouts import HANG

pytestmark = [pytest.mark.anyio, pytest.mark.slow]

CONFIG = RaftConfig(election_timeout=(1, 2), proposal_timeout=HANG)


@pytest.mark.parametrize("is_given", [False, True])
async def test_leader_disconnects_from_a_removed_member_and_can_add_it_again(is_given):
    nodes, addresses, closed = {}, {}, anyio.Event()
    async with AsyncExitStack() as stack:
        stack.enter_context(observe(lambda event: closed.set(), ConnectionDrained, ConnectionLost))
        for name, members in ((A, [A]), (B, [])):
            nodes[name] = await stack.enter_async_context(RaftConsensus(name, members, CONFIG, storage=MemoryStorage()))
            server = await stack.enter_async_context(Server([RaftService(nodes[name])]))
            [addresses[name]] = await server.listen("127.0.0.1:0")
        leader, transport = (
            nodes[A],
            GrpcRaftTransport(A, addresses if is_given else {}, request_timeout=1),
        )
        await leader.start(transport)
        await nodes[B].start(GrpcRaftTransport(B, addresses))
        await leader.wait_leader()
        await leader.add_node(B, addresses[B], learner=True)
        await nodes[B].wait_leader()
        assert not closed.is_set()
        with anyio.fail_after(HANG):
            await leader.remove_node(B)
            await closed.wait()
        await leader.add_node(B, "")
        assert leader.get_cluster_nodes() == [A, B]
