"""A write that does not finish is logged once, also during a close, and its directory stays locked."""

import threading
from contextlib import closing

import anyio
import pytest
import trio
import trio.testing

from orbit_net._orbit_node.homes.store import RecordStore
from orbit_net._transports.common.wal import RecordLog, files, stuck_writes
from orbit_net._transports.transactions.core.effects import Effects
from orbit_net._transports.transactions.core.records import Decided
from orbit_net._transports.transactions.storage.journal import Journal
from orbit_net.errors import StorageError
from orbit_net.model import AddressableReference, NodeId, NoKey
from orbit_net.raft import DurableStorage, GrpcRaftTransport, KeyValueStore, RaftConsensus, UserCommand
from orbit_net.transactions import DiskLog, TransactionId
from support.settle import until
from support.timeouts import HANG

pytestmark = pytest.mark.anyio

NODE = NodeId("a")


class Disk:
    """After :meth:`hang`, each sync blocks until ``works`` is set."""

    def __init__(self, monkeypatch):
        self.works, self.is_stuck = threading.Event(), False
        self.works.set()
        self._monkeypatch = monkeypatch
        monkeypatch.setattr(files, "_DATA_SYNC", self._sync)
        monkeypatch.setattr(files, "full_sync", self._sync)

    def hang(self):
        self._monkeypatch.setattr(stuck_writes, "_INTERVAL", 0.002)
        self.works.clear()

    def _sync(self, descriptor):
        self.is_stuck = not self.works.is_set()
        assert self.works.wait(HANG)


def warnings_in(caplog):
    return [record.getMessage() for record in caplog.records if "is stuck" in record.getMessage()]


def assert_locked(folder):
    with pytest.raises(StorageError, match="in use"):
        RecordLog(folder, advice="").load()


async def raft(folder, disk):
    async with RaftConsensus(NODE, [NODE], state_machine=KeyValueStore(), storage=DurableStorage(folder)) as node:
        await node.start(GrpcRaftTransport(NODE, {}))
        await node.wait_leader()
        await node.propose(UserCommand({"Delete": {"key": "first"}}))
        disk.hang()
        await node.propose(UserCommand({"Delete": {"key": "second"}}))


async def decisions(folder, disk):
    journal = Journal(DiskLog(folder), lambda _: None)
    await journal.load()
    disk.hang()
    record = Decided(TransactionId.generate(NODE, now_ms=1), (AddressableReference("Bank", NoKey()),))
    journal.submit(Effects(records=(record,)), lambda: None)
    try:
        await journal.run()
    finally:
        await journal.close()


async def homes(folder, disk):
    with closing(RecordStore(folder.parent)) as store:
        record = store.load()
        disk.hang()
        await stuck_writes.run_watched(store, store.save, record)


@pytest.mark.parametrize("is_closing", [False, True], ids=["running", "closing"])
@pytest.mark.parametrize("write", [raft, decisions, homes])
async def test_stuck_write_is_logged_once_and_keeps_its_lock(tmp_path, monkeypatch, caplog, write, is_closing):
    folder, disk, scope = tmp_path / write.__name__, Disk(monkeypatch), anyio.CancelScope()

    async def run():
        with scope:
            await write(folder, disk)

    async with anyio.create_task_group() as tasks:
        tasks.start_soon(run)
        try:
            await until(lambda: disk.is_stuck)
            if is_closing:
                scope.cancel()
            await until(lambda: warnings_in(caplog))
            assert_locked(folder)
        finally:
            monkeypatch.setattr(stuck_writes, "_INTERVAL", HANG)
            disk.works.set()
            scope.cancel()
    [warning] = warnings_in(caplog)
    assert str(folder) in warning


async def test_log_that_is_closed_during_a_write_stays_locked_until_the_write_ends(tmp_path, monkeypatch):
    disk, log = Disk(monkeypatch), RecordLog(tmp_path, advice="")
    log.load()
    disk.hang()
    async with anyio.create_task_group() as tasks:
        tasks.start_soon(anyio.to_thread.run_sync, log.append, [b"late"])
        try:
            await until(lambda: disk.is_stuck)
            log.close()
            assert_locked(tmp_path)
        finally:
            disk.works.set()
    with closing(RecordLog(tmp_path, advice="")) as reopened:
        assert [batch.records for batch in reopened.load()] == [(b"late",)]


@pytest.mark.usefixtures("virtual_time")
async def test_each_stall_is_logged_once_and_neither_slow_writes_nor_reported_ones_are(caplog, monkeypatch):
    monkeypatch.setattr(stuck_writes, "is_time_virtual", lambda: False)
    with closing(stuck_writes.StuckWriteWatch("log")) as watch:
        for seconds, is_bulk, expected in [(5.5, False, 0), (5.5, False, 0), (19, True, 0), (60, False, 1)]:
            with watch.writing(is_bulk=is_bulk):
                await anyio.sleep(seconds)
            assert len(warnings_in(caplog)) == expected
        with watch.writing():
            watch.mark_reported()
            await anyio.sleep(60)
        assert len(warnings_in(caplog)) == 1
        with watch.writing(), watch.writing(is_bulk=True):
            await anyio.sleep(60)
        assert len(warnings_in(caplog)) == 2
        with watch.writing():
            pass
        await anyio.sleep(2)
        assert watch._cancel_timer is None


@pytest.mark.usefixtures("virtual_time")
async def test_virtual_time_does_not_jump_while_a_log_is_loaded(tmp_path):
    async with RaftConsensus(NODE, [NODE], storage=DurableStorage(tmp_path)) as node:
        before = anyio.current_time()
        await node.start(GrpcRaftTransport(NODE, {}))
        assert anyio.current_time() - before < 1


def test_trios_mock_clock_does_not_jump_while_a_log_is_loaded(tmp_path):
    async def start():
        async with RaftConsensus(NODE, [NODE], storage=DurableStorage(tmp_path)) as node:
            await node.start(GrpcRaftTransport(NODE, {}))
            return trio.current_time()

    assert trio.run(start, clock=trio.testing.MockClock(autojump_threshold=0)) < 1
