"""Cancellation of each public coroutine of RaftConsensus at every checkpoint."""

from itertools import count

import anyio
import pytest
from anyio.lowlevel import checkpoint

from orbit_net.errors import NotLeader, ProposalDropped
from orbit_net.model import NodeId
from orbit_net.raft import GrpcRaftTransport, RaftConsensus, UserCommand
from support.checkpoints import at_every_checkpoint
from support.raftmembers import CONFIG, running, stand
from support.settle import until
from support.timeouts import HANG

pytestmark = [pytest.mark.anyio, pytest.mark.once]


async def write(cluster, number):
    """Set a value, on whichever node leads in the end."""
    with anyio.fail_after(HANG):
        while True:
            leader = await cluster.leader()
            try:
                await leader.kv.put("after", number)
            except (NotLeader, ProposalDropped):  # leadership is on its way to another node
                await checkpoint()
            else:
                return


@pytest.fixture
async def every():
    """Run a scenario on one cluster for all cuts; after each one it must take a write, and nobody may be left waiting.

    The scenario is given the leader and a number of its own.
    """
    async with running() as cluster:
        numbers = count()

        async def run(scenario, least=1):
            async def one(knife):
                number = next(numbers)
                leader = await cluster.leader()
                await scenario(knife, leader, number)
                await write(cluster, number)
                await until(lambda: all(m.store.values.get("after") == number for m in cluster))
                await until(lambda: not any(len(m.consensus._node.driver.waiters) for m in cluster))
                assert not any(m.consensus._node._conditions.waiting for m in cluster)

            return await at_every_checkpoint(one, least=least)

        yield cluster, run


@pytest.mark.slow
async def test_cancelled_proposal_is_applied_on_all_nodes_or_none(every):
    cluster, run = every

    async def scenario(knife, leader, number):
        await knife(leader.consensus.propose, UserCommand({"Put": {"key": f"cut-{number}", "value": 1}}))

    cuts = await run(scenario)
    for number in range(cuts):
        assert len({m.store.values.get(f"cut-{number}") for m in cluster}) == 1
    assert cluster["a"].store.values[f"cut-{cuts}"] == 1, "the last one was not cut"


@pytest.mark.slow
async def test_cancelled_read_index_leaves_no_waiter_behind(every):
    _, run = every

    async def scenario(knife, leader, number):
        await knife(leader.consensus.read_index)

    await run(scenario)


@pytest.mark.slow
async def test_cancelled_leadership_transfer_leaves_exactly_one_leader(every):
    cluster, run = every

    async def scenario(knife, leader, number):
        target = next(m for m in cluster if m is not leader)
        await knife(leader.consensus.transfer_leadership, target.consensus.node_id)
        await until(lambda: sum(m.consensus.is_leader() for m in cluster) == 1)

    await run(scenario)


@pytest.mark.slow
async def test_cancelled_membership_change_leaves_the_cluster_reconfigurable(every):
    _, run = every
    stranger = NodeId("z")

    async def remove(leader):
        if str(stranger) in leader.consensus.status().membership.members:
            await leader.consensus.remove_node(stranger)
        with pytest.raises(ProposalDropped, match="not a member"):
            await leader.consensus.remove_node(stranger)

    async def add(knife, leader, number):
        def join():
            return leader.consensus.add_node(stranger, "127.0.0.1:1", learner=True)

        await knife(join)
        await remove(leader)
        assert stranger not in leader.consensus.get_cluster_nodes()

    await run(add)

    async def take_out(knife, leader, number):
        await leader.consensus.add_node(stranger, "127.0.0.1:1", learner=True)
        await knife(leader.consensus.remove_node, stranger)
        await remove(leader)

    await run(take_out)


async def test_raft_node_closes_cleanly_after_a_cancelled_start_or_wait_leader():
    async def start(knife):
        node = NodeId("a")
        async with RaftConsensus(node, [node], CONFIG) as consensus:
            await knife(consensus.start, GrpcRaftTransport(node, {}))
            if not knife.cut:
                stand(consensus)
                assert await consensus.wait_leader() == node

    await at_every_checkpoint(start)

    async def wait(knife):
        node = NodeId("a")
        async with RaftConsensus(node, [node], CONFIG) as consensus:
            await consensus.start(GrpcRaftTransport(node, {}))
            stand(consensus)
            await knife(consensus.wait_leader)
            assert not consensus._node._conditions.waiting
            assert await consensus.wait_leader() == node

    await at_every_checkpoint(wait, least=0)
