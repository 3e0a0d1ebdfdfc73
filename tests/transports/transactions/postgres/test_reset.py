"""Nothing that ``apply`` does to its session reaches the next transaction, and what ``connect`` has set stays."""

import json

import pytest

from orbit_net.errors import ConfigurationError, TransactionAborted
from orbit_net.transactions import Abort, PostgresParticipant, VoteKind
from support.postgres_bank import ANN, DRIVERS, change, manual_id, nodes, order, prepare
from support.postgres_server import pgbouncer
from support.timeouts import HANG

pytestmark = [pytest.mark.anyio, pytest.mark.slow, pytest.mark.once, pytest.mark.posix("needs PostgreSQL")]

SESSION = """
    SELECT json_build_array(session_user, current_user, current_setting('search_path'), current_setting('TimeZone'),
        current_setting('work_mem'), coalesce(current_setting('app.tenant', true), ''),
        coalesce(current_setting('app.region', true), ''), coalesce(current_setting('app.shard', true), ''))::text
"""
CHANGES = """
    SET search_path = pg_catalog, public; SET TimeZone = 'Asia/Tokyo'; SET work_mem = '9MB'; SET app.region = 'us';
    SELECT set_config('app.tenant', 'acme', false), pg_advisory_lock(42), nextval('numbers');
    SET SESSION AUTHORIZATION deputy; SET ROLE pg_write_all_data
"""
LOCKS = "SELECT count(*) FROM pg_locks WHERE locktype = 'advisory' AND objid = 42"


@pytest.fixture
def anyio_backend():
    return "asyncio"


@pytest.fixture(scope="module", autouse=True)
def deputy(shared_server):
    shared_server.sql("CREATE ROLE deputy SUPERUSER")
    yield
    shared_server.sql("DROP ROLE deputy")


def run_statements(cursor, operation):
    for statement in operation.operation_data:
        cursor.execute(statement)
    return cursor.fetchone()[0] if statement == SESSION else None


async def session_of(node):
    return json.loads(json.loads((await order(node, {ANN: [SESSION]})).states[ANN]))


@pytest.mark.parametrize("is_direct", [True, False], ids=["direct", "pgbouncer"])
@pytest.mark.parametrize("driver", DRIVERS)
async def test_session_is_reset_however_the_transaction_ends(bank, driver, is_direct):
    async def commit():
        await order(node, {ANN: [CHANGES]})

    async def abort_after_the_vote():
        identity = manual_id()
        assert (await prepare(node, identity, amount=[CHANGES])).kind is VoteKind.YES
        await node.sender.send_message(ANN, Abort(identity, "timed out"), timeout=HANG)

    async def fail_in_apply():
        with pytest.raises(TransactionAborted):
            await order(node, {ANN: [CHANGES, "SELECT 1 / 0"]})

    async def fail_in_prepare():
        with pytest.raises(TransactionAborted, match="23505"):
            await order(node, {ANN: [CHANGES, "INSERT INTO seats VALUES (1), (1)"]})

    bank.sql("CREATE SEQUENCE numbers; CREATE TABLE seats (id int UNIQUE INITIALLY DEFERRED)")
    with pgbouncer(bank.server, size=1) as port:
        connect = bank.connector(driver, port=None if is_direct else port)
        async with nodes(connect, run_statements, connections=1) as [node]:
            first = await session_of(node)
            for ending in (commit, abort_after_the_vote, fail_in_apply, fail_in_prepare):
                await ending()
                with bank.session(port) as other:
                    assert json.loads(other.run(SESSION)[0][0]) == first, ending
                assert (await session_of(node), bank.sql(LOCKS)) == (first, [[0]]), ending
            await commit()
            with pytest.raises(TransactionAborted):
                await order(node, {ANN: ["SELECT lastval()"]})


@pytest.mark.parametrize("driver", ["pg8000", "psycopg"])
async def test_settings_of_connect_outlast_each_reset(bank, driver):
    def connect():
        connection = bank.connector(driver)()
        cursor = connection.cursor()
        cursor.execute("""SET search_path = "Odd, ""one", public; SET TimeZone = 'Europe/Paris'""")
        cursor.execute(f"SET app.region = 'it''s \\ {'eu' * 600}'")
        cursor.execute("SELECT set_config(%s, %s, false), choose_shard()", ["app.tenant", "own"])
        return connection

    bank.sql("""
        CREATE SEQUENCE numbers;
        CREATE FUNCTION choose_shard() RETURNS text LANGUAGE sql AS $$ SELECT set_config('app.shard', '7', false) $$
    """)
    with connect() as plain:
        cursor = plain.cursor()
        cursor.execute(SESSION)
        expected = json.loads(cursor.fetchone()[0])
    with pytest.raises(ConfigurationError, match=r"connect\(\) runs statements.*custom_settings"):
        async with nodes(connect, run_statements):
            pass
    custom = ["app.region", "app.tenant", "app.shard", "app.unused"]
    async with nodes(connect, run_statements, connections=1, custom_settings=custom) as [node]:
        assert await session_of(node) == expected
        await order(node, {ANN: [CHANGES]})
        assert await session_of(node) == expected
        with pytest.raises(TransactionAborted, match="23514"):
            await order(node, {ANN: ["UPDATE accounts SET amount = -1"]})
        assert await session_of(node) == expected


@pytest.mark.parametrize("names", [["search_path"], ["app.a, app.b"], ['app.a" = 1; --'], [7]])
def test_custom_settings_are_names_with_a_dot(names):
    with pytest.raises(ConfigurationError, match="custom_settings"):
        PostgresParticipant(print, change, custom_settings=names)


async def test_reset_that_fails_after_the_prepare_does_not_turn_the_vote_into_a_no(bank):
    def connect():
        connection = bank.connector("pg8000")()
        if not calls:
            connection.cursor().execute("SET default_text_search_config = 'public.words'")
        return connection

    def apply(cursor, operation):
        calls.append(operation)
        bank.sql("DROP TEXT SEARCH CONFIGURATION words")
        change(cursor, operation)

    calls = []
    bank.sql("CREATE TEXT SEARCH CONFIGURATION words (COPY = simple)")
    async with nodes(connect, apply, custom_settings=[]) as [node]:
        await order(node, {ANN: 1})
        assert (len(calls), await bank.balances()) == (1, {"ann": 101, "bob": 100})
