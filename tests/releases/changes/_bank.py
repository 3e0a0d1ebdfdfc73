"""Transaction nodes on loopback, for the programs about two-phase commit."""

from contextlib import asynccontextmanager

from orbit_net import orbit_rs as orbit
from orbit_net.server import Server
from orbit_net.transactions import TransactionNode


class Account:
    def initial(self, actor):
        return 100

    def apply(self, balance, operation):
        return balance + operation.operation_data


def node_of(name, resolver, **options):
    node = TransactionNode(orbit.NodeId(name), resolver, **options)
    node.register("Account", Account())
    return node


@asynccontextmanager
async def serving(node, resolver, actor_type="Account"):
    async with node, Server([node.service]) as server:
        [address] = await server.listen("127.0.0.1:0")
        port = int(address.rpartition(":")[2])
        resolver.add(orbit.NodeInfo(node.node_id, "127.0.0.1", port, orbit.NodeCapabilities((actor_type,))))
        yield node


async def debit(node, actor):
    async with node.coordinator.transaction() as transaction:
        await transaction.add_operation(actor, "debit", -30)
    return transaction.id
