"""Records that no message waits for are written within a bounded time, and cost a busy log no sync."""

from contextlib import asynccontextmanager

import anyio
import pytest

from orbit_net._transports.transactions.core.effects import Effects
from orbit_net._transports.transactions.storage.journal import Journal
from orbit_net.errors import StorageError
from orbit_net.transactions import MemoryLog, MemoryVoteLog, StateKind
from support.txnet import account, bank, transfer

pytestmark = [pytest.mark.anyio, pytest.mark.usefixtures("virtual_time")]

BOUND = 2.001
"""Seconds within which a lazy record is written."""


class Batches:
    blocking = False

    def __init__(self):
        self.written = []

    def write(self, records):
        self.written.append(list(records))


class Surviving(MemoryLog):
    """Stands for a disk. After ``crash()`` it drops the writes of a closing node, which a killed one never makes."""

    is_crashed = False

    def crash(self):
        self.is_crashed = True

    def load(self):
        self.is_crashed = False
        return super().load()

    def write(self, records):
        if not self.is_crashed:
            super().write(records)


@asynccontextmanager
async def flushing(log, failed=lambda error: None):
    journal = Journal(log, failed)
    async with anyio.create_task_group() as tasks:
        tasks.start_soon(journal.flush_lazy)
        yield lambda **effects: journal.submit(Effects(**effects), lambda: None)
        tasks.cancel_scope.cancel()


async def test_finished_commit_is_not_resent_after_its_idle_coordinator_is_killed():
    log = Surviving()
    async with bank("a", "b", logs=lambda name: (log if name == "a" else None, None)) as nodes:
        async with nodes.nodes["a"].coordinator.transaction() as transaction:
            await transaction.add_operation(account("b"), "debit", {"amount": 1})
        await anyio.sleep(BOUND)
        log.crash()
        for name in "ab":
            await nodes.stop(name)
        await nodes.start("b")  # without its history, so it would refuse the Commit
        coordinator = (await nodes.start("a")).coordinator
        await anyio.sleep(5)
        assert (await coordinator.get_transaction_state(transaction.id)).kind is StateKind.COMMITTED
        assert not coordinator.refused_commits


async def test_log_that_a_crash_loses_anyway_gets_no_additional_write():
    logs = MemoryLog(), MemoryVoteLog()
    async with bank("a", logs=lambda name: logs) as nodes:
        await transfer(nodes.nodes["a"], account("a", 1), account("a", 2), 1)
        await anyio.sleep(BOUND)
        assert logs[0].writes == 1


@pytest.mark.parametrize("delay", [0.01, 0.5, 0.99, 1.0, 1.5])
async def test_lazy_record_is_written_once_and_in_time_whenever_it_follows_a_write(delay):
    log = Batches()
    async with flushing(log) as submit:
        submit(lazy=(1,))
        await anyio.sleep(delay)
        submit(records=(2,), lazy=(3,))
        await anyio.sleep(BOUND)
    assert [record for batch in log.written for record in batch] == [1, 2, 3]


async def test_further_lazy_records_do_not_postpone_the_first():
    log = Batches()
    async with flushing(log) as submit:
        for number in range(5):
            submit(lazy=(number,))
            await anyio.sleep(0.3)
    assert log.written == [[0, 1, 2, 3]]


async def test_log_that_is_written_every_second_gets_no_additional_write():
    log = Batches()
    async with flushing(log) as submit:
        for _ in range(100):
            submit(records=("decided",))
            submit(lazy=("finished",))
            await anyio.sleep(0.93)
    assert len(log.written) == 100


async def test_idle_journal_sets_no_timer(monkeypatch):
    async def counted_sleep(seconds):
        timers.append(seconds)
        await sleep(seconds)

    timers, sleep = [], anyio.sleep
    monkeypatch.setattr(anyio, "sleep", counted_sleep)
    async with flushing(Batches()) as submit:
        await sleep(60)
        assert not timers
        submit(lazy=(1,))
        await sleep(60)
    assert len(timers) == 1


async def test_failed_write_of_lazy_records_fails_the_journal():
    class Full(Batches):
        def write(self, records):
            raise StorageError("the disk is full")

    failures = []
    async with flushing(Full(), failures.append) as submit:
        submit(lazy=(1,))
        await anyio.sleep(BOUND)
    assert list(map(str, failures)) == ["the disk is full"]
