"""Prepares that wait for an actor take turns, and leave threads to the transaction that holds it."""

import os
import signal
from functools import partial
from random import Random

import anyio
import pytest

from orbit_net._transports.transactions.postgres import actor_waits
from orbit_net._transports.transactions.postgres.actor_waits import ActorWaits
from orbit_net._transports.transactions.postgres.preparation import Preparation, conflict
from orbit_net.transactions import Commit, TransactionOperation, TransactionVote, VoteKind
from support.postgres_bank import (
    ANN,
    BOB,
    PREPARED,
    WAITING,
    account,
    change,
    manual_id,
    nodes,
    order_with_retries,
    prepare,
)
from support.settle import until
from support.timeouts import HANG

pytestmark = [pytest.mark.anyio, pytest.mark.slow, pytest.mark.once, pytest.mark.posix("needs PostgreSQL")]


def queued(node):
    """Return the number of Prepares that wait for an actor."""
    queues = node._branch_recovery.databases._by_type["Account"]._waits.queues
    return sum(len(queue.turns) for queue in queues.values())


async def commit_alone(node, actor):
    identity = manual_id()
    assert (await prepare(node, identity, actor)).kind is VoteKind.YES
    await node.sender.send_message(actor, Commit(identity))


@pytest.mark.parametrize(
    ("connections", "level", "driver", "anyio_backend"),
    [
        (1, "read committed", "string", "asyncio"),
        (4, "read committed", "psycopg", "trio"),
        (2, "repeatable read", "pg8000", "trio"),
        (1, "repeatable read", "psycopg", "asyncio"),
    ],
)
async def test_holder_of_an_actor_gets_a_thread_for_its_next_one_however_many_wait(bank, connections, level, driver):
    bank.sql(f"ALTER DATABASE {bank.name} SET default_transaction_isolation = '{level}'")
    async with nodes(bank.connector(driver), change, connections=connections, lock_timeout=10 * HANG) as [node]:
        await prepare(node, holder := manual_id())
        async with anyio.create_task_group() as tasks:
            for _ in range(8):
                tasks.start_soon(commit_alone, node, ANN)
            await bank.wait_for(WAITING, [[min(connections // 2, 1)]])
            await until(lambda: queued(node) == 8)
            assert (await prepare(node, holder, BOB)).kind is VoteKind.YES
            await node.sender.broadcast_message([ANN, BOB], Commit(holder))
        assert (await bank.balances(), queued(node)) == ({"ann": 145, "bob": 105}, 0)


async def test_prepare_without_a_thread_notices_the_decision_of_another_process(bank):
    async with nodes(bank.url) as [one], nodes(bank.url, connections=1, lock_timeout=10 * HANG) as [other]:
        await prepare(one, holder := manual_id())
        await prepare(other, bystander := manual_id(), BOB)
        async with anyio.create_task_group() as tasks:
            tasks.start_soon(commit_alone, other, ANN)
            await until(lambda: queued(other))
            await one.sender.send_message(ANN, Commit(holder))
        await other.sender.send_message(BOB, Commit(bystander))
        assert await bank.balances() == {"ann": 110, "bob": 105}


async def test_single_connection_waits_in_the_database_if_no_other_transaction_needs_it(bank):
    async with nodes(bank.url) as [one], nodes(bank.url, connections=1, lock_timeout=10 * HANG) as [other]:
        await prepare(one, holder := manual_id())
        async with anyio.create_task_group() as tasks:
            tasks.start_soon(commit_alone, other, ANN)
            await bank.wait_for(WAITING, [[1]])
            await one.sender.send_message(ANN, Commit(holder))
        assert await bank.balances() == {"ann": 110, "bob": 100}


async def test_wait_without_a_thread_ends_after_the_lock_timeout_and_recognises_a_duplicate(bank):
    async with nodes(bank.url) as [one], nodes(bank.url, connections=1, lock_timeout=0.05) as [other]:
        await prepare(one, holder := manual_id())
        await prepare(other, bystander := manual_id(), BOB)
        vote = await prepare(other, manual_id())
        assert (vote.kind, vote.retryable, "55P03" in vote.reason) == (VoteKind.NO, True, True)
        assert (await prepare(other, holder)).kind is VoteKind.YES
        for actor, identity in ((ANN, holder), (BOB, bystander)):
            await other.sender.send_message(actor, Commit(identity))
        assert await bank.balances() == {"ann": 105, "bob": 105}


async def test_prepare_that_is_cancelled_without_a_thread_leaves_its_queue(bank):
    async with nodes(bank.url, connections=1, lock_timeout=10 * HANG) as [node]:
        await prepare(node, holder := manual_id())
        participant = node._branch_recovery.hosted.find(ANN)
        async with anyio.create_task_group() as tasks:
            tasks.start_soon(participant.prepare, manual_id(), [TransactionOperation("1", ANN, "change", 1)], HANG)
            await until(lambda: queued(node))
            tasks.cancel_scope.cancel()
        assert (queued(node), bank.sql(PREPARED)) == (0, [[holder.to_name(ANN)]])
        await node.sender.send_message(ANN, Commit(holder))
        assert await bank.balances() == {"ann": 105, "bob": 100}


@pytest.mark.usefixtures("virtual_time")
async def test_each_commit_on_the_actor_restarts_the_lock_timeout_of_an_overtaken_prepare():
    waits, preparation, start = ActorWaits(1, lock_timeout=1), Preparation("name", 7, [], HANG), anyio.current_time()

    async def lose():
        is_last = preparation.is_last
        await anyio.sleep(0.3)  # for the thread
        if anyio.current_time() < start + 10:
            waits.extend(7)
        waits.extend(8)
        return conflict("55P03") if is_last else None

    assert await waits.run(preparation, lose) == conflict("55P03")
    assert 10 < anyio.current_time() - start < 12
    assert not waits.queues


async def test_prepares_get_their_actor_in_the_order_of_their_arrival(bank):
    applied = []

    def apply(cursor, operation):
        applied.append(operation.operation_data)

    async def commit(amount):
        await prepare(node, identity := manual_id(), ANN, amount)
        await node.sender.send_message(ANN, Commit(identity))

    async with nodes(bank.url, apply, connections=4, lock_timeout=10 * HANG) as [node]:
        await prepare(node, holder := manual_id(), ANN, 0)
        async with anyio.create_task_group() as tasks:
            for amount in range(1, 13):
                tasks.start_soon(commit, amount)
                await until(lambda amount=amount: queued(node) == amount)
            await node.sender.send_message(ANN, Commit(holder))
    assert applied == list(range(13))


@pytest.mark.parametrize("anyio_backend", ["asyncio", "trio"])
async def test_orders_of_several_coordinators_for_the_same_actors_do_not_deadlock(bank, monkeypatch):
    monkeypatch.setattr(actor_waits, "_SLOW", HANG)  # on a busy machine, even a healthy connect can be overtaken
    # trio only reverses the tasks of an iteration. Once Hypothesis is imported, it would mix those of two requests.
    monkeypatch.setattr("trio._core._run._ALLOW_DETERMINISTIC_SCHEDULING", False)
    keys, attempts = [account(f"k{number}") for number in range(8)], []

    async def sell(shop, random):
        for _ in range(10):
            transaction = await order_with_retries(shop, dict.fromkeys(random.sample(keys, 3), 1))
            attempts.append(transaction.id.previous_attempts)

    running = nodes(bank.url, shops=6, connections=4, lock_timeout=HANG)
    async with running as [_, *shops], anyio.create_task_group() as tasks:
        for seed, shop in enumerate(shops * 2):
            tasks.start_soon(sell, shop, Random(seed))
    assert attempts == [0] * 120


@pytest.mark.parametrize("holder_goes_on", [False, True])
async def test_waits_for_a_dozen_locked_actors_leave_threads_to_other_prepares(bank, holder_goes_on):
    locked = [account(f"k{number}") for number in range(12)]
    async with nodes(bank.url, lock_timeout=10 * HANG) as [node]:
        holder = manual_id()
        for actor in locked:
            await prepare(node, holder, actor)
        async with anyio.create_task_group() as tasks:
            for actor in locked:
                tasks.start_soon(commit_alone, node, actor)
            await until(lambda: queued(node) == 12)
            await bank.wait_for(WAITING, [[5]])
            identity = holder if holder_goes_on else manual_id()
            assert (await prepare(node, identity)).kind is VoteKind.YES
            await node.sender.send_message(ANN, Commit(identity))
            await node.sender.broadcast_message(locked, Commit(holder))
        assert await bank.balances() == {"ann": 105, "bob": 100}


async def test_orders_go_on_while_an_earlier_one_hangs_on_a_silent_connection(bank):
    backends = []

    def apply(cursor, operation):
        cursor.execute("SELECT pg_backend_pid()")
        backends.append(cursor.fetchone()[0])
        change(cursor, operation)

    async with nodes(bank.url, apply, lock_timeout=10 * HANG) as [node], anyio.create_task_group() as hung:
        await commit_alone(node, ANN)
        os.kill(backends[0], signal.SIGSTOP)
        try:
            hung.start_soon(commit_alone, node, ANN)
            await until(lambda: queued(node))
            async with anyio.create_task_group() as tasks:
                for _ in range(3):
                    tasks.start_soon(commit_alone, node, ANN)
        finally:
            os.kill(backends[0], signal.SIGCONT)
    assert await bank.balances() == {"ann": 125, "bob": 100}


@pytest.mark.usefixtures("virtual_time")
async def test_prepares_for_one_actor_connect_to_an_unreachable_database_side_by_side():
    waits, start, waited = ActorWaits(10, lock_timeout=2), anyio.current_time(), []

    async def connect(preparation):
        waited.append(preparation.wait)
        await anyio.sleep(10)
        return TransactionVote.no("unavailable", retryable=True)

    async with anyio.create_task_group() as tasks:
        for number in range(20):
            preparation = Preparation(str(number), 7, [], HANG)
            tasks.start_soon(waits.run, preparation, partial(connect, preparation))
    assert anyio.current_time() - start == pytest.approx(12, abs=0.1)
    assert waited == [pytest.approx(2, abs=0.01)] + [0] * 19  # the others only try the lock, so they keep their order
    assert not waits.queues
