"""Nobody waits for what cannot come: nodes and links that do not run, or are left meanwhile."""

import anyio
import pytest

from orbit_net.client import BackoffPolicy
from orbit_net.directory import StaticNodeResolver
from orbit_net.errors import ConfigurationError, ConnectionLost, OrbitError
from orbit_net.messaging import ActorNode, Link, LinkSettings
from orbit_net.model import InfoRequest, NodeCapabilities, NodeId, NodeInfo
from orbit_net.testing import MemoryNetwork
from support.cluster import FAST, Ledger, cluster
from support.patience import HANG
from support.settle import until

pytestmark = pytest.mark.anyio

NODES = [NodeInfo(NodeId(name), name, 1, NodeCapabilities((name,))) for name in ("near", "far")]


def made(directory=None, **options):
    """A node that hosts ``near`` and knows of one that hosts ``far``."""
    node = ActorNode(NodeId("near"), directory or StaticNodeResolver(NODES, local=NodeId("near")), **options)
    node.register(Ledger, name="near")
    return node


@pytest.mark.parametrize("left", [False, True])
@pytest.mark.parametrize("actor", ["near", "far"])
async def test_a_node_that_is_not_running_refuses_at_once(actor, left):
    """Before it is entered and after it was left, for its own actors and for those of others."""
    node = made()
    if left:
        async with node:
            pass
    with anyio.fail_after(HANG), pytest.raises(ConfigurationError, match="not running"):
        await node.ref(actor, "1", timeout=100).invoke("read")


class Away(StaticNodeResolver):
    """Does not answer."""

    asked = 0

    def cached_owner(self, reference):
        return None

    async def resolve_addressable(self, reference):
        self.asked += 1
        return await anyio.sleep_forever() if self.asked > 1 else NodeId("near")

    async def resolve_elsewhere(self, reference, without):
        return await self.resolve_addressable(reference)


@pytest.mark.parametrize("where", ["method", "mailbox", "pause", "directory of a node that leaves"])
async def test_what_is_under_way_when_a_node_is_left_ends(where):
    """In an error, whatever it waits for: the method, its turn, the next try, the directory."""
    Ledger.log, Ledger.gates = {}, {"g": anyio.Event()}
    ends = []
    slow = LinkSettings(timeout=1_000, backoff=BackoffPolicy(initial=500, maximum=500))

    async def call(node, actor, method, *arguments):
        try:
            await node.ref(actor, "1").invoke(method, *arguments)
        except OrbitError as error:
            ends.append(error)

    async with anyio.create_task_group() as tasks:
        wires = MemoryNetwork(tasks)
        directory = Away(NODES, local=NodeId("near")) if where.startswith("directory") else None
        node = made(directory, settings=slow, connector=wires.connect)
        async with node:
            if where == "pause":
                tasks.start_soon(call, node, "far", "read")
                await until(lambda: node._links.get(NodeId("far")) and "down" in repr(node._links.get(NodeId("far"))))
                await until(lambda: not node._links.get(NodeId("far"))._in_flight)
            elif where.startswith("directory"):
                node.status = type(node.status).DRAINING
                tasks.start_soon(call, node, "near", "read")
                await until(lambda: node.directory.asked == 2)
            else:
                tasks.start_soon(call, node, "near", "wait", "g")
                await until(lambda: Ledger.log)
                if where == "mailbox":
                    tasks.start_soon(call, node, "near", "read")
                    await until(lambda: len(node._invoker._local_pending) == 2)
        with anyio.fail_after(HANG):
            await until(lambda: len(ends) == (2 if where == "mailbox" else 1))
        assert all(isinstance(error, ConnectionLost) or error.retryable for error in ends)
        await wires.close()


async def test_a_link_that_does_not_run_takes_no_question():
    """Nobody would ever send it; its timer would not run either."""
    async with cluster("n1", "c1") as ([_node, caller], wires):
        link = Link(caller.node_id, None, "n1:1", settings=FAST, connector=lambda: wires.connect("n1:1"))
        with anyio.fail_after(HANG):
            answer = await link.ask(InfoRequest(), until=anyio.current_time() + 100)
            assert isinstance(answer.error, ConfigurationError)
            with pytest.raises(ConfigurationError, match="the link is not running"):
                await link.info()
        async with link:
            assert await link.info() == NodeId("n1")
        with anyio.fail_after(HANG), pytest.raises(ConnectionLost):
            await link.info(timeout=100)
