"""A PostgresParticipant reads and writes format 1: its table, the names of its transactions and its lock numbers."""

import json
from pathlib import Path

import anyio
import pytest

from orbit_net.errors import ConfigurationError, TransactionAborted
from orbit_net.transactions import Commit, TransactionId, TransactionVote
from support.postgres_bank import ANN, BANK, PREPARED, WAITING, Bank, account, fast_server, nodes, order, prepare

pytestmark = [pytest.mark.anyio, pytest.mark.slow, pytest.mark.once, pytest.mark.posix("needs PostgreSQL")]

STORED = json.loads((Path(__file__).parent / "data" / "postgres-participant-1.json").read_text("utf-8"))
PARTS = STORED["prepared"]["parts"]
COMMITTED, IN_DOUBT = (
    TransactionId(STORED[kind]["id"], BANK, STORED["created_at"]) for kind in ("committed", "prepared")
)
LOCKS = """
    SELECT classid::bigint << 32 | objid::bigint FROM pg_locks JOIN pg_database ON oid = database
    WHERE locktype = 'advisory' AND datname = current_database()
"""
TABLE = """
    SELECT column_name, data_type, collation_name, column_default, obj_description('orbit_commits'::regclass),
        pg_get_indexdef('orbit_commits_pkey'::regclass)
    FROM information_schema.columns WHERE table_name = 'orbit_commits' ORDER BY ordinal_position
"""


@pytest.fixture
def anyio_backend():
    return "asyncio"


@pytest.fixture(scope="module")
def server():
    with fast_server() as running:
        yield running


def locks_of(part):
    return [part["actor_lock"], *part["result_locks"]]


async def test_stored_commits_and_votes_are_recognised(server):
    bank = Bank(server)
    bank.sql(STORED["table"])
    for name, created in STORED["committed"]["rows"]:
        bank.sql("INSERT INTO orbit_commits VALUES (:name, :created)", name=name, created=created)
    for number, part in enumerate(PARTS):
        bank.sql(
            f"BEGIN; SELECT pg_advisory_xact_lock(unnest(ARRAY{locks_of(part)})); "
            f"INSERT INTO orbit_commits VALUES ('{part['name']}'); INSERT INTO accounts VALUES ('{number}', 1); "
            f"PREPARE TRANSACTION '{part['name']}'"
        )
    async with nodes(bank.url, lock_timeout=0.05) as [node]:
        assert await prepare(node, COMMITTED) == TransactionVote.yes()
        assert "result of apply() was lost" in (await prepare(node, IN_DOUBT)).reason
        with pytest.raises(TransactionAborted, match="lock timeout"):
            await order(node, {ANN: 1})
        for part in PARTS:
            await node.sender.send_message(account(part["key"]), Commit(IN_DOUBT))
    assert await bank.balances() == {"ann": 100, "bob": 100, "0": 1, "1": 1, "2": 1}


async def test_table_names_and_locks_are_written_as_stored(server):
    bank = Bank(server)
    bank.sql(STORED["table"])
    table = bank.sql(TABLE)
    bank.sql("DROP TABLE orbit_commits")

    async def vote():
        async with nodes(bank.url, lambda cursor, operation: json.loads(PARTS[0]["result"])) as [node]:
            for part in PARTS:
                await prepare(node, IN_DOUBT, account(part["key"]))

    async with anyio.create_task_group() as tasks:
        with bank.session() as other:
            other.run(f"SELECT pg_advisory_lock({STORED['table_lock']})")
            tasks.start_soon(vote)
            await bank.wait_for(WAITING, [[1]])
    assert bank.sql(TABLE) == table
    assert sorted(bank.sql(PREPARED)) == sorted([part["name"]] for part in PARTS)
    assert sorted(bank.sql(LOCKS)) == sorted([lock] for part in PARTS for lock in locks_of(part))
    for part in PARTS:
        bank.sql(f"COMMIT PREPARED '{part['name']}'")
    assert sorted(bank.sql("SELECT name FROM orbit_commits")) == sorted([part["name"]] for part in PARTS)


async def test_table_without_a_mark_opens_and_one_with_a_newer_mark_does_not(server):
    bank = Bank(server)
    bank.sql(f"{STORED['table']}; COMMENT ON TABLE orbit_commits IS NULL")
    async with nodes(bank.url) as [node]:
        await order(node, {ANN: 1})
        assert await bank.balances() == {"ann": 101, "bob": 100}
    bank.sql("COMMENT ON TABLE orbit_commits IS 'orbit_net format 2'")
    with pytest.raises(ConfigurationError, match="format 2', which needs a newer release"):
        async with nodes(bank.url):
            pass
