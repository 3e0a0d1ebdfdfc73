"""A repeated commit or abort never ends another transaction of a participant, and is never starved by them."""

import logging
import sqlite3

import anyio
import pytest

from orbit_net.errors import TransactionAborted
from orbit_net.transactions import Abort, Commit, TransactionVote
from support.by_hand import LEDGER, Ledger, actor, is_yes, prepare_of, run_transaction, running

pytestmark = [pytest.mark.anyio, pytest.mark.usefixtures("virtual_time")]

SLOW = actor("own", "slow")
INVALID, LATE = -1, -2
"""Rows whose prepare raises after a rollback, and whose prepare outlasts its transaction."""


class OneConnection:
    """A participant on SQLite, whose decisions end whatever is open. ``work`` is the duration of a prepare."""

    def __init__(self, work=0):
        self.database = sqlite3.connect(":memory:", isolation_level=None)
        self.database.execute("CREATE TABLE orders (row integer)")
        self.work = work

    async def prepare(self, transaction_id, operations, timeout):
        if self.database.in_transaction:
            return TransactionVote.no("busy", retryable=True)
        row = operations[0].operation_data
        self.database.execute("BEGIN")
        self.database.execute("INSERT INTO orders VALUES (?)", [row])
        if row == INVALID:
            self.database.rollback()
            raise ValueError("an invalid order")
        with anyio.CancelScope(shield=True):  # like a statement in a thread
            await anyio.sleep(3 if row == LATE else self.work)
        return TransactionVote.yes()

    async def commit(self, transaction_id):
        self.database.execute("COMMIT")

    async def abort(self, transaction_id, reason):
        self.database.execute("ROLLBACK")

    def close(self):
        rows = [row for (row,) in self.database.execute("SELECT row FROM orders")]
        self.database.close()
        return rows


class Rows:
    """A participant with a lock for each row, which tells its transactions apart. ``errors`` fail its next aborts."""

    def __init__(self):
        self.locks = {}
        self.errors = []

    async def prepare(self, transaction_id, operations, timeout):
        row = operations[0].operation_data
        with anyio.CancelScope(shield=True):
            await anyio.sleep(3 if row == LATE else 0)
        with anyio.move_on_after(2):
            while self.locks.setdefault(abs(row), transaction_id) != transaction_id:
                await anyio.sleep(0.1)
            return TransactionVote.yes()
        return TransactionVote.no("locked", retryable=True)

    async def commit(self, transaction_id):
        self.locks = {row: holder for row, holder in self.locks.items() if holder != transaction_id}

    async def abort(self, transaction_id, reason):
        if self.errors:
            raise self.errors.pop()
        await self.commit(transaction_id)


class OneAtATime:
    """A participant whose ``prepare`` waits for one lock, which only the holder's decision releases."""

    def __init__(self):
        self.lock, self.holder = anyio.Semaphore(1), None

    async def prepare(self, transaction_id, operations, timeout):
        await self.lock.acquire()
        self.holder = transaction_id
        await anyio.sleep(operations[0].operation_data)
        return TransactionVote.yes()

    async def commit(self, transaction_id):
        if self.holder == transaction_id:
            self.holder = None
            self.lock.release()

    async def abort(self, transaction_id, reason):
        await self.commit(transaction_id)


def slow_voter(seconds):
    return Ledger(lambda method: anyio.sleep(seconds if method == "prepare" else 0))


async def by_hand(world, row, *decisions):
    """Prepare a row in a manual transaction, send the decisions, and return its ID."""
    prepare, sender = prepare_of({LEDGER: row}, timeout=600), world.nodes["app"].sender
    for message in (prepare, *(decision(prepare.transaction_id) for decision in decisions)):
        await sender.broadcast_message([LEDGER], message)
    return prepare.transaction_id


@pytest.mark.parametrize("next_is", ["preparing", "prepared"])
@pytest.mark.parametrize("first", ["manual", "resent", "overtaken"])
async def test_repeated_abort_does_not_roll_back_the_next_transaction(first, next_is):
    orders = OneConnection(work=12 if next_is == "preparing" else 0)
    async with running("app", "own") as world:
        world.registry.add(LEDGER, orders)
        world.registry.add(SLOW, slow_voter(12))
        app = world.nodes["app"]
        if first == "manual":
            await by_hand(world, INVALID, Abort)
        else:
            with pytest.raises(TransactionAborted):
                await run_transaction(app, {LEDGER: INVALID if first == "resent" else LATE}, timeout=1)
        await run_transaction(app, {LEDGER: 7, SLOW: 1})
    assert orders.close() == [7]


async def test_repeated_commit_does_not_commit_the_next_transaction():
    orders = OneConnection()
    async with running("app", "own") as world:
        world.registry.add(LEDGER, orders)
        first = await by_hand(world, 1)
        orders.database.rollback()  # as after a lost connection
        await world.nodes["app"].sender.broadcast_message([LEDGER], Commit(first))
        second = await by_hand(world, 2)
        await anyio.sleep(30)
        await world.nodes["app"].sender.send_message(LEDGER, Abort(second))
    assert orders.close() == []


async def test_held_abort_runs_once_the_other_transaction_has_ended():
    rows = Rows()
    async with running("app", "own") as world:
        world.registry.add(LEDGER, rows)
        rows.errors = [ConnectionError()]
        await by_hand(world, 1, Abort)
        second = await by_hand(world, 2)
        await anyio.sleep(30)
        await world.nodes["app"].sender.send_message(LEDGER, Commit(second))
        await anyio.sleep(1)
        assert rows.locks == {}


@pytest.mark.parametrize("row", [abs(LATE), 5], ids=["its row", "another row"])
async def test_participant_that_is_never_idle_gets_its_repeated_abort(row):
    rows = Rows()

    async def order_by_hand():
        prepare, sender = prepare_of({LEDGER: row}), world.nodes["app"].sender
        if is_yes(await sender.send_message(LEDGER, prepare)):
            await anyio.sleep(0.7)
            await sender.send_message(LEDGER, Commit(prepare.transaction_id))

    async with running("app", "own") as world, anyio.create_task_group() as tasks:
        world.registry.add(LEDGER, rows)
        rows.errors = [ConnectionError()] * 2  # beside prepare, and right after it
        late = prepare_of({LEDGER: LATE})
        tasks.start_soon(world.nodes["app"].sender.broadcast_message, [LEDGER], late)
        await anyio.sleep(1)
        await world.nodes["app"].sender.broadcast_message([LEDGER], Abort(late.transaction_id))
        await anyio.sleep(2.1)
        assert rows.locks == {abs(LATE): late.transaction_id}
        for _ in range(12):
            tasks.start_soon(order_by_hand)
            await anyio.sleep(0.7 if row == 5 else 0.5)
        assert late.transaction_id not in rows.locks.values()


@pytest.mark.parametrize("second_vote", ["before the abort", "after the abort"])
async def test_participant_with_two_votes_gets_its_abort_beside_a_transaction_in_doubt(second_vote):
    rows = Rows()
    async with running("app", "own") as world:
        world.registry.add(LEDGER, rows)
        rows.errors = [ConnectionError()]
        if second_vote == "before the abort":
            in_doubt = await by_hand(world, 2)
            await by_hand(world, 1, Abort)
        else:
            await by_hand(world, 1, Abort)
            in_doubt = await by_hand(world, 2)
            await anyio.sleep(5)
            await by_hand(world, 3, Commit)
        await anyio.sleep(3)
        assert rows.locks == {2: in_doubt}


async def test_abort_that_a_program_resends_is_executed_beside_another_transaction():
    rows = Rows()
    async with running("app", "own") as world:
        world.registry.add(LEDGER, rows)
        rows.errors = [ConnectionError()]
        first = await by_hand(world, 1, Abort)
        second = await by_hand(world, 2)
        await world.nodes["app"].sender.send_message(LEDGER, Abort(first))
        assert rows.locks == {2: second}


async def test_resent_abort_releases_a_prepare_that_waits_for_its_lock():
    rows, refusing = Rows(), Ledger()

    async def vote_no(*arguments):
        return TransactionVote.no("sold out")

    refusing.prepare = vote_no
    async with running("app", "own") as world, anyio.create_task_group() as tasks:
        world.registry.add(LEDGER, rows)
        world.registry.add(SLOW, refusing)
        rows.errors = [ConnectionError()]

        async def abort():
            with pytest.raises(TransactionAborted):
                await run_transaction(world.nodes["app"], {LEDGER: 1, SLOW: 1})

        tasks.start_soon(abort)
        await anyio.sleep(0.01)
        assert is_yes(await world.nodes["app"].sender.send_message(LEDGER, prepare_of({LEDGER: 1})))


@pytest.mark.slow
async def test_resent_decisions_log_an_outage_once(caplog):
    ledger, outage = Ledger(), anyio.Event()
    commit = ledger.commit

    async def fail_during_outage(transaction_id):
        if not outage.is_set():
            raise ConnectionError("the database is down")
        await commit(transaction_id)

    ledger.commit = fail_during_outage
    async with running("app", "own") as world, anyio.create_task_group() as tasks:
        for number in range(20):
            world.registry.add(actor("own", str(number)), ledger)
            tasks.start_soon(run_transaction, world.nodes["app"], {actor("own", str(number)): 1})
        await anyio.sleep(30)
        outage.set()
        await anyio.sleep(30)
    failures = [each for each in caplog.records if each.levelno >= logging.WARNING and each.exc_info]
    assert ledger.balance == 120
    assert 1 <= len(failures) <= 2  # by the requests, and by the service's own attempts


async def test_order_that_is_cancelled_while_it_waits_for_a_lock_does_not_keep_it(caplog):
    async with running("app", "other", "own") as world, anyio.create_task_group() as tasks:
        world.registry.add(LEDGER, OneAtATime())
        world.registry.add(SLOW, slow_voter(4))
        tasks.start_soon(run_transaction, world.nodes["app"], {LEDGER: 0, SLOW: 1})
        await anyio.sleep(1)
        with anyio.move_on_after(1):
            await run_transaction(world.nodes["other"], {LEDGER: 0})
        with anyio.fail_after(3):
            await run_transaction(world.nodes["other"], {LEDGER: 0})
    assert "recovering()" not in caplog.text


@pytest.mark.parametrize(("seconds", "warnings"), [(4, 0), (30, 1)])
async def test_abort_that_is_held_for_long_logs_a_warning_with_the_remedy(seconds, warnings, caplog):
    rows = Rows()
    async with running("app", "own") as world:
        world.registry.add(LEDGER, rows)
        rows.errors = [ConnectionError()]
        first = await by_hand(world, 1, Abort)
        await by_hand(world, 2)
        await anyio.sleep(seconds)
    held = [record for record in caplog.records if "recovering()" in record.getMessage()]
    assert [(each.levelname, str(first) in each.getMessage()) for each in held] == [("WARNING", True)] * warnings
