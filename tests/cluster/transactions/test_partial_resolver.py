"""A resolver that lacks a method fails with that cause."""

import pytest

from orbit_net.errors import ClusterError
from orbit_net.model import AddressableReference, NodeId, NoKey
from orbit_net.transactions import Commit, GrpcTransactionMessageSender, TransactionId

pytestmark = pytest.mark.anyio

NODE = NodeId("a")


async def test_missing_resolve_node_is_named():
    class Resolver:
        async def resolve_addressable(self, reference):
            return NODE

    async with GrpcTransactionMessageSender(NODE, Resolver()) as sender:
        with pytest.raises(ClusterError, match="resolve_node"):
            await sender.send_message(AddressableReference("Account", NoKey()), Commit(TransactionId.new(NODE)))
