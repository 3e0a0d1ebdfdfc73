"""An order changes the stock in one service's database and a balance in another's, or neither.

Both databases are SQLite. With the URL of a scratch database as the argument, the balances are in PostgreSQL.
All three nodes run in this process here. A real coordinator must keep its folder, which is temporary here.
"""

# pg8000 has no type annotations.
# pyright: reportMissingTypeStubs=false, reportUnknownVariableType=false

import os
import sqlite3
import sys
import tempfile
from collections.abc import AsyncGenerator, Callable
from contextlib import AsyncExitStack, asynccontextmanager, closing
from functools import partial
from typing import TYPE_CHECKING, Any
from urllib.parse import unquote, urlsplit

import anyio
from quantities import SCHEMA, Quantities

from orbit_net.directory import StaticNodeResolver
from orbit_net.errors import TransactionAborted
from orbit_net.model import AddressableReference, NodeCapabilities, NodeId, NodeInfo, NoKey
from orbit_net.security import ClusterSecurity
from orbit_net.server import Server
from orbit_net.transactions import (
    GrpcTransactionMessageSender,
    ParticipantRegistry,
    TransactionNode,
    TransactionService,
)

if TYPE_CHECKING:
    from accounts import Accounts

STOCK = AddressableReference("Stock", NoKey())
ACCOUNTS = AddressableReference("Accounts", NoKey())
ACTOR_TYPES = {"shop": (), "stock": ("Stock",), "bank": ("Accounts",)}
PRICE = 30

POSTGRESQL_SCHEMA = """
CREATE TABLE IF NOT EXISTS accounts (key text PRIMARY KEY, amount bigint NOT NULL);
CREATE TABLE IF NOT EXISTS commits (name text PRIMARY KEY, created timestamptz DEFAULT now());
"""


async def order(shop: TransactionNode, customer: str, item: str, count: int) -> None:
    """Take items from the stock, and their price from the customer."""
    async with shop.coordinator.transaction() as transaction:
        await transaction.add_operation(STOCK, "change", {"key": item, "change": -count})
        await transaction.add_operation(ACCOUNTS, "change", {"key": customer, "change": -count * PRICE})


@asynccontextmanager
async def participant_service(
    node: NodeId,
    nodes: StaticNodeResolver,
    participant: "Accounts | Quantities",
    security: ClusterSecurity | None = None,
) -> AsyncGenerator[TransactionService]:
    """Yield the gRPC service of a participant, which also finishes the transactions of an earlier process."""
    registry = ParticipantRegistry()
    registry.add(participant.actor, participant)
    sender = GrpcTransactionMessageSender(node, nodes, security=security)
    service = TransactionService(node, registry, sender=sender, resolver=nodes, security=security)
    async with sender, service.recovering(participant.prepared):
        yield service


def connector(url: str) -> Callable[[], Any]:
    """Return a function that connects to PostgreSQL. The password may be in $PGPASSWORD."""
    from pg8000.native import Connection  # noqa: PLC0415 - SQLite alone needs no driver

    parts = urlsplit(url)
    if parts.scheme not in ("postgres", "postgresql") or not parts.username or not parts.hostname or parts.query:
        raise SystemExit("the URL must have the form postgresql://USER@HOST:PORT/DATABASE")
    return partial(
        Connection,
        unquote(parts.username),
        password=unquote(parts.password or "") or os.environ.get("PGPASSWORD"),
        host=parts.hostname,
        port=parts.port or 5432,
        database=unquote(parts.path[1:]) or None,
        timeout=10,
    )


def create_sqlite(actor: AddressableReference, path: str, key: str, amount: int) -> Quantities:
    """Create the tables with one row, and return their participant."""
    with closing(sqlite3.connect(path)) as database, database:
        database.executescript(SCHEMA)
        database.execute("INSERT OR IGNORE INTO quantities VALUES (?, ?)", (key, amount))
    return Quantities(actor, path)


def create_postgresql(actor: AddressableReference, url: str, key: str, amount: int) -> "Accounts":
    """Create the tables with one row, and return their participant."""
    from accounts import Accounts  # noqa: PLC0415 - SQLite alone needs no driver

    connect = connector(url)
    with connect() as database:
        database.run(POSTGRESQL_SCHEMA)
        database.run("INSERT INTO accounts VALUES (:key, :amount) ON CONFLICT DO NOTHING", key=key, amount=amount)
    return Accounts(actor, connect)


async def main() -> None:
    """Start the nodes, and place three orders."""
    nodes = StaticNodeResolver([])
    async with AsyncExitStack() as stack:
        folder = stack.enter_context(tempfile.TemporaryDirectory())
        stock = create_sqlite(STOCK, f"{folder}/stock.db", "lamp", 5)
        accounts: Accounts | Quantities
        if len(sys.argv) > 1:
            accounts = create_postgresql(ACCOUNTS, sys.argv[1], "ann", 100)
        else:
            accounts = create_sqlite(ACCOUNTS, f"{folder}/bank.db", "ann", 100)

        shop = TransactionNode(NodeId("shop"), nodes, directory=f"{folder}/shop", strict_placement=True)
        await stack.enter_async_context(shop)
        services = {"shop": shop.service}
        for name, participant in (("stock", stock), ("bank", accounts)):
            services[name] = await stack.enter_async_context(participant_service(NodeId(name), nodes, participant))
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
