"""How a PostgresParticipant connects, what stops its node from opening, and that no password is shown."""

import logging
import traceback
from copy import copy
from functools import partial

import pytest

from orbit_net.directory import StaticNodeResolver
from orbit_net.errors import ConfigurationError, TransactionAborted
from orbit_net.transactions import PostgresParticipant, TransactionNode
from support.certificates import Authority
from support.imports import loaded_by
from support.postgres_bank import (
    ANN,
    BANK,
    CONNECTIONS,
    DRIVERS,
    Bank,
    Counter,
    change,
    fast_server,
    nodes,
    order,
)
from support.postgres_server import PASSWORD, pgbouncer
from support.programs import output_of
from support.tx_logs import memory_logs

pytestmark = [pytest.mark.slow, pytest.mark.once, pytest.mark.posix("needs PostgreSQL")]

SECRET = "s3cret"
"""The start of each password."""


@pytest.fixture
def anyio_backend():
    return "asyncio"


@pytest.fixture(autouse=True)
def no_password_in_the_log(caplog):
    caplog.set_level(logging.DEBUG, "orbit_net")
    yield
    assert SECRET not in "".join(map(logging.Formatter().format, caplog.get_records("call")))


async def failure_to_open(connect):
    """Return the text of the error with which a node fails to open."""
    participant = PostgresParticipant(connect, change)
    node = TransactionNode(BANK, StaticNodeResolver([]))
    node.register("Account", participant)
    with pytest.raises(ConfigurationError, match="the database of Account") as caught:
        async with node:
            pass
    assert SECRET not in "".join([*traceback.format_exception(caught.value), repr(participant), repr(node)])
    return str(caught.value)


@pytest.mark.anyio
async def test_wrong_password_and_unknown_database_stop_the_node_from_opening(bank):
    bank.sql(f"CREATE ROLE guarded LOGIN PASSWORD '{PASSWORD}'")
    with pgbouncer(bank.server) as pooler:
        for driver in DRIVERS:
            for place in ({"user": "guarded"}, {"port": pooler}):
                connect = bank.connector(driver, password=f"{SECRET}-but-wrong", **place)
                assert "authentication failed" in await failure_to_open(connect)
    missing = copy(bank)
    missing.name = "missing"
    for driver in DRIVERS:
        assert 'database "missing" does not exist' in await failure_to_open(missing.connector(driver))


@pytest.mark.anyio
async def test_database_without_prepared_transactions_stops_the_node_from_opening():
    with fast_server(max_prepared_transactions=0) as server:
        bank = Bank(server)
        for driver in DRIVERS:
            assert "max_prepared_transactions is 0" in await failure_to_open(bank.connector(driver))
        await bank.wait_for(CONNECTIONS, [[0]])


@pytest.mark.anyio
@pytest.mark.parametrize("driver", DRIVERS)
async def test_node_opens_while_its_database_is_down_and_orders_fail_as_retryable(bank, driver, free_tcp_port, caplog):
    async with nodes(bank.connector(driver, port=free_tcp_port)) as [node]:
        with pytest.raises(TransactionAborted, match="database is unavailable") as caught:
            await order(node, {ANN: 1})
    assert caught.value.retryable
    assert "Connection refused" in caplog.text


@pytest.mark.anyio
async def test_role_that_cannot_create_the_table_gets_the_statements_for_an_administrator(bank):
    bank.sql("CREATE ROLE clerk LOGIN; GRANT USAGE ON SCHEMA public TO clerk; GRANT ALL ON accounts TO clerk")
    connect = bank.connector("string", user="clerk")
    bank.sql((await failure_to_open(connect)).partition("administrator run: ")[2])
    async with nodes(connect) as [node]:
        await order(node, {ANN: 1})
        assert await bank.balances() == {"ann": 101, "bob": 100}
    bank.sql("REVOKE DELETE ON orbit_commits FROM clerk")
    assert "a privilege is missing" in await failure_to_open(connect)


MALFORMED = {
    "escape": f"postgresql://app:{SECRET}%zz@127.0.0.1:PORT/bank",
    "space": f"host=127.0.0.1 port=PORT password=my {SECRET}",
    "slash": f"postgresql://127.0.0.1:{SECRET}/rest@127.0.0.1:PORT/bank",  # the password's start is read as the port
}


@pytest.mark.anyio
@pytest.mark.parametrize("mistake", MALFORMED)
async def test_malformed_connection_string_is_not_quoted(mistake, free_tcp_port):
    import psycopg

    text = MALFORMED[mistake].replace("PORT", str(free_tcp_port))
    with pytest.raises(psycopg.Error, match=SECRET):
        psycopg.connect(text)
    for connect in (text, partial(psycopg.connect, text)):
        with pytest.raises((ConfigurationError, TransactionAborted)) as caught:
            async with nodes(connect) as [node]:
                await order(node, {ANN: 1})
        assert SECRET not in "".join(traceback.format_exception(caught.value))


class WithSlots:
    """Like the connection of psycopg2 or sqlite3, whose attributes cannot be replaced."""

    __slots__ = ()
    autocommit = False

    def cursor(self):
        raise NotImplementedError

    def close(self):
        pass


@pytest.mark.anyio
async def test_connect_that_returns_no_connection_of_a_supported_driver_is_rejected(bank):
    from sqlalchemy import NullPool, create_engine

    engine = create_engine("postgresql+psycopg://", creator=bank.connector("psycopg"), poolclass=NullPool)
    for connect in (lambda: None, lambda: bank.session().thing, engine.connect, WithSlots):
        assert "it must return a connection of pg8000.dbapi or psycopg" in await failure_to_open(connect)
    assert "must return the driver's own connection" in await failure_to_open(engine.raw_connection)
    await bank.wait_for(CONNECTIONS, [[0]])


@pytest.mark.anyio
@pytest.mark.parametrize("driver", ["pg8000", "psycopg"])
async def test_connect_that_returns_the_same_connection_again_is_refused(bank, driver):
    connection = bank.connector(driver)()
    with pytest.raises(ConfigurationError, match="it must open a new one each time"):
        async with nodes(lambda: connection):
            pass


@pytest.mark.anyio
@pytest.mark.release
async def test_orders_commit_over_verified_tls_with_a_password(tmp_path):
    import psycopg

    def apply(cursor, operation):
        change(cursor, operation)
        cursor.execute("SELECT ssl FROM pg_stat_ssl WHERE pid = pg_backend_pid()")
        return cursor.fetchone()[0]

    authority = Authority()
    (tmp_path / "ca.crt").write_bytes(authority.pem)
    (tmp_path / "other.crt").write_bytes(Authority("another authority").pem)
    with fast_server(pair=authority.issue(), rules="") as server:
        bank = Bank(server)
        url = f"{bank.url}?sslmode=verify-full&sslrootcert={tmp_path}/ca.crt"
        for connect in (url, partial(psycopg.connect, url)):
            async with nodes(connect, apply) as [node]:
                assert (await order(node, {ANN: 1})).states == {ANN: "true"}
        assert await bank.balances() == {"ann": 102, "bob": 100}
        url = url.replace("ca.crt", "other.crt")
        for connect in (url, partial(psycopg.connect, url)):
            assert "certificate verify failed" in await failure_to_open(connect)


async def deferred(cursor, operation):
    pass


def generator(cursor, operation):
    yield


@pytest.mark.parametrize(
    ("name", "value"),
    [
        ("connect", ""),
        ("connect", f"password={SECRET}".encode()),
        ("connect", deferred),
        ("apply", deferred),
        ("apply", generator),
        ("apply", f"password={SECRET}"),
        ("connections", 0),
        ("lock_timeout", 0),
    ],
)
def test_invalid_argument_is_rejected(name, value):
    with pytest.raises(ConfigurationError, match=name) as caught:
        PostgresParticipant(**{"connect": WithSlots, "apply": change, name: value})
    assert SECRET not in str(caught.value)


def test_actor_type_cannot_be_registered_twice():
    node = TransactionNode(BANK, StaticNodeResolver([]), **memory_logs())
    participant = PostgresParticipant(WithSlots, change)
    node.register("Counter", Counter())
    node.register("Account", participant)
    for actor_type, logic in (("Counter", participant), ("Account", participant), ("Account", Counter())):
        with pytest.raises(ConfigurationError, match="already registered"):
            node.register(actor_type, logic)


REGISTER = """
from orbit_net.directory import StaticNodeResolver
from orbit_net.model import NodeId
from orbit_net.transactions import PostgresParticipant, TransactionNode
TransactionNode(NodeId("bank"), StaticNodeResolver([])).register("Account", PostgresParticipant(print, print))
"""
WITHOUT_PG8000 = """
import sys
sys.modules["pg8000"] = None
from orbit_net.errors import ConfigurationError
from orbit_net.transactions import PostgresParticipant
try:
    PostgresParticipant("postgresql://app@127.0.0.1/bank", print)
except ConfigurationError as error:
    print(error)
"""


def test_only_a_connection_string_needs_a_driver():
    assert {"pg8000", "psycopg", "sqlalchemy"} & loaded_by(REGISTER) == set()
    assert "[postgres]" in " ".join(output_of(WITHOUT_PG8000))
