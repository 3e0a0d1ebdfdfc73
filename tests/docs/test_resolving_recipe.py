"""The manual's recipe for the transactions of a lost coordinator, as printed."""

import re
from contextlib import AsyncExitStack, asynccontextmanager
from pathlib import Path

import pytest

from orbit_net.directory import StaticNodeResolver
from orbit_net.errors import RpcError
from orbit_net.model import AddressableReference, NodeId, StringKey
from orbit_net.server import Server
from orbit_net.transactions import TransactionId, TransactionNode, TransactionOperation

pytestmark = [pytest.mark.anyio, pytest.mark.once]

LOST = NodeId("lost")
ANN, BOB, EVE = (AddressableReference("Account", StringKey(name)) for name in ("ann", "bob", "eve"))
PAGE = Path(__file__).parents[2] / "docs/transports/running-transactions.md"


class Account:
    def initial(self, actor):
        return 0

    def apply(self, balance, operation):
        return balance + 1


async def resolve_all(node, addresses, coordinator=LOST):
    [code] = [code for code in re.findall(r"```py\n(.*?)```", PAGE.read_text("utf-8"), re.DOTALL) if "resolve(" in code]
    exec(code, names := {})
    await names["resolve_all"](node, coordinator, addresses)


@asynccontextmanager
async def in_doubt(committed=None):
    """Yield the servers' addresses, and the node of each actor. Ann and Bob share one, and all have voted."""
    identity, nodes, servers = TransactionId.new(LOST), {}, {}
    async with AsyncExitStack() as stack:
        for name, actors in {"a": [ANN, BOB], "b": [EVE]}.items():
            node = TransactionNode(NodeId(name), StaticNodeResolver([]))
            node.register("Account", Account())
            await stack.enter_async_context(node)
            server = await stack.enter_async_context(Server([node.service]))
            [address] = await server.listen("127.0.0.1:0")
            servers[address] = server
            for actor in actors:
                nodes[actor] = node
                await node.participants.find(actor).prepare(identity, [TransactionOperation("1", actor, "add")], 30)
        if committed is not None:
            await nodes[committed].participants.find(committed).commit(identity)
        yield servers, nodes


@pytest.mark.parametrize("committed", [None, ANN, BOB, EVE], ids=str)
async def test_all_actors_commit_if_any_has_committed_and_otherwise_abort(committed):
    async with in_doubt(committed) as (servers, nodes):
        for node in (nodes[EVE], nodes[ANN]):
            await resolve_all(node, list(servers))
            assert not node.service.in_doubt_transactions
        assert {node.state(actor) for actor, node in nodes.items()} == {0 if committed is None else 1}


@pytest.mark.parametrize(("aborted", "committed"), [(ANN, BOB), (BOB, ANN)], ids=str)
async def test_aborted_actor_does_not_hide_the_commit_of_another_on_its_node(aborted, committed):
    async with in_doubt() as (servers, nodes):
        [identity] = nodes[EVE].service.in_doubt_transactions
        await nodes[aborted].participants.find(aborted).abort(identity, "by mistake")
        await nodes[committed].participants.find(committed).commit(identity)
        await resolve_all(nodes[EVE], list(servers))
        assert nodes[EVE].state(EVE) == 1


async def test_nothing_is_resolved_for_another_coordinator_or_while_a_node_is_down():
    async with in_doubt(EVE) as (servers, nodes):
        await resolve_all(nodes[ANN], list(servers), NodeId("another"))
        await list(servers.values())[1].aclose()
        with pytest.raises(RpcError):
            await resolve_all(nodes[ANN], list(servers))
        assert nodes[ANN].service.in_doubt_transactions
