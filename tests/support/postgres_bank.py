"""A database of accounts on a real PostgreSQL server, and the nodes that reach it through a PostgresParticipant."""

from contextlib import AsyncExitStack, asynccontextmanager, closing
from functools import partial

import anyio

from orbit_net.directory import StaticNodeResolver
from orbit_net.model import AddressableReference, NodeCapabilities, NodeId, NodeInfo, StringKey
from orbit_net.server import Server
from orbit_net.transactions import (
    PostgresParticipant,
    Prepare,
    TransactionConfig,
    TransactionId,
    TransactionNode,
    TransactionOperation,
)
from support.etcd_server import free_ports
from support.postgres_server import PASSWORD, postgres
from support.timeouts import HANG
from support.tx_logs import memory_logs

BANK = NodeId("bank")
DRIVERS = ("string", "pg8000", "psycopg")
"""The forms of ``connect``: a connection string, and a function of each driver."""
FAST = TransactionConfig(resend_initial=0.02, resend_max=1.0)
PREPARED = "SELECT gid FROM pg_prepared_xacts WHERE database = current_database()"
WAITING = "SELECT count(*) FROM pg_stat_activity WHERE datname = current_database() AND wait_event_type = 'Lock'"
CONNECTIONS = """
    SELECT count(*) FROM pg_stat_activity
    WHERE datname = current_database() AND backend_type = 'client backend' AND pid <> pg_backend_pid()
"""
_LOCKS = """
    SELECT objid FROM pg_locks JOIN pg_database ON oid = database
    WHERE locktype = 'advisory' AND datname = current_database()
"""
_RULES = "host all guarded 127.0.0.1/32 scram-sha-256\nhost all all 127.0.0.1/32 trust"
_SCHEMA = "CREATE TABLE accounts (key text PRIMARY KEY, amount bigint NOT NULL CHECK (amount >= 0))"


def account(key):
    return AddressableReference("Account", StringKey(key))


ANN, BOB = account("ann"), account("bob")
VISITS = AddressableReference("Counter", StringKey("visits"))


class Counter:
    """A built-in participant."""

    def initial(self, actor):
        return 0

    def apply(self, state, operation):
        return state + operation.operation_data


def change(cursor, operation):
    """Add the operation's amount to the actor's row."""
    values = [operation.operation_data, str(operation.target_actor.key)]
    cursor.execute("UPDATE accounts SET amount = amount + %s WHERE key = %s", values)


def change_and_report(cursor, operation):
    """Change the row, and return its balance."""
    change(cursor, operation)
    cursor.execute("SELECT amount FROM accounts WHERE key = %s", [str(operation.target_actor.key)])
    return cursor.fetchone()[0]


def fast_server(**options):
    """Return the context manager of a server without fsync, on which only the role ``guarded`` needs a password."""
    return postgres(**{"rules": _RULES, "fsync": "off", "max_prepared_transactions": 50, **options})


class Bank:
    """A database, by default a new one, in which ann and bob have 100 each. Its queries do not use the package."""

    def __init__(self, server, name=None):
        self.server = server
        self.name = name or server.new_database()
        self.url = server.url(self.name)
        self.sql(f"ALTER DATABASE {self.name} RESET ALL; DROP SCHEMA public CASCADE; CREATE SCHEMA public")
        self.sql(f"{_SCHEMA}; INSERT INTO accounts VALUES ('ann', 100), ('bob', 100)")

    def connector(self, driver, *, port=None, user="orbit", password=PASSWORD):
        """Return the argument ``connect`` in one of the forms of :data:`DRIVERS`."""
        port = port or self.server.port
        if driver == "pg8000":
            from pg8000.dbapi import connect

            options = {"database": self.name, "password": password, "ssl_context": False, "timeout": HANG}
            return partial(connect, user, host="127.0.0.1", port=port, **options)
        text = f"host=127.0.0.1 port={port} dbname={self.name} user={user} password={password}"
        if driver == "psycopg":
            from psycopg import connect

            return partial(connect, text)
        return text

    def session(self, port=None):
        """Return the context manager of a new connection, in autocommit mode."""
        from pg8000.native import Connection

        options = {"database": self.name, "password": PASSWORD, "ssl_context": False}
        return closing(Connection("orbit", host="127.0.0.1", port=port or self.server.port, **options))

    def sql(self, statement, **values):
        with self.session() as session:
            return session.run(statement, **values)

    async def wait_for(self, query, rows):
        """Poll until a query returns these rows."""
        deadline = anyio.current_time() + HANG
        with self.session() as session:
            while (found := session.run(query)) != rows:
                assert anyio.current_time() < deadline, found
                await anyio.sleep(0.01)

    async def balances(self):
        """Wait until nothing is prepared and no actor is locked, and return the balances by key."""
        await self.wait_for(PREPARED, [])
        await self.wait_for(_LOCKS, [])
        return dict(self.sql("SELECT key, amount FROM accounts"))


@asynccontextmanager
async def nodes(connect, apply=change, *, shops=0, directory=None, config=FAST, **options):
    """Yield the node ``bank``, which hosts the accounts and a built-in counter, and then ``shops`` further nodes."""
    names = [BANK, *(NodeId(f"shop{number}") for number in range(shops))]
    ports = dict(zip(names, free_ports(len(names)), strict=True))
    types = {BANK: ("Account", "Counter", "West")}  # a test may register the last
    resolver = StaticNodeResolver(
        [NodeInfo(name, "127.0.0.1", port, NodeCapabilities(types.get(name, ()))) for name, port in ports.items()]
    )
    bank = TransactionNode(BANK, resolver, config=config, **memory_logs(directory=directory))
    bank.register("Account", PostgresParticipant(connect, apply, **options))
    bank.register("Counter", Counter())
    running = [bank, *(TransactionNode(name, resolver, config=config, **memory_logs()) for name in names[1:])]
    async with AsyncExitStack() as stack:
        for node in running:
            await stack.enter_async_context(node)
            server = await stack.enter_async_context(Server([node.service]))
            await server.listen(f"127.0.0.1:{ports[node.node_id]}")
        yield running


async def order(node, amounts):
    """Make one attempt at adding these amounts to their actors, and return the transaction."""
    async with node.coordinator.transaction() as transaction:
        for actor, amount in amounts.items():
            await transaction.add_operation(actor, "change", amount)
    return transaction


async def order_with_retries(node, amounts):
    """Repeat :func:`order` after retryable errors, and return the last transaction."""

    async def work(transaction):
        for actor, amount in amounts.items():
            await transaction.add_operation(actor, "change", amount)
        return transaction

    return await node.coordinator.transact(work, within=HANG)


def manual_id():
    """Return the ID of a transaction whose messages the test sends through the node ``bank``."""
    return TransactionId.new(BANK)


async def prepare(node, identity, actor=ANN, amount=5):
    """Send a Prepare, and return the vote."""
    message = Prepare(identity, [TransactionOperation("1", actor, "change", amount)], HANG)
    return (await node.sender.send_message(actor, message, timeout=HANG)).vote
