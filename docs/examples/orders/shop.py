"""An order changes the stock in one service's database and a balance in another's, or neither.

Both databases are SQLite. With the URL of a scratch database as the argument, a PostgresParticipant has the balances.
All three nodes run in this process here. A real coordinator must keep its folder, which is temporary here.
"""

import sqlite3
import sys
import tempfile
from collections.abc import AsyncGenerator
from contextlib import AsyncExitStack, asynccontextmanager, closing

import anyio
from quantities import DURABLE, SCHEMA, Quantities

from orbit_net.directory import StaticNodeResolver
from orbit_net.errors import TransactionAborted
from orbit_net.model import AddressableReference, NodeCapabilities, NodeId, NodeInfo, NoKey, StringKey
from orbit_net.security import ClusterSecurity
from orbit_net.server import Server
from orbit_net.transactions import (
    GrpcTransactionMessageSender,
    ParticipantRegistry,
    TransactionNode,
    TransactionService,
)

STOCK = AddressableReference("Stock", NoKey())
ACTOR_TYPES = {"shop": (), "stock": ("Stock",), "bank": ("Account",)}
PRICE = 30


def account(customer: str) -> AddressableReference:
    """Return the actor of a customer's balance."""
    return AddressableReference("Account", StringKey(customer))


async def order(shop: TransactionNode, customer: str, item: str, count: int) -> None:
    """Take items from the stock, and their price from the customer."""
    take = STOCK, "change", {"key": item, "change": -count}
    pay = account(customer), "change", {"key": customer, "change": -count * PRICE}
    await shop.coordinator.transact([take, pay])


@asynccontextmanager
async def participant_service(
    node: NodeId,
    nodes: StaticNodeResolver,
    participant: Quantities,
    security: ClusterSecurity | None = None,
) -> AsyncGenerator[TransactionService]:
    """Yield the gRPC service of a participant on SQLite. It also finishes the transactions of an earlier process."""
    registry = ParticipantRegistry()
    registry.add(participant.actor, participant)
    sender = GrpcTransactionMessageSender(node, nodes, security=security)
    service = TransactionService(node, registry, sender=sender, resolver=nodes, security=security)
    async with sender, service.recovering(participant.prepared):
        yield service


def create_sqlite(actor: AddressableReference, path: str, key: str, amount: int) -> Quantities:
    """Create the tables with one row, and return their participant."""
    with closing(sqlite3.connect(path)) as database, database:
        database.executescript(DURABLE + SCHEMA)
        database.execute("INSERT OR IGNORE INTO quantities VALUES (?, ?)", (key, amount))
    return Quantities(actor, path)


async def main() -> None:
    """Start the nodes, and place three orders."""
    nodes = StaticNodeResolver([])
    async with AsyncExitStack() as stack:
        folder = stack.enter_context(tempfile.TemporaryDirectory())
        shop = TransactionNode(NodeId("shop"), nodes, directory=f"{folder}/shop")
        await stack.enter_async_context(shop)
        services = {"shop": shop.service}

        stock = create_sqlite(STOCK, f"{folder}/stock.db", "lamp", 5)
        services["stock"] = await stack.enter_async_context(participant_service(NodeId("stock"), nodes, stock))

        if len(sys.argv) > 1:
            from accounts import create_postgresql  # noqa: PLC0415 - SQLite alone needs no driver

            bank = TransactionNode(NodeId("bank"), nodes, directory=f"{folder}/bank")
            bank.register("Account", create_postgresql(sys.argv[1], "ann", 100))
            await stack.enter_async_context(bank)
            services["bank"] = bank.service
        else:
            balances = create_sqlite(account("ann"), f"{folder}/bank.db", "ann", 100)
            services["bank"] = await stack.enter_async_context(participant_service(NodeId("bank"), nodes, balances))

        for name, service in services.items():
            server = await stack.enter_async_context(Server([service]))
            [address] = await server.listen("127.0.0.1:0")
            host, _, port = address.rpartition(":")
            nodes.add(NodeInfo(NodeId(name), host, int(port), NodeCapabilities(ACTOR_TYPES[name])))

        for count in (2, 2, 1):
            try:
                await order(shop, "ann", "lamp", count)
                print(f"order of {count}: committed")
            except TransactionAborted as error:
                print(f"order of {count}: {error}")


if __name__ == "__main__":
    anyio.run(main)
