"""A participant whose database has few free connections, or is down."""

from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager

import anyio
import pytest

from orbit_net._transports.transactions.postgres import decisions
from orbit_net.errors import InvocationFailed, TransactionAborted, TransactionRefused
from orbit_net.transactions import Abort, StateKind
from support.postgres_bank import (
    ANN,
    CONNECTIONS,
    VISITS,
    Counter,
    account,
    change,
    manual_id,
    nodes,
    order_with_retries,
    prepare,
)
from support.timeouts import HANG

pytestmark = [pytest.mark.anyio, pytest.mark.slow, pytest.mark.once, pytest.mark.posix("needs PostgreSQL")]


@contextmanager
def limited_role(bank, limit):
    """Yield the argument ``connect`` for a role with a connection limit."""
    role = f"limited_{bank.name}"
    bank.sql(f"CREATE ROLE {role} LOGIN CONNECTION LIMIT {limit}")
    bank.sql(f"GRANT ALL ON SCHEMA public TO {role}; GRANT ALL ON accounts TO {role}")
    try:
        yield bank.connector("string", user=role), role
    finally:
        bank.sql(f"DROP OWNED BY {role}; DROP ROLE {role}")


@pytest.mark.parametrize("limit", [2, 5])
async def test_each_reported_commit_is_applied_at_the_connection_limit(bank, limit):
    bank.sql("INSERT INTO accounts SELECT 'k' || n, 0 FROM generate_series(0, 9) n")
    states = []

    def slow_change(cursor, operation):
        change(cursor, operation)
        cursor.execute("SELECT pg_sleep(0.1)")  # so that each order wants a connection of its own

    async def buy(number):
        states.append((await order_with_retries(node, {account(f"k{number}"): 1})).state.kind)

    with limited_role(bank, limit) as (connect, role):
        async with nodes(connect, slow_change) as [node]:
            await order_with_retries(node, {ANN: 1})
            bank.sql(f"SELECT pg_terminate_backend(pid, 5000) FROM pg_stat_activity WHERE usename = '{role}'")
            async with anyio.create_task_group() as tasks:
                for number in range(10):
                    tasks.start_soon(buy, number)
            assert states == [StateKind.COMMITTED] * 10
            assert sum((await bank.balances()).values()) == 211


@pytest.mark.parametrize("driver", ["string", "psycopg"])
async def test_order_without_a_free_connection_aborts_and_the_log_names_the_setting(bank, caplog, driver):
    with limited_role(bank, 1) as (_, role):
        async with nodes(bank.connector(driver, user=role)) as [node]:
            with pytest.raises(TransactionAborted):
                await node.coordinator.transact([(ANN, "change", 1)], within=0.1)
    assert "lower connections= on all nodes" in caplog.text


async def test_decision_waits_for_the_only_connection_that_it_can_get(bank):
    with limited_role(bank, 1) as (connect, _):
        async with nodes(connect) as [node]:
            connections = node._branch_recovery.databases._by_type["Account"]._connections

            def step(connection):
                return connection.rows("SELECT 1 FROM pg_sleep(0.02)")[0][0]

            with ThreadPoolExecutor(4) as threads:
                assert list(threads.map(connections.run, [step] * 4)) == [1] * 4


async def test_decisions_give_their_spare_connections_to_apply(bank):
    with limited_role(bank, 3) as (connect, _):
        async with nodes(connect) as [node]:
            connections = node._branch_recovery.databases._by_type["Account"]._connections
            connections.run(lambda _: connections.run(lambda _: connections.run(lambda _: None)))
            await bank.wait_for(CONNECTIONS, [[3]])
            assert (await order_with_retries(node, {ANN: 1})).state.kind is StateKind.COMMITTED


async def test_call_for_a_database_that_is_down_skips_its_repeated_attempts(bank, monkeypatch):
    monkeypatch.setattr("orbit_net._transports.transactions.coordinating.attempts._FIRST_RESEND", HANG)  # real time
    votes = []
    monkeypatch.setattr(Counter, "apply", lambda self, state, operation: votes.append(state) or state + 1)
    async with nodes(bank.url, shops=1) as [_, shop]:
        bank.server.kill()
        attempts = []

        async def work(transaction):
            attempts.append(transaction)
            if len(attempts) == 6:
                assert len(votes) == 1
                await anyio.to_thread.run_sync(bank.server.start)
            await transaction.add_operation(VISITS, "change", 1)
            await transaction.add_operation(ANN, "change", 1)

        await shop.coordinator.transact(work, within=HANG)
        assert (len(attempts), len(votes)) == (6, 2)
        assert await bank.balances() == {"ann": 101, "bob": 100}


async def test_refusal_is_reported_behind_a_database_that_is_down(bank, monkeypatch):
    def refuse(self, state, operation):
        raise TransactionRefused("closed")

    monkeypatch.setattr(Counter, "apply", refuse)
    async with nodes(bank.url, shops=1) as [_, shop]:
        bank.server.kill()
        with pytest.raises(TransactionAborted) as raised:
            await shop.coordinator.transact([(ANN, "change", 1), (VISITS, "change", 1)], within=HANG)
        assert raised.value.refusal == "closed"


async def test_abort_that_overtakes_its_prepare_blames_no_standby_where_there_is_none(bank, monkeypatch):
    def before_the_prepare(connection, statement, name):
        return connection.execute_confirmed("ROLLBACK PREPARED 'not yet prepared'")

    async with nodes(bank.url) as [node]:
        await prepare(node, identity := manual_id())
        with monkeypatch.context() as patch:
            patch.setattr(decisions, "_execute_as_owner", before_the_prepare)
            with pytest.raises(InvocationFailed, match=r"preparing or finishing the transaction$"):
                await node._branch_recovery.hosted.find(ANN).abort(identity, "the caller was cancelled")
        await node.sender.send_message(ANN, Abort(identity, "the caller was cancelled"))
        assert await bank.balances() == {"ann": 100, "bob": 100}
