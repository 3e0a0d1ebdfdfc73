"""A resolver that lacks a method fails with that cause, and one with further members just works."""

import pytest

from orbit_net.errors import ClusterError
from orbit_net.model import AddressableReference, NodeId, NoKey
from orbit_net.transactions import Commit, GrpcTransactionMessageSender, TransactionId
from support.by_hand import CHECKING, Resolver, running

pytestmark = pytest.mark.anyio

NODE = NodeId("a")


async def test_missing_resolve_node_is_named():
    class WithoutNodes:
        async def resolve_addressable(self, reference):
            return NODE

    async with GrpcTransactionMessageSender(NODE, WithoutNodes()) as sender:
        with pytest.raises(ClusterError, match="resolve_node"):
            await sender.send_message(AddressableReference("Account", NoKey()), Commit(TransactionId.new(NODE)))


@pytest.mark.parametrize("nodes", [list, None, 3], ids=["method", "None", "count"])
async def test_resolver_whose_nodes_are_no_collection_causes_no_error(nodes, tmp_path, caplog):
    resolver = Resolver()
    resolver.nodes = nodes
    async with running() as world:
        node = await world.start("b", resolver=resolver, directory=tmp_path, log=None, votes=None)
        await node.coordinator.transact([(CHECKING, "add", 1)])
    assert [record.getMessage() for record in caplog.records if record.levelname == "ERROR"] == []
