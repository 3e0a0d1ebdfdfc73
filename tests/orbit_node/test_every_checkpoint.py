"""Cancellation of each public coroutine of actors and links at every checkpoint."""

from collections import Counter

import anyio
import pytest

from orbit_net.model import NodeStatus
from support.checkpoints import at_every_checkpoint
from support.cluster import Ledger, cluster, owned_by
from support.settle import turns, until

pytestmark = [pytest.mark.anyio, pytest.mark.once, pytest.mark.release]


def idle(node):
    """Whether the node waits for nothing and nobody waits for it."""
    links = node._links._links.values()
    pending = sum(len(link._in_flight) + len(link._admission.waiting) for link in links)
    waiting = sum(activation.size for activation in node.actors._activations.values())
    return not (pending or waiting or node._router.unresolved or len(node._links.timers))


@pytest.fixture(params=["warm", "cold"])
def every(request):
    """Run a scenario with a fresh cluster for each cut: its actor and links are there already, or not.

    Afterwards the actor must answer to every node, no invocation may have run twice, and nothing may be left waiting.
    """

    async def run(scenario, least=1, stride=1.0):
        async def one(knife):
            async with cluster("n1", "n2", "c1") as (nodes, _):
                first, second, caller = nodes
                [key] = owned_by(first)
                if request.param == "warm":
                    for node in nodes:
                        await node.ref("Ledger", key).invoke("add", 0, "warm")
                await scenario(knife, nodes, key)
                for node in (second, caller):
                    assert isinstance(await node.ref("Ledger", key).invoke("add", 0, "after"), int)
                await until(lambda: all(map(idle, nodes)))
                runs = Counter(tag for log in Ledger.log.values() for tag in log)
                assert runs["cut"] <= 1

        return await at_every_checkpoint(one, least=least, stride=stride)

    return run


@pytest.mark.parametrize("who", [0, 2])
async def test_cancelled_invocation_runs_at_most_once(every, who):
    async def scenario(knife, nodes, key):
        await knife(nodes[who].ref("Ledger", key).invoke, "add", 1, "cut")

    await every(scenario, least=0)


async def test_cancelled_routed_invocation_leaves_nothing_pending_on_any_node(every):
    async def scenario(knife, nodes, key):
        _, second, caller = nodes
        await knife(caller.ref("Ledger", key, via=[second.node_id]).invoke, "add", 1, "cut")

    await every(scenario)


async def test_invocation_cancelled_in_the_mailbox_leaves_nothing_pending(every):
    async def scenario(knife, nodes, key):
        gate = Ledger.gates["g"] = anyio.Event()
        async with anyio.create_task_group() as tasks:
            tasks.start_soon(nodes[0].ref("Ledger", key).invoke, "wait", "g")
            await until(lambda: any("begun" in log for log in Ledger.log.values()))

            async def behind():
                await nodes[0].ref("Ledger", key).invoke("add", 1, "cut")

            async def open_gate():
                await turns(20)
                gate.set()

            tasks.start_soon(open_gate)
            await knife(behind)

    await every(scenario)


async def test_peer_connection_stays_usable_after_a_cancelled_node_info_request(every):
    async def scenario(knife, nodes, key):
        first, _, caller = nodes
        link = await caller._links.open(first.node_id)
        await knife(link.info)
        assert await link.info() == first.node_id

    await every(scenario)


async def test_cancelled_node_drain_can_be_completed_by_a_second_drain(every):
    async def scenario(knife, nodes, key):
        first = nodes[0]
        await knife(first.drain)
        if knife.cut:
            assert first.status in (NodeStatus.ACTIVE, NodeStatus.DRAINING, NodeStatus.STOPPED)
        await first.drain()
        assert first.status is NodeStatus.STOPPED
        assert not first.actors.active

    await every(scenario, stride=1.2)  # it has hundreds, most of them in waits that are all the same


async def test_cancelled_node_announcement_can_be_repeated(every):
    async def scenario(knife, nodes, key):
        await knife(nodes[0].announce)
        await nodes[0].announce()

    await every(scenario)
