"""Prepares that wait for an actor leave threads to the transaction that holds it."""

import anyio
import pytest

from orbit_net.transactions import Commit, TransactionOperation, VoteKind
from support.postgres_bank import ANN, BOB, PREPARED, WAITING, change, manual_id, nodes, prepare
from support.settle import until
from support.timeouts import HANG

pytestmark = [pytest.mark.anyio, pytest.mark.slow, pytest.mark.once, pytest.mark.posix("needs PostgreSQL")]


def queued(node):
    """Return the number of Prepares that wait without a thread."""
    return sum(map(len, node._branch_recovery.databases._by_type["Account"]._waits.queues.values()))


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
            await bank.wait_for(WAITING, [[connections // 2]])
            await until(lambda: queued(node) == 8 - connections // 2)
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
    from orbit_net._cluster.transactions.postgres.actor_waits import ActorWaits
    from orbit_net._cluster.transactions.postgres.preparation import Preparation, conflict

    waits, preparation, start = ActorWaits(1, lock_timeout=1), Preparation("name", 7, [], HANG), anyio.current_time()

    async def lose():
        is_last = preparation.is_last
        await anyio.sleep(0.3)  # for the thread
        if anyio.current_time() < start + 10:
            waits.extend(7)
        waits.extend(8)
        return conflict("55P03") if is_last else None

    assert await waits.retry(preparation, lose) == conflict("55P03")
    assert 10 < anyio.current_time() - start < 12
    assert not waits.deadlines
