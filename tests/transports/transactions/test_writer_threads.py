"""The threads on which transaction logs are written."""

import asyncio
import threading
from contextlib import closing
from types import SimpleNamespace

import anyio
import pytest

from orbit_net._transports.common.wal import LocalFiles, RecordLog
from orbit_net._transports.transactions.core.effects import Effects
from orbit_net._transports.transactions.core.records import Decided
from orbit_net._transports.transactions.storage.journal import Journal
from orbit_net.errors import StorageError
from orbit_net.model import AddressableReference, NodeId, NoKey
from orbit_net.transactions import DiskLog, TransactionId
from support.settle import turns, until

pytestmark = pytest.mark.anyio

WRITER = "orbit_net writer"
FIRST, SECOND = (
    Decided(TransactionId.generate(NodeId("n1"), now_ms=now), (AddressableReference("Bank", NoKey()),))
    for now in (1, 2)
)


class Disk:
    """Records the thread of each append, which waits for ``gate`` and then raises ``error``, if there is one."""

    def __init__(self, monkeypatch):
        def append(log, records):
            self.threads.append(threading.current_thread())
            assert self.gate.wait(10)
            if self.error:
                raise self.error
            return original(log, records)

        self.threads, self.gate, self.error = [], threading.Event(), None
        self.gate.set()
        original = RecordLog.append
        monkeypatch.setattr(RecordLog, "append", append)


class OwnLog(DiskLog):
    def write(self, records):
        anyio.from_thread.run_sync(anyio.current_time)
        super().write(records)


class OwnFiles(LocalFiles):
    pass


async def opened(log):
    journal = Journal(log, lambda _: None)
    await journal.load()
    return journal


async def write_and_close(journal):
    async with anyio.create_task_group() as tasks:
        tasks.start_soon(journal.run)
        for record in (FIRST, SECOND):
            await journal.written(Effects(records=(record,)))
        tasks.cancel_scope.cancel()
    await journal.close()


def stored(folder):
    with closing(DiskLog(folder)) as log:
        return log.load().decisions


@pytest.mark.parametrize("kind", ["subclass", "files"])
async def test_log_with_application_code_is_written_in_a_worker_thread(tmp_path, monkeypatch, kind):
    log = OwnLog(tmp_path) if kind == "subclass" else DiskLog(tmp_path, files=OwnFiles())
    journal, disk = await opened(log), Disk(monkeypatch)
    await write_and_close(journal)
    assert [thread.name == WRITER for thread in disk.threads] == [False, False]


async def test_log_that_delegates_to_a_disk_log_needs_no_checkpoints(tmp_path):
    inner = DiskLog(tmp_path)
    log = SimpleNamespace(blocking=True, load=inner.load, write=inner.write, close=inner.close)
    await write_and_close(await opened(log))
    assert stored(tmp_path) == (FIRST, SECOND)


async def test_checkpoint_that_is_reported_as_due_only_once_is_taken(tmp_path):
    class Periodic(DiskLog):
        is_due = is_taken = False

        @property
        def checkpoint_due(self):
            was_due, self.is_due = self.is_due, False
            return was_due

        def checkpoint(self):
            super().checkpoint()
            self.is_taken = True

    log = Periodic(tmp_path)
    journal = await opened(log)
    async with anyio.create_task_group() as tasks:
        tasks.start_soon(journal.run)
        tasks.start_soon(journal.shorten)
        await anyio.wait_all_tasks_blocked()
        log.is_due = True
        await journal.written(Effects(records=(FIRST,)))
        await until(lambda: log.is_taken)
        tasks.cancel_scope.cancel()
    await journal.close()
    assert stored(tmp_path) == (FIRST,)


async def test_log_is_written_although_its_thread_cannot_start(tmp_path, monkeypatch):
    def refuse(_):
        raise RuntimeError("can't start new thread")

    refusing = type("Refusing", (threading.Thread,), {"start": refuse})
    monkeypatch.setattr("orbit_net._base.aio.writer_thread.Thread", refusing)
    await write_and_close(await opened(DiskLog(tmp_path)))
    assert stored(tmp_path) == (FIRST, SECOND)


async def test_disk_error_fails_the_write_and_ends_the_writer_thread(tmp_path, monkeypatch):
    journal, disk = await opened(DiskLog(tmp_path)), Disk(monkeypatch)
    disk.error = OSError("disk full")
    async with anyio.create_task_group() as tasks:
        tasks.start_soon(journal.run)
        with pytest.raises(StorageError, match="has failed"):
            await journal.written(Effects(records=(FIRST,)))
    await journal.close()
    [thread] = disk.threads
    thread.join(10)
    assert (thread.name, thread.is_alive()) == (WRITER, False)


@pytest.mark.parametrize("kind", [DiskLog, OwnLog])
@pytest.mark.parametrize("steps", range(4))
async def test_cancelled_journal_leaves_no_gap_in_its_log(tmp_path, kind, steps):
    journal = await opened(kind(tmp_path))
    async with anyio.create_task_group() as tasks:
        tasks.start_soon(journal.run)
        journal.submit(Effects(records=(FIRST,), lazy=(SECOND,)), lambda: None)
        await turns(steps)
        tasks.cancel_scope.cancel()
    await journal.close()
    assert stored(tmp_path) == (FIRST, SECOND)


@pytest.mark.parametrize("anyio_backend", ["asyncio"])
async def test_repeated_asyncio_cancellation_waits_for_the_write(tmp_path, monkeypatch):
    journal, disk = await opened(DiskLog(tmp_path)), Disk(monkeypatch)
    disk.gate.clear()
    journal.submit(Effects(records=(FIRST,)), lambda: None)
    task = asyncio.create_task(journal.run())
    await until(lambda: disk.threads)
    for _ in range(3):
        assert task.cancel()
        await turns(5)
    disk.gate.set()
    await asyncio.wait([task])
    await journal.close()
    assert task.cancelled()
    assert len(disk.threads) == 1
    assert stored(tmp_path) == (FIRST,)
