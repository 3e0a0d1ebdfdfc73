"""What the function ``apply`` of a PostgresParticipant may do, and that breaking its rules changes nothing."""

import json
from contextlib import ExitStack, suppress
from decimal import Decimal

import pytest

from orbit_net.errors import TransactionAborted, TransactionRefused
from support.by_hand import without_streams
from support.postgres_bank import (
    ANN,
    BOB,
    CONNECTIONS,
    VISITS,
    account,
    change,
    change_and_report,
    nodes,
    order,
)
from support.postgres_server import pgbouncer

pytestmark = [pytest.mark.anyio, pytest.mark.slow, pytest.mark.once, pytest.mark.posix("needs PostgreSQL")]

each_driver = pytest.mark.parametrize(
    ("driver", "anyio_backend"), [("string", "trio"), ("pg8000", "asyncio"), ("psycopg", "trio")]
)
one_loop = pytest.mark.parametrize("anyio_backend", ["asyncio"])
ENDED, IGNORED = "has committed or rolled back", "has ignored an SQL error"
WRITE = "UPDATE accounts SET amount = amount + 1000 WHERE key = 'bob'"


@pytest.fixture(scope="module")
def pooler(shared_server):
    with pgbouncer(shared_server) as port:
        yield port


@each_driver
async def test_transaction_changes_the_database_and_a_built_in_participant_or_neither(bank, driver, caplog):
    def apply(cursor, operation):
        change(cursor, operation)
        if not cursor.rowcount:
            raise TransactionRefused("no such account")

    async with nodes(bank.connector(driver), apply) as [node]:
        await order(node, {ANN: -30, BOB: 30, VISITS: 1})
        with pytest.raises(TransactionAborted, match="no such account"):
            await order(node, {ANN: -1, account("eve"): 1, VISITS: 1})
        with pytest.raises(TransactionAborted, match=r"\(accounts_amount_check, SQLSTATE 23514\)") as caught:
            await order(node, {ANN: -71, BOB: 71, VISITS: 1})
        assert not caught.value.retryable
        assert (await bank.balances(), node.state(VISITS)) == ({"ann": 70, "bob": 130}, 1)
    assert bank.sql("SELECT count(*) FROM orbit_commits") == [[2]]
    await bank.wait_for(CONNECTIONS, [[0]])
    assert caplog.messages == []


# --- misuse ------------------------------------------------------------------------------------------


def hidden(step):
    def run(cursor):
        with suppress(Exception):
            step(cursor)

    return run


def statement(text):
    return lambda cursor: cursor.execute(text)


def commit(cursor):
    cursor.connection.commit()


def rollback(cursor):
    cursor.connection.rollback()


def write_in_a_transaction_block(cursor):
    with cursor.connection.transaction():
        cursor.execute(WRITE)


def leave_a_with_block(cursor):
    with cursor.connection:
        pass


ENDINGS = {
    "hidden error": (hidden(statement("SELECT 1 / 0")), IGNORED),
    "commit()": (commit, ENDED),
    "hidden commit()": (hidden(commit), ENDED),
    "COMMIT": (statement("COMMIT"), ENDED),
    "rollback()": (rollback, ENDED),
    "ROLLBACK": (statement("ROLLBACK"), ENDED),
}
LATER_WRITES = {
    "none": lambda cursor: None,
    "same cursor": statement(WRITE),
    "new cursor": lambda cursor: cursor.connection.cursor().execute(WRITE),
    "executemany": lambda cursor: cursor.executemany(WRITE.replace("1000", "%s"), [[1000]]),
}


def misuses(driver):
    """Yield the name of each misuse, its steps, and the cause that the caller must get."""
    writes = LATER_WRITES | ({"transaction()": write_in_a_transaction_block} if driver == "psycopg" else {})
    for name, (ending, cause) in ENDINGS.items():
        for later, write in writes.items():
            yield f"{name}, then {later}", [ending, write], cause
    yield "new transaction", [statement("ROLLBACK; BEGIN READ WRITE"), statement(WRITE)], ENDED
    yield "close()", [lambda cursor: cursor.connection.close()], "must not close its connection"
    yield "with block", [leave_a_with_block], f"must not close its connection|{ENDED}"
    yield "NOTIFY", [statement("NOTIFY orders")], "cannot prepare a transaction that uses NOTIFY"
    yield "temporary table", [statement("CREATE TEMPORARY TABLE scratch ()")], "a temporary table"
    for ending in ("ROLLBACK", "SELECT ';'; /* ' */ abort", "ROLLBACK AND CHAIN", "CLOSE ALL; COMMIT"):
        yield f"write in the text of {ending}", [hidden(statement(f"{ending}; {WRITE}; COMMIT"))], ENDED


@pytest.mark.private_names
@pytest.mark.parametrize("is_direct", [True, False], ids=["direct", "pgbouncer"])
@each_driver
async def test_apply_that_breaks_a_rule_changes_nothing_and_reports_the_cause(bank, pooler, driver, is_direct, caplog):
    steps, wrong = [], {}

    def apply(cursor, operation):
        change(cursor, operation)
        for step in steps:
            step(cursor)

    cases = list(misuses(driver))
    async with nodes(bank.connector(driver, port=None if is_direct else pooler), apply, connections=1) as [node]:
        for name, steps[:], cause in cases:
            try:
                await order(node, {ANN: -50, VISITS: 1})
                wrong[name] = "committed"
            except TransactionAborted as error:
                if error.retryable or not any(text in str(error) for text in cause.split("|")):
                    wrong[name] = str(error)
            steps.clear()
            await order(node, {ANN: 1})
        assert wrong == {}
        assert (await bank.balances(), node.state(VISITS)) == ({"ann": 100 + len(cases), "bob": 100}, 0)
    assert IGNORED in caplog.text


@each_driver
async def test_other_clients_of_pgbouncer_inherit_no_setting_and_no_lock(bank, pooler, driver):
    def apply(cursor, operation):
        change(cursor, operation)
        if operation.operation_data < 0:
            rollback(cursor)

    bank.sql(f"ALTER DATABASE {bank.name} SET default_transaction_isolation = 'repeatable read'")
    async with nodes(bank.connector(driver, port=pooler), apply) as [node]:
        for _ in range(8):  # psycopg prepares a statement on the server after five uses
            await order(node, {ANN: 1, BOB: 1})
            with pytest.raises(TransactionAborted):
                await order(node, {ANN: -1})
        assert await bank.balances() == {"ann": 108, "bob": 108}
        with ExitStack() as stack:
            for _ in range(3):  # each holds another of the pool's three connections
                other = stack.enter_context(bank.session(pooler))
                other.run(f"BEGIN; {WRITE} AND false")
                changed = other.run("SELECT name FROM pg_settings WHERE source = 'session' AND setting <> reset_val")
                assert {name for (name,) in changed} <= {"application_name"}  # PgBouncer sets that for each client
                assert other.run("SELECT current_user") == [["orbit"]]


async def deferred(cursor, operation):
    change(cursor, operation)


def generator(cursor, operation):
    yield change(cursor, operation)


@one_loop
@pytest.mark.parametrize("function", [deferred, generator])
async def test_wrapper_of_an_async_function_or_a_generator_gets_a_no_vote(bank, function, caplog):
    async with nodes(bank.url, lambda *arguments: function(*arguments)) as [node]:
        with pytest.raises(TransactionAborted):
            await order(node, {ANN: 1})
        assert await bank.balances() == {"ann": 100, "bob": 100}
    assert "TypeError: apply" in caplog.text


@one_loop
async def test_cursor_is_rejected_after_apply_has_returned(bank):
    kept = []
    async with nodes(bank.url, lambda cursor, operation: kept.append(cursor)) as [node]:
        await order(node, {ANN: 1})
        with pytest.raises(Exception, match="used after that function had returned"):
            kept[0].execute(WRITE)
        assert await bank.balances() == {"ann": 100, "bob": 100}


@one_loop
async def test_unexpected_exception_is_logged_and_its_text_is_not_sent(bank, caplog):
    def apply(cursor, operation):
        change(cursor, operation)
        raise ValueError("private data")

    async with nodes(bank.url, apply) as [node]:
        with pytest.raises(TransactionAborted) as caught:
            await order(node, {ANN: 1})
        assert await bank.balances() == {"ann": 100, "bob": 100}
    assert "private data" not in str(caught.value)
    assert "ValueError: private data" in caplog.text


# --- what is allowed ---------------------------------------------------------------------------------


@each_driver
async def test_error_that_is_caught_in_a_savepoint_does_not_stop_the_commit(bank, driver):
    def apply(cursor, operation):
        cursor.execute("SAVEPOINT attempt")
        try:
            cursor.execute("INSERT INTO accounts VALUES ('ann', 0)")
        except Exception:  # noqa: BLE001 - of either driver
            cursor.execute("ROLLBACK TO attempt")
        change(cursor, operation)

    async with nodes(bank.connector(driver), apply) as [node]:
        await order(node, {ANN: 1})
        assert await bank.balances() == {"ann": 101, "bob": 100}


@one_loop
async def test_rollback_in_a_string_or_a_comment_is_no_misuse(bank):
    def apply(cursor, operation):
        cursor.execute("SELECT 'a; rollback', E'\\'; commit', $x$; abort$x$ AS \"; commit\" -- ; rollback")
        return cursor.fetchone()

    async with nodes(bank.url, apply) as [node]:
        assert json.loads((await order(node, {ANN: 0})).states[ANN]) == ["a; rollback", "'; commit", "; abort"]


@pytest.mark.parametrize(
    ("driver", "scope", "anyio_backend"), [("string", "LOCAL", "asyncio"), ("psycopg", "SESSION", "trio")]
)
async def test_apply_may_change_the_role_and_the_search_path(bank, driver, scope):
    def apply(cursor, operation):
        cursor.execute(f"SET {scope} ROLE {tenant}; SET {scope} search_path = {tenant}")
        change(cursor, operation)

    app, tenant = f"app_{driver}", f"tenant_{driver}"
    bank.sql(
        f"CREATE ROLE {tenant}; CREATE ROLE {app} LOGIN NOINHERIT IN ROLE {tenant}; "
        f"GRANT ALL ON SCHEMA public TO {app}; CREATE SCHEMA AUTHORIZATION {tenant}; "
        f"CREATE TABLE {tenant}.accounts AS TABLE accounts; GRANT ALL ON {tenant}.accounts TO {tenant}"
    )
    async with nodes(bank.connector(driver, user=app), apply, connections=1) as [node]:
        for _ in range(2):
            await order(node, {ANN: 1})
        assert await bank.balances() == {"ann": 100, "bob": 100}
    assert bank.sql(f"SELECT amount FROM {tenant}.accounts WHERE key = 'ann'") == [[102]]
    assert bank.sql("SELECT count(*) FROM public.orbit_commits") == [[2]]


@one_loop
async def test_row_factory_of_psycopg_applies_to_the_cursor_of_apply(bank):
    from psycopg.rows import dict_row

    def apply(cursor, operation):
        return cursor.execute("SELECT amount FROM accounts WHERE key = 'ann'").fetchone()

    async with nodes(lambda: bank.connector("psycopg")(row_factory=dict_row), apply) as [node]:
        assert (await order(node, {ANN: 0})).states == {ANN: '{"amount":100}'}


@pytest.mark.private_names
@each_driver
async def test_sqlalchemy_session_that_commits_the_connection_changes_nothing(bank, driver):
    from sqlalchemy import StaticPool, create_engine, text
    from sqlalchemy.orm import Session

    def apply(cursor, operation):
        url = "postgresql+psycopg://" if driver == "psycopg" else "postgresql+pg8000://"
        options = {"poolclass": StaticPool, "skip_autocommit_rollback": operation.operation_data}
        with Session(create_engine(url, creator=lambda: cursor.connection, **options)) as session, session.begin():
            session.execute(text(WRITE))

    async with nodes(bank.connector(driver), apply) as [node]:
        for skips_rollback in (True, False):
            with pytest.raises(TransactionAborted, match=ENDED):
                await order(node, {ANN: skips_rollback})
        assert await bank.balances() == {"ann": 100, "bob": 100}


# --- keys and results --------------------------------------------------------------------------------


@each_driver
async def test_odd_and_long_keys_stay_text_and_stay_apart(bank, driver):
    def apply(cursor, operation):
        cursor.execute("INSERT INTO accounts VALUES (%s, 1)", [str(operation.target_actor.key)])

    keys = ["", "o'hara", "'; COMMIT; --", "%s :a $1 \\", "a/b=c", "no-key", "\n", "ü" * 200, "x" * 999, "x" * 1000]
    async with nodes(bank.connector(driver), apply) as [node]:
        await order(node, {account(key): 0 for key in keys})
        assert await bank.balances() == {"ann": 100, "bob": 100} | dict.fromkeys(keys, 1)


@pytest.mark.parametrize(("batches", "anyio_backend"), [(True, "asyncio"), (False, "trio")])
async def test_last_result_of_each_actor_reaches_the_caller(bank, batches):
    def apply(cursor, operation):
        return change_and_report(cursor, operation) if operation.operation_data else None

    async with nodes(bank.url, apply, shops=1) as [_, shop]:
        if not batches:
            without_streams(shop)
        async with shop.coordinator.transaction() as transaction:
            for actor, amount in ((ANN, 1), (ANN, 2), (ANN, 0), (BOB, 0)):
                await transaction.add_operation(actor, "change", amount)
        assert transaction.states == {ANN: "103"}


async def test_result_that_is_too_large_for_the_stream_arrives_and_is_computed_once(bank):
    calls = []

    def apply(cursor, operation):
        calls.append(operation)
        return [change_and_report(cursor, operation), "é" * 10_000]

    async with nodes(bank.url, apply, shops=1) as [_, shop]:
        for balance in range(101, 111):  # the first messages open the stream
            transaction = await order(shop, {ANN: 1})
            assert json.loads(transaction.states[ANN]) == [balance, "é" * 10_000]
        assert (len(calls), await bank.balances()) == (10, {"ann": 110, "bob": 100})


@one_loop
async def test_result_that_is_not_json_and_a_read_get_a_no_vote_with_a_remedy(bank):
    def apply(cursor, operation):
        return Decimal(change_and_report(cursor, operation))

    async with nodes(bank.url, apply) as [node]:
        with pytest.raises(TransactionAborted, match="returned a Decimal that is not JSON"):
            await order(node, {ANN: 1})
        with pytest.raises(TransactionAborted, match="return the value from apply"):
            await node.coordinator.snapshot([ANN])
        with pytest.raises(TransactionRefused, match="has its data in a database"):
            node.state(ANN)
        assert await bank.balances() == {"ann": 100, "bob": 100}
