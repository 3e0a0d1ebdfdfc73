"""Transactions of a PostgresParticipant that want the same actor or the same row."""

import threading
from itertools import count

import anyio
import pytest

from orbit_net.errors import TransactionAborted
from orbit_net.transactions import Abort, Commit, TransactionVote
from support.postgres_bank import (
    ANN,
    BOB,
    WAITING,
    account,
    change,
    manual_id,
    nodes,
    order,
    order_with_retries,
    prepare,
)
from support.settle import until
from support.timeouts import HANG

pytestmark = [pytest.mark.anyio, pytest.mark.slow, pytest.mark.once, pytest.mark.posix("needs PostgreSQL")]

one_loop = pytest.mark.parametrize("anyio_backend", ["asyncio"])


def read_then_write(cursor, operation):
    """Change ann's row without a row lock, whatever the actor, and return the isolation level."""
    cursor.execute("SELECT amount, current_setting('transaction_isolation') FROM accounts WHERE key = 'ann'")
    amount, level = cursor.fetchone()
    cursor.execute("UPDATE accounts SET amount = %s WHERE key = 'ann'", [amount + operation.operation_data])
    return level


def change_ann(cursor, operation):
    cursor.execute("UPDATE accounts SET amount = amount + %s WHERE key = 'ann'", [operation.operation_data])


async def check_turns(bank, connect, level):
    """Check that a Prepare on another node waits for the actor, and then sees the first transaction's change."""
    first, second, votes = manual_id(), manual_id(), []

    async def vote(node, identity):
        votes.append(await prepare(node, identity))

    async with (
        nodes(connect, read_then_write, lock_timeout=HANG) as [one],
        nodes(connect, read_then_write, lock_timeout=HANG) as [other],
    ):
        await vote(one, first)
        async with anyio.create_task_group() as tasks:
            tasks.start_soon(vote, other, second)
            await bank.wait_for(WAITING, [[1]])
            await one.sender.send_message(ANN, Commit(first))
        await other.sender.send_message(ANN, Commit(second))
    assert votes == [TransactionVote.yes(f'"{level}"')] * 2
    assert await bank.balances() == {"ann": 110, "bob": 100}


@pytest.mark.parametrize(
    ("level", "driver", "anyio_backend"),
    [
        ("read committed", "string", "asyncio"),
        ("repeatable read", "pg8000", "trio"),
        ("serializable", "psycopg", "asyncio"),
    ],
)
async def test_transactions_on_one_actor_take_turns_across_nodes_at_each_isolation_level(bank, level, driver):
    bank.sql(f"ALTER DATABASE {bank.name} SET default_transaction_isolation = '{level}'")
    await check_turns(bank, bank.connector(driver), level)


@one_loop
@pytest.mark.parametrize("autocommit", [False, True])
async def test_isolation_level_of_a_psycopg_connection_is_used(bank, autocommit):
    from psycopg import IsolationLevel

    def connect():
        connection = bank.connector("psycopg")(autocommit=autocommit)
        connection.isolation_level = IsolationLevel.REPEATABLE_READ
        return connection

    await check_turns(bank, connect, "repeatable read")


async def test_orders_of_two_coordinators_that_read_and_then_write_lose_no_debit(bank):
    async with nodes(bank.url, read_then_write, shops=2) as [_, *shops]:
        async with anyio.create_task_group() as tasks:
            for shop in shops * 10:
                tasks.start_soon(order_with_retries, shop, {ANN: -1})
        assert await bank.balances() == {"ann": 80, "bob": 100}


async def test_forty_orders_on_one_row_commit_at_their_first_attempt_with_two_connections(bank):
    async with nodes(bank.url, change_ann, connections=2, lock_timeout=HANG) as [node]:
        async with anyio.create_task_group() as tasks:
            for number in range(40):
                tasks.start_soon(order, node, {account(f"order {number}"): -1})
        assert await bank.balances() == {"ann": 60, "bob": 100}


@pytest.mark.parametrize(
    ("level", "anyio_backend"), [("read committed", "asyncio"), ("repeatable read", "trio")], ids=str
)
async def test_lock_timeout_is_retryable_and_leaves_no_lock(bank, level):
    bank.sql(f"ALTER DATABASE {bank.name} SET default_transaction_isolation = '{level}'")
    async with nodes(bank.url, change_ann, lock_timeout=0.05) as [node]:
        await prepare(node, holder := manual_id())
        for actor in (ANN, BOB):  # one waits for the actor, the other for the row
            with pytest.raises(TransactionAborted, match="55P03") as caught:
                await order(node, {actor: 1})
            assert caught.value.retryable
        await node.sender.send_message(ANN, Abort(holder, "done"))
        await order_with_retries(node, {ANN: 1})
        assert await bank.balances() == {"ann": 101, "bob": 100}


@pytest.mark.parametrize(("driver", "anyio_backend"), [("string", "trio"), ("psycopg", "asyncio")])
async def test_attempts_retries_a_serialization_failure_and_a_deadlock(bank, driver):
    calls = count()

    def apply(cursor, operation):
        call = next(calls)
        cursor.execute("SELECT 1")
        if call == 0:
            bank.sql("UPDATE accounts SET amount = amount + 10")  # after the snapshot
        if call == 1:
            cursor.execute("DO $$ BEGIN RAISE deadlock_detected; END $$")
        change(cursor, operation)

    bank.sql(f"ALTER DATABASE {bank.name} SET default_transaction_isolation = 'serializable'")
    async with nodes(bank.connector(driver), apply) as [node]:
        await order_with_retries(node, {ANN: 1})
        assert (next(calls), await bank.balances()) == (3, {"ann": 111, "bob": 110})


async def test_two_keys_of_one_transaction_on_one_row_fail_before_the_lock_timeout_with_a_remedy(bank):
    async with nodes(bank.url, change_ann, lock_timeout=HANG) as [node]:
        with pytest.raises(TransactionAborted, match=r"lock the same row.* the same actor key and type") as caught:
            await order(node, {ANN: 1, BOB: 1})
        assert not caught.value.retryable
        assert "Account/ann" in str(caught.value)
        assert "Account/bob" in str(caught.value)
        assert await bank.balances() == {"ann": 100, "bob": 100}


@one_loop
async def test_two_keys_that_scan_one_table_conflict_under_serializable_and_one_key_does_not(bank):
    def apply(cursor, operation):
        cursor.execute("SET LOCAL enable_indexscan = off; SET LOCAL enable_bitmapscan = off")  # as in a small table
        cursor.execute("UPDATE accounts SET amount = amount + 1 WHERE key = %s", [operation.operation_data])

    bank.sql(f"ALTER DATABASE {bank.name} SET default_transaction_isolation = 'serializable'")
    async with nodes(bank.url, apply) as [node]:
        with pytest.raises(TransactionAborted, match="40001"):
            await order(node, {ANN: "ann", BOB: "bob"})
        await bank.balances()
        async with node.coordinator.transaction() as transaction:
            for key in ("ann", "bob"):
                await transaction.add_operation(ANN, "change", key)
        assert await bank.balances() == {"ann": 101, "bob": 101}


@one_loop
async def test_wait_for_the_row_of_another_transaction_is_not_taken_for_that_mistake(bank):
    checks = "SELECT count(*) > 0 FROM pg_stat_activity WHERE datname = current_database() AND state = 'idle'"
    checks += " AND query LIKE '%pg_locks%'"

    def apply(cursor, operation):
        if operation.operation_data:
            change_ann(cursor, operation)

    async with nodes(bank.url, apply, lock_timeout=HANG) as [node]:
        await prepare(node, holder := manual_id())
        async with anyio.create_task_group() as tasks:
            tasks.start_soon(order, node, {BOB: 1, account("prepared at once"): 0})
            await bank.wait_for(checks, [[True]])
            await node.sender.send_message(ANN, Commit(holder))
        assert await bank.balances() == {"ann": 106, "bob": 100}


async def test_order_that_is_cancelled_during_apply_leaves_nothing_prepared(bank):
    entered, resumed = threading.Event(), threading.Event()

    def apply(cursor, operation):
        change(cursor, operation)
        entered.set()
        resumed.wait(HANG)

    async with nodes(bank.url, apply) as [node]:
        async with anyio.create_task_group() as tasks:
            tasks.start_soon(order, node, {ANN: 10})
            await until(entered.is_set)
            tasks.cancel_scope.cancel()
        resumed.set()
        await order_with_retries(node, {ANN: 1})
        assert await bank.balances() == {"ann": 101, "bob": 100}
