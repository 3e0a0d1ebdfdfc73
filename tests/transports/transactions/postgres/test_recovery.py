"""Repeated messages, restarts, outages and failovers of a PostgresParticipant.

``test_orders_example.py`` kills each process, and PostgreSQL, at each step.
"""

import subprocess
import sys
from contextlib import ExitStack
from functools import partial
from itertools import count

import anyio
import pytest
from anyio.to_thread import run_sync

from orbit_net.errors import TransactionAborted, TransactionRefused
from orbit_net.transactions import (
    Abort,
    Commit,
    PostgresParticipant,
    TransactionVote,
    VoteKind,
)
from support.etcd_server import free_ports
from support.postgres_bank import (
    ANN,
    BOB,
    DRIVERS,
    PREPARED,
    VISITS,
    Bank,
    account,
    change,
    change_and_report,
    manual_id,
    nodes,
    order,
    order_with_retries,
    prepare,
)
from support.postgres_server import replicated
from support.settle import until
from support.timeouts import HANG

pytestmark = [pytest.mark.anyio, pytest.mark.slow, pytest.mark.once, pytest.mark.posix("needs PostgreSQL")]

one_loop = pytest.mark.parametrize("anyio_backend", ["asyncio"])


@pytest.mark.parametrize(("driver", "anyio_backend"), [("string", "asyncio"), ("psycopg", "trio")])
async def test_repeated_messages_neither_wait_nor_apply_again_also_after_a_restart(bank, driver):
    identity, connect = manual_id(), bank.connector(driver)
    async with nodes(connect, change_and_report, lock_timeout=10 * HANG) as [node]:
        assert [await prepare(node, identity) for _ in range(2)] == [TransactionVote.yes("105")] * 2
        for _ in range(2):
            assert (await node.sender.send_message(ANN, Commit(identity))).success
    async with nodes(connect, change_and_report) as [node]:
        assert await prepare(node, identity) == TransactionVote.yes()
        assert (await node.sender.send_message(ANN, Commit(identity))).success
        with pytest.raises(TransactionRefused, match="has committed"):
            await node.sender.send_message(ANN, Abort(identity, "late"))
        with pytest.raises(TransactionRefused, match="neither prepared nor committed"):
            await node.sender.send_message(ANN, Commit(manual_id()))
        assert (await node.sender.send_message(ANN, Abort(manual_id(), "never prepared"))).success
    assert await bank.balances() == {"ann": 105, "bob": 100}
    assert bank.sql("SELECT name FROM orbit_commits") == [[identity.to_name(ANN)]]


@one_loop
async def test_prepare_that_is_repeated_after_a_restart_votes_yes_only_if_no_result_was_lost(bank):
    def apply(cursor, operation):
        balance = change_and_report(cursor, operation)
        return balance if operation.target_actor == ANN else None

    identity = manual_id()
    async with nodes(bank.url, apply) as [node]:
        for actor in (ANN, BOB):
            await prepare(node, identity, actor)
    async with nodes(bank.url, apply, lock_timeout=0.05) as [node]:
        vote = await prepare(node, identity, ANN)
        assert (vote.kind, vote.retryable, vote.state) == (VoteKind.NO, True, None)
        assert await prepare(node, identity, BOB) == TransactionVote.yes()
        await node.sender.broadcast_message([ANN, BOB], Commit(identity))  # the first votes may have counted
    assert await bank.balances() == {"ann": 105, "bob": 105}


@one_loop
async def test_result_of_an_attempt_that_another_node_has_replaced_is_not_repeated(bank):
    identity = manual_id()
    async with nodes(bank.url, change_and_report) as [one], nodes(bank.url, change_and_report) as [other]:
        assert await prepare(one, identity) == TransactionVote.yes("105")
        await other.sender.send_message(ANN, Abort(identity, "again"))
        await order(other, {ANN: 10})
        assert await prepare(other, identity) == TransactionVote.yes("115")
        assert (await prepare(one, identity)).kind is VoteKind.NO
        await other.sender.send_message(ANN, Commit(identity))
    assert await bank.balances() == {"ann": 115, "bob": 100}


@one_loop
@pytest.mark.parametrize("statement", ["PREPARE TRANSACTION", "COMMIT PREPARED"])
async def test_order_commits_once_with_its_result_if_the_response_to_a_statement_is_lost(bank, statement):
    import psycopg

    is_armed = False

    class Cursor(psycopg.Cursor):
        def execute(self, query, *arguments):
            nonlocal is_armed
            super().execute(query, *arguments)
            if is_armed and statement in query:
                is_armed = False
                self.connection.pgconn.finish()
                raise psycopg.OperationalError("the connection is lost")
            return self

    connect = partial(bank.connector("psycopg"), cursor_factory=Cursor)
    async with nodes(connect, change_and_report, lock_timeout=10 * HANG) as [node]:
        await order(node, {ANN: 1})
        is_armed = True
        assert (await order(node, {ANN: 1})).states == {ANN: "102"}
        assert (await bank.balances(), is_armed) == ({"ann": 102, "bob": 100}, False)


@pytest.mark.parametrize(("driver", "anyio_backend"), list(zip(DRIVERS, ["trio", "asyncio", "trio"], strict=True)))
async def test_attempts_outlasts_a_crash_of_the_database_during_apply(bank, driver, caplog):
    calls = count()

    def apply(cursor, operation):
        if next(calls) == 0:
            bank.server.kill()
        change(cursor, operation)

    async with nodes(bank.connector(driver), apply) as [node]:
        async with anyio.create_task_group() as tasks:
            tasks.start_soon(order_with_retries, node, {ANN: 1, VISITS: 1})
            await until(lambda: "the database of Account is unavailable" in caplog.text)
            await order_with_retries(node, {VISITS: 1})
            await run_sync(bank.server.start)
        assert (await bank.balances(), node.state(VISITS)) == ({"ann": 101, "bob": 100}, 2)


async def test_connections_that_the_server_has_closed_while_idle_fail_no_order(bank, caplog):
    others = "FROM pg_stat_activity WHERE datname = current_database() AND pid <> pg_backend_pid()"
    async with nodes(bank.url) as [node]:
        await order(node, {ANN: 1, BOB: 1})
        await bank.balances()
        bank.sql(f"SELECT pg_terminate_backend(pid) {others}")
        await order(node, {ANN: 1, BOB: 1})
        assert await bank.balances() == {"ann": 102, "bob": 102}


async def test_restarted_node_rolls_back_its_own_orphans_while_another_database_is_down(bank, tmp_path, free_tcp_port):
    async with nodes(bank.url, directory=tmp_path) as [node]:
        await order(node, {VISITS: 1})
        with pytest.raises(TransactionAborted):
            async with node.coordinator.transaction() as aborted:
                await aborted.add_operation(ANN, "change", -1_000)
    orphan = aborted.id
    bank.sql(f"BEGIN; UPDATE accounts SET amount = 0; PREPARE TRANSACTION '{orphan.to_name(ANN)}'")
    foreign = ["of another program", orphan.to_name(VISITS).replace("Counter", "Other")]
    for name in foreign:
        bank.sql(f"BEGIN; PREPARE TRANSACTION '{name}'")
    async with nodes(bank.url, directory=tmp_path) as [node]:
        node.register("Down", PostgresParticipant(bank.connector("string", port=free_tcp_port), change))
        await bank.wait_for(f"{PREPARED} ORDER BY gid", [[name] for name in sorted(foreign)])
    for name in foreign:
        bank.sql(f"ROLLBACK PREPARED '{name}'")
    assert await bank.balances() == {"ann": 100, "bob": 100}


@one_loop
async def test_service_of_a_bare_node_lists_and_resolves_both_kinds_after_a_restart(bank, tmp_path):
    identity, other, long = manual_id(), manual_id(), account("x" * 300)
    bank.sql("INSERT INTO accounts VALUES (:key, 0)", key=str(long.key))
    async with nodes(bank.url, directory=tmp_path) as [node]:
        for actor in (ANN, long, VISITS):
            await prepare(node, identity, actor)
        await prepare(node, other, BOB)
    async with nodes(bank.url, directory=tmp_path) as [node]:
        await until(lambda: set(node.service.in_doubt_transactions) == {identity, other})
        await node.service.resolve(other, commit=False)
        await node.service.resolve(identity.id, commit=True)
        assert bank.sql(PREPARED) == []
        assert node.service.in_doubt_transactions == []
        assert (await bank.balances(), node.state(VISITS)) == ({"ann": 105, "bob": 100, str(long.key): 5}, 5)


# --- processes and standbys --------------------------------------------------------------------------

NODE = """
import sys, anyio
from orbit_net.directory import StaticNodeResolver
from orbit_net.model import AddressableReference, NodeCapabilities, NodeId, NodeInfo, StringKey
from orbit_net.server import Server
from orbit_net.transactions import PostgresParticipant, TransactionConfig, TransactionNode

def change(cursor, operation):
    if not operation.operation_data:
        cursor.execute("SELECT pg_advisory_xact_lock(1)")  # the test delays this vote
    values = [operation.operation_data, str(operation.target_actor.key)]
    cursor.execute("UPDATE accounts SET amount = amount + %s WHERE key = %s", values)

async def main(name, url, *ports):
    ports = dict(zip(("shop", "bank"), map(int, ports)))
    infos = [NodeInfo(NodeId(each), "127.0.0.1", port, NodeCapabilities((each,))) for each, port in ports.items()]
    config = TransactionConfig(resend_max=1)
    node = TransactionNode(NodeId(name), StaticNodeResolver(infos), directory=name, config=config)
    node.register(name, PostgresParticipant(url, change, lock_timeout=120))
    async with node, Server([node.service]) as server:
        await server.listen(f"127.0.0.1:{ports[name]}")
        print("ready", flush=True)
        while await anyio.to_thread.run_sync(sys.stdin.readline):

            async def work(transaction):
                for side, key, amount in (("shop", "ann", -1), ("bank", "bob", 1), ("shop", "slow", 0)):
                    await transaction.add_operation(AddressableReference(side, StringKey(key)), "change", amount)

            await node.coordinator.transact(work)  # the kill may precede the response with the vote
            print("committed", flush=True)

anyio.run(main, *sys.argv[1:])
"""


@one_loop
@pytest.mark.release
async def test_transfer_is_atomic_when_its_participant_or_a_coordinator_with_own_rows_is_killed(bank, tmp_path):
    ports = list(map(str, free_ports(2)))

    def start(name):
        command = [sys.executable, "-c", NODE, name, bank.url, *ports]
        process = subprocess.Popen(command, cwd=tmp_path, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True)
        stack.enter_context(process)
        stack.callback(process.kill)
        assert process.stdout.readline() == "ready\n"
        return process

    with ExitStack() as stack:
        processes = {name: start(name) for name in ("bank", "shop")}
        for victim in processes:
            with bank.session() as delay:
                delay.run("SELECT pg_advisory_lock(1)")
                print(file=processes["shop"].stdin, flush=True)
                await bank.wait_for(f"SELECT count(*) FROM ({PREPARED}) AS names", [[2]])
                processes[victim].kill()
                processes[victim].wait()
            processes[victim] = start(victim)
            if victim == "bank":
                assert processes["shop"].stdout.readline() == "committed\n"
            assert await bank.balances() == {"ann": 99, "bob": 101}


@pytest.mark.release
@pytest.mark.parametrize(("driver", "anyio_backend"), [("string", "trio"), ("psycopg", "asyncio")])
async def test_vote_is_committed_on_a_promoted_synchronous_standby(driver):
    import psycopg

    with replicated(max_prepared_transactions=10) as (primary, standby):
        bank, identity = Bank(primary), manual_id()
        hosts = f"127.0.0.1:{primary.port},127.0.0.1"
        url = primary.url(bank.name, "?target_session_attrs=primary", host=hosts, port=standby.port)
        async with nodes(url if driver == "string" else partial(psycopg.connect, url)) as [node]:
            await order(node, {BOB: 1})
            await bank.balances()
            assert await prepare(node, identity) == TransactionVote.yes()
            primary.kill()
            with pytest.raises(TransactionAborted) as caught:
                await order(node, {BOB: 1})
            assert caught.value.retryable
            await run_sync(standby.promote)
            bank.server = standby
            assert (await node.sender.send_message(ANN, Commit(identity))).success
            await order_with_retries(node, {ANN: 1})
            assert await bank.balances() == {"ann": 106, "bob": 101}


@one_loop
@pytest.mark.release
async def test_repeated_prepare_and_commit_get_no_reply_before_the_standby_has_confirmed():
    waiting = "SELECT count(*) FROM pg_stat_activity WHERE wait_event = 'SyncRep'"
    identity, replies = manual_id(), []

    async def vote(node):
        replies.append((await prepare(node, identity)).kind is VoteKind.YES)

    async def acknowledge(node):
        replies.append((await node.sender.send_message(ANN, Commit(identity))).success)

    with replicated(max_prepared_transactions=10) as (primary, standby):
        bank = Bank(primary)
        async with nodes(bank.url, lock_timeout=0.05) as [one], nodes(bank.url, lock_timeout=0.05) as [other]:
            standby.kill()
            async with anyio.create_task_group() as tasks:
                for number, node in enumerate((one, other), 1):
                    tasks.start_soon(vote, node)
                    await bank.wait_for(waiting, [[number]])
                assert replies == []
                await run_sync(standby.start)
            assert replies == [True, True]

            standby.kill()
            async with anyio.create_task_group() as tasks:
                tasks.start_soon(acknowledge, one)
                await bank.wait_for(waiting, [[1]])
                # As when its connection is lost: the commit becomes visible, although the standby lacks it.
                bank.sql("SELECT pg_terminate_backend(pid) FROM pg_stat_activity WHERE wait_event = 'SyncRep'")
                await bank.wait_for(f"{waiting} AND query NOT LIKE 'COMMIT PREPARED%'", [[1]])
                assert replies == [True, True]
                await run_sync(standby.start)
            assert (replies, await bank.balances()) == ([True] * 3, {"ann": 105, "bob": 100})
