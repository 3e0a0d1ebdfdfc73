"""Logs in memory and on disk: what was written is read again, by another object and after a process was killed."""

import subprocess
import sys
import threading
from functools import partial

import anyio
import pytest

from orbit_net._transports.common.wal import LocalFiles
from orbit_net._transports.transactions.core.effects import Effects
from orbit_net._transports.transactions.core.records import Applied, Decided, Failed, Finished, Pruned, Undone, Voted
from orbit_net._transports.transactions.storage import disk
from orbit_net._transports.transactions.storage.journal import Journal
from orbit_net.errors import StorageCorrupted, StorageError
from orbit_net.model import AddressableReference, Int32Key, Int64Key, NodeId, NoKey, StringKey
from orbit_net.transactions import DiskLog, DiskVoteLog, MemoryLog, MemoryVoteLog, Stored, TransactionId
from support.settle import until

N1, N2 = NodeId("n1"), NodeId("n2", "space")
A = AddressableReference("Account", StringKey("a"))
SINGLE = AddressableReference("Bank", NoKey())
NAMES = (A, SINGLE, AddressableReference("X", Int32Key(-7)), AddressableReference("X", Int64Key(1 << 40)))


def id_at(created_at=1, node=N1):
    return TransactionId.generate(node, now_ms=created_at)


@pytest.fixture(params=["memory", "disk"])
def again(request, tmp_path):
    """Return ``again(kind, log)``: a log with the same content, opened anew."""

    def make(kind, log=None):
        if log is not None:
            log.close()
        if request.param == "memory":
            return log or (MemoryLog() if kind == "decisions" else MemoryVoteLog())
        return (DiskLog if kind == "decisions" else DiskVoteLog)(tmp_path / "deeper" / kind)

    return make


def test_decision_log_keeps_unfinished_and_failed_decisions_across_reopening(again):
    log = again("decisions")
    assert log.load().decisions == ()
    one, two, three = Decided(id_at(), NAMES), Decided(id_at(5, N2), (A,)), Decided(id_at(), (A,))
    log.write([one, two])
    log.write([three, Finished(two.transaction_id), Failed(three.transaction_id, "why")])
    log = again("decisions", log)
    found = {record.transaction_id: record for record in log.load().decisions}
    assert found == {one.transaction_id: one, three.transaction_id: Failed(three.transaction_id, "why")}
    log.write([Finished(one.transaction_id)])
    log = again("decisions", log)
    assert len(log.load().decisions) == 1
    log.close()


def test_vote_log_restores_states_open_votes_and_pruned_history(again):
    log = again("votes")
    assert log.load() == Stored()
    ids = [id_at(number) for number in range(5)]
    other = id_at(0, N2)
    log.write([Voted(A, ids[0], "1"), Voted(SINGLE, ids[0], "2"), Voted(A, other, "0")])
    log.write([Applied(A, other), Applied(A, ids[0]), Undone(SINGLE, ids[0])])
    for identity in ids[1:3]:
        log.write([Voted(A, identity, identity.id), Applied(A, identity)])
    log.write([Voted(SINGLE, ids[3], "3")])
    log = again("votes", log)
    stored = log.load()
    assert dict(stored.states) == {A: ids[2].id}
    assert list(stored.votes) == [Voted(SINGLE, ids[3], "3")]
    assert set(stored.applied) == {(A, other), (A, ids[0]), (A, ids[1]), (A, ids[2])}
    assert dict(stored.horizons) == {}
    log.write([Pruned(N1, 0, 1)])
    log = again("votes", log)
    stored = log.load()
    assert set(stored.applied) == {(A, other), (A, ids[2])}
    assert dict(stored.horizons) == {(N1, 0): 1}
    log.close()


KINDS = pytest.mark.parametrize("kind", [DiskLog, DiskVoteLog])


def pay(log, count, amount="100"):
    """Write transactions that are over; return the last state."""
    for _ in range(count):
        identity = id_at()
        if isinstance(log, DiskLog):
            log.write([Decided(identity, NAMES), Finished(identity)])
        else:
            log.write([Voted(A, identity, amount), Applied(A, identity)])


@KINDS
def test_transaction_log_directory_cannot_be_opened_twice(tmp_path, kind):
    first, second = kind(tmp_path / "log"), kind(tmp_path / "log")
    first.load()
    with pytest.raises(StorageError, match="in use"):
        second.load()
    second.close()
    first.close()
    third = kind(tmp_path / "log")
    third.load()
    assert str(tmp_path / "log") in repr(third)
    third.close()


@pytest.mark.slow
@KINDS
def test_any_flipped_bit_in_a_transaction_log_raises_storage_damaged(tmp_path, kind, monkeypatch):
    monkeypatch.setattr("orbit_net._transports.common.wal.files._DATA_SYNC", lambda descriptor: None)
    monkeypatch.setattr("os.fsync", lambda descriptor: None)
    log = kind(tmp_path)
    log.load()
    log.write([Decided(id_at(), (A,)) if kind is DiskLog else Voted(A, id_at(), "7")])
    log.close()
    [segment] = tmp_path.glob("log-*")
    data = segment.read_bytes()
    for bit in range(len(data) * 8):
        flipped = bytearray(data)
        flipped[bit // 8] ^= 1 << bit % 8
        segment.write_bytes(flipped)
        with pytest.raises(StorageCorrupted, match=r"damaged at byte \d+ of .* an older copy"):
            kind(tmp_path).load()


def test_decision_log_id_is_unique_and_stable_across_reopening(tmp_path):
    ids = []
    for directory, opened in ((tmp_path / "one", 1), (tmp_path / "one", 2), (tmp_path / "two", 1)):
        log = DiskLog(directory)
        stored = log.load()
        assert stored.opened == opened
        ids.append(stored.log_id)
        log.checkpoint()
        log.close()
    assert ids[0] == ids[1]
    assert len({*ids, MemoryLog().load().log_id, MemoryLog().load().log_id, 0}) == 5


@pytest.mark.slow
@KINDS
def test_log_checkpoint_keeps_open_transactions_and_concurrent_writes(tmp_path, kind):
    log = kind(tmp_path)
    log.load()
    open_one = [Decided(id_at(), NAMES)] if kind is DiskLog else [Voted(SINGLE, id_at(), "7"), Pruned(N2, 4, 3)]
    log.write(open_one)
    pay(log, 200)
    frozen, pieces = [], disk._pieces

    def meanwhile(records):
        pay(log, 2, "101")
        frozen.extend(piece := list(pieces(records)))
        yield from piece

    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(disk, "_pieces", meanwhile)
        log.checkpoint()
    log.close()
    log = kind(tmp_path)
    stored = log.load()
    if kind is DiskLog:
        assert list(stored.decisions) == open_one
        assert len(frozen) == 1
    else:
        assert (dict(stored.states), stored.votes, len(stored.applied)) == ({A: "101"}, (open_one[0],), 202)
        assert stored.horizons == {(N2, 4): 3}
    log.close()


def test_vote_log_rejects_writes_after_a_disk_error_until_reopened(tmp_path):
    files = Failing()
    log = DiskVoteLog(tmp_path / "log", files=files)
    log.load()
    log.write([Voted(A, id_at(), "1")])
    files.broken = True
    with pytest.raises(StorageError, match="the disk is gone"):
        log.write([Voted(SINGLE, id_at(), "1")])
    files.broken = False
    with pytest.raises(StorageError, match="earlier error"):
        log.write([Voted(SINGLE, id_at(), "1")])
    log.close()
    log = DiskVoteLog(tmp_path / "log")
    assert log.load().votes[0].actor == A
    log.close()
    with pytest.raises(StorageError, match="closed"):
        log.write([])


class Failing(LocalFiles):
    """A disk whose locks cannot be looked at while it is ``broken``."""

    broken = False

    def lock(self, path):
        lock, files = super().lock(path), self

        class Lock:
            release = lock.release

            def held(self):
                if files.broken:
                    raise OSError("the disk is gone")
                return lock.held()

        return Lock()


@pytest.mark.slow
def test_acknowledged_log_writes_survive_sigkill(tmp_path):
    program = f"""
import os, signal
from orbit_net.model import NodeId
from orbit_net.transactions import DiskLog, TransactionId
from orbit_net._transports.transactions.core.records import Decided
log = DiskLog({str(tmp_path / "log")!r})
log.load()
for number in range(1, 21):
    log.write([Decided(TransactionId.generate(NodeId("n1"), now_ms=number), ()) for _ in range(number)])
    print(number, flush=True)
os.kill(os.getpid(), signal.SIGKILL)
"""
    done = subprocess.run([sys.executable, "-c", program], capture_output=True, text=True, timeout=15, check=False)
    assert done.stdout.split()[-1] == "20"
    log = DiskLog(tmp_path / "log")
    assert len(log.load().decisions) == sum(range(1, 21))
    log.close()


class Slow:
    """A log whose writes wait in their thread until they are let go. ``batches`` are what was written."""

    blocking = True
    checkpoint_due = False

    def __init__(self):
        self.batches = []
        self.gate = threading.Semaphore(0)
        self.waiting = 0
        self.failure = None
        self.closed = False

    def load(self):
        return ()

    def write(self, records):
        self.waiting += 1
        self.gate.acquire(timeout=10)
        if self.failure is not None:
            raise self.failure
        self.batches.append(list(records))

    def close(self):
        self.closed = True

    def __repr__(self):
        return "<Slow>"


def effects(*records, lazy=()):
    return Effects(records=records, lazy=tuple(lazy))


@pytest.mark.anyio
async def test_journal_batches_records_that_arrive_during_a_write():
    log, followed, failed = Slow(), [], []
    writer = Journal(log, failed.append)
    async with anyio.create_task_group() as tasks:
        tasks.start_soon(writer.run)
        writer.submit(effects(), partial(followed.append, "at once"))
        assert followed == ["at once"]
        writer.submit(effects(1), partial(followed.append, "one"))
        await until(lambda: log.waiting == 1)
        writer.submit(effects(2, lazy=["lazy"]), partial(followed.append, "two"))
        writer.submit(effects(), partial(followed.append, "nothing"))
        writer.submit(effects(3), partial(followed.append, "three"))
        assert followed == ["at once"]
        assert " 3 waiting, 0 lazy" in repr(writer)
        log.gate.release(2)
        await until(lambda: "three" in followed)
        assert followed == ["at once", "one", "two", "nothing", "three"]
        assert log.batches == [[1], [2, "lazy", 3]]
        tasks.cancel_scope.cancel()
    assert failed == []


@pytest.mark.anyio
async def test_unforced_2pc_log_records_are_flushed_by_the_next_write_a_threshold_or_close():
    log = Slow()
    log.gate.release(100)
    writer = Journal(log, None)
    async with anyio.create_task_group() as tasks:
        tasks.start_soon(writer.run)
        writer.submit(effects(lazy=[1, 2]), lambda: None)
        await writer.written(effects(3))
        assert log.batches == [[1, 2, 3]]
        writer.submit(effects(lazy=range(257)), lambda: None)
        await until(lambda: len(log.batches) == 2)
        writer.submit(effects(lazy=["last"]), lambda: None)
        tasks.cancel_scope.cancel()
    await writer.close()
    assert log.batches[1:] == [list(range(257)), ["last"]]
    assert log.closed
    with pytest.raises(StorageError, match="is closed"):
        await writer.written(effects(4))


@pytest.mark.anyio
@pytest.mark.parametrize("failure", [StorageError("the disk is gone"), RuntimeError("a bug")])
async def test_journal_write_failure_fails_all_waiting_and_later_writes(failure):
    log, followed, failed = Slow(), [], []
    log.failure = failure
    writer = Journal(log, failed.append)
    errors = []

    async def wait(number):
        try:
            await writer.written(effects(number))
        except StorageError as error:
            errors.append(str(error))

    async with anyio.create_task_group() as tasks:
        tasks.start_soon(writer.run)
        for number in range(2):
            tasks.start_soon(wait, number)
        await until(lambda: log.waiting == 1)
        writer.submit(effects(9), partial(followed.append, 9))
        log.gate.release(9)
        await until(lambda: len(errors) == 2)
    assert str(failure) in errors[0]
    await wait(3)
    assert len(errors) == 3
    assert (followed, len(failed), "failed" in repr(writer)) == ([], 1, True)
    await writer.close()
    assert log.closed


@pytest.mark.anyio
async def test_blocking_log_write_does_not_block_the_event_loop():
    log = Slow()
    writer = Journal(log, None)
    async with anyio.create_task_group() as tasks:
        tasks.start_soon(writer.run)
        tasks.start_soon(writer.written, effects(1))
        await until(lambda: log.waiting == 1)
        log.gate.release()
        await until(lambda: log.batches)
        tasks.cancel_scope.cancel()


@pytest.mark.anyio
async def test_checkpoint_does_not_block_writes_and_its_failure_stops_the_journal():
    log, failed = Slow(), []
    log.gate.release(100)
    began, gate = threading.Event(), threading.Semaphore(0)

    def checkpoint():
        began.set()
        gate.acquire(timeout=10)
        raise StorageError("no room")

    log.checkpoint = checkpoint
    writer = Journal(log, failed.append)
    async with anyio.create_task_group() as tasks:
        tasks.start_soon(writer.run)
        tasks.start_soon(writer.shorten)
        await writer.written(effects(1))
        log.checkpoint_due = True
        await writer.written(effects(2))
        await until(began.is_set)
        await writer.written(effects(3))
        assert failed == []
        gate.release()
        await until(lambda: failed)
        with pytest.raises(StorageError, match="no room"):
            await writer.written(effects(4))
        tasks.cancel_scope.cancel()
    assert (log.batches, len(failed)) == ([[1], [2], [3]], 1)
