"""``resolve_lost()`` ends the transactions of a coordinator that has lost its log, alike on all hosts."""

from contextlib import asynccontextmanager

import pytest

from orbit_net.errors import TransactionRefused
from orbit_net.interceptors import BearerAuthentication
from orbit_net.model import NodeId
from orbit_net.transactions import TransactionId, TransactionOperation
from support.embedded_nodes import ANN, TEA, change, host, peers_named, running, secret

pytestmark = pytest.mark.anyio

HOSTS = {"Account": "a", "Stock": "b"}
IDENTITY = TransactionId.generate(NodeId("c"), log_id=7, number=1)


async def reject(token):
    return None


@asynccontextmanager
async def in_doubt(root, names, **options):
    """Yield the nodes. Both hosts have voted for a transaction of an earlier log of c."""
    peers = peers_named(*names)
    async with running(host(name, peers, root, HOSTS, **options) for name in peers) as nodes:
        for node, actor in zip(nodes, (ANN, TEA), strict=False):
            operation = TransactionOperation("1", actor, "change", -30)
            await node.transactions.participants.prepare(actor, IDENTITY, [operation])
        yield nodes


@pytest.mark.slow
@pytest.mark.parametrize("has_committed", [False, True])
@pytest.mark.parametrize(
    ("names", "options"),
    [("abc", {}), ("ab", {}), ("abc", {"security": secret(), "authenticate": BearerAuthentication(reject)})],
    ids=["restarted", "dropped", "secured"],
)
async def test_transaction_commits_only_if_a_host_has_committed(tmp_path, names, options, has_committed):
    async with in_doubt(tmp_path, names, **options) as [a, b, *_]:
        if has_committed:
            await b.transactions.participants.commit(TEA, IDENTITY)
        assert await a.resolve_lost("b") == {}
        assert await a.resolve_lost("c") == {IDENTITY: has_committed}
        assert await b.resolve_lost("c") == ({} if has_committed else {IDENTITY: False})
        await change(a, ANN, TEA, by=-1)
        assert [a.transactions.state(ANN), b.transactions.state(TEA)] == [69 if has_committed else 99] * 2


@pytest.mark.slow
@pytest.mark.parametrize("down", ["b", "c"], ids=["a host", "the coordinator"])
async def test_nothing_is_resolved_while_a_node_that_may_know_the_outcome_is_down(tmp_path, down):
    async with in_doubt(tmp_path, "abc") as [a, b, c]:
        await {"b": b, "c": c}[down].server.drain()
        with pytest.raises(TransactionRefused, match=f"without default:{down}"):
            await a.resolve_lost("c")
        assert a.transactions.service.in_doubt_transactions == [IDENTITY]
