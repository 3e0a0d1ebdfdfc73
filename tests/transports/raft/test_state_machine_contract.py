"""Where a state machine's methods run, at which index a snapshot is taken, and how ``apply`` stops its node."""

import sqlite3
import threading
import time
from contextlib import closing
from dataclasses import replace

import anyio
import pytest
from anyio.lowlevel import checkpoint

from orbit_net._transports.raft.consensus import node_of
from orbit_net.errors import OutcomeUnknown, StateMachineFailed, StorageError
from orbit_net.raft import DurableStorage, RaftConfig, UserCommand
from support.raft_in_memory import A, B, Ledger, memory_cluster
from support.settle import until
from support.timeouts import HANG

pytestmark = pytest.mark.anyio

CONFIG = RaftConfig(tick=0.002, heartbeat_interval=0.01, election_timeout=(0.02, 0.03), proposal_timeout=HANG)
COMPACTING = replace(CONFIG, snapshot_threshold=10)


class Counter:
    """Counts commands in a connection that only the event loop's thread may use."""

    def __init__(self, db):
        self.db = db
        self.store(0)

    @property
    def total(self):
        return self.db.execute("pragma user_version").fetchone()[0]

    def store(self, total):
        self.db.execute(f"pragma user_version = {int(total)}")

    def apply(self, index, command):
        if isinstance(command, UserCommand):
            self.store(self.total + 1)


class Whole(Counter):
    def snapshot(self):
        return b"%d" % self.total

    def restore(self, data):
        self.store(data)


class Lazy(Counter):
    def snapshot_pieces(self):
        yield from [b" "] * 20
        yield b"%d" % self.total

    def restore_pieces(self, pieces):
        yield from [None] * 20
        self.store(b"".join(pieces))


class Wrapped(Lazy):
    def snapshot_pieces(self):
        return super().snapshot_pieces()


class FreezesAfterHeader(Lazy):
    def snapshot_pieces(self):
        return self.pieces()

    def pieces(self):
        yield b" "
        yield from [b" "] * 20 + [b"%d" % self.total]


class Frozen(Counter):
    def snapshot_pieces(self):
        return [b" "] * 20 + [b"%d" % self.total]

    def restore_pieces(self, pieces):
        self.store(b"".join(pieces))


@pytest.fixture
def db():
    with closing(sqlite3.connect(":memory:")) as connection:
        yield connection


async def lead(cluster, machine, **options):
    raft = await cluster.start(A, [A], state_machine=machine, **options)
    await raft.wait_leader()
    return raft


async def write_until(raft, condition):
    while not condition():
        await raft.propose(UserCommand(1))


@pytest.mark.slow
@pytest.mark.parametrize("kind", [Whole, Lazy, Wrapped, FreezesAfterHeader, Frozen])
async def test_each_command_counts_once_in_compaction_backup_restart_and_install(kind, db, tmp_path):
    async with memory_cluster((), config=COMPACTING) as cluster:
        storage, backup = DurableStorage(tmp_path), []
        raft = await lead(cluster, kind(db), storage=storage)
        await write_until(raft, lambda: storage.snapshot.index)
        async with anyio.create_task_group() as tasks:
            tasks.start_soon(write_until, raft, lambda: backup)
            index, pieces = await node_of(raft).take_snapshot()
            await raft.propose(UserCommand(1))
            backup += pieces
        assert int(b"".join(backup)) == index - 1  # the first entry is no command
        written = raft.status().applied - 1
        await cluster.stop(A)

        raft = await cluster.start(A, [], state_machine=kind(db), storage=DurableStorage(tmp_path))
        await cluster.leader()
        assert cluster.machines[A].total == written

        with closing(sqlite3.connect(":memory:")) as other:
            follower = await cluster.start(B, [], state_machine=kind(other))
            await raft.add_node(B, "b:1", learner=True)
            with anyio.fail_after(HANG):
                while follower.status().applied <= written:
                    assert cluster.machines[B].total == max(0, follower.status().applied - 1)
                    await checkpoint()
            assert cluster.machines[B].total == written
            await cluster.stop(B)


@pytest.mark.slow
async def test_generator_that_outgrows_memory_contains_no_later_command(db, tmp_path, caplog):
    padding = [b" " * 700_000] * 5

    class Long(Lazy):
        def snapshot_pieces(self):
            yield from padding
            yield b"%d" % self.total

    async with memory_cluster((), config=COMPACTING) as cluster:
        storage, backup = DurableStorage(tmp_path), []
        raft = await lead(cluster, Long(db), storage=storage)
        await write_until(raft, lambda: storage.snapshot.index)
        async with anyio.create_task_group() as tasks:
            tasks.start_soon(write_until, raft, lambda: backup)
            index, pieces = await node_of(raft).take_snapshot()
            await raft.propose(UserCommand(1))  # a slow client of a backup stops no command
            backup += pieces
        assert b"".join(backup) == b"".join(padding) + b"%d" % (index - 1)
        written = raft.status().applied - 1
        await cluster.stop(A)
        await lead(cluster, Lazy(db), storage=DurableStorage(tmp_path))
        assert cluster.machines[A].total == written
    assert "failed to" not in caplog.text


@pytest.mark.slow
async def test_commands_do_not_wait_for_the_disk_to_store_a_generator(db, tmp_path):
    entered, released, excess = threading.Event(), threading.Event(), []

    class SlowDisk(DurableStorage):
        def compact(self, snapshot, first):
            entered.set()
            assert released.wait(HANG)
            super().compact(snapshot, first)
            excess.append(int(b"".join(self.snapshot.data)) - (snapshot.index - 1))

    async with memory_cluster((), config=COMPACTING) as cluster:
        raft = await lead(cluster, Lazy(db), storage=SlowDisk(tmp_path))
        await write_until(raft, entered.is_set)
        await raft.propose(UserCommand(1))
        released.set()
        await until(lambda: excess)
    assert not any(excess)


async def test_bare_yield_fails_the_snapshot_instead_of_truncating_it(db, caplog):
    class Bare(Lazy):
        def snapshot_pieces(self):
            yield from (b"1", b"2", None if self.total else b"", b"3")

    async with memory_cluster((), config=COMPACTING) as cluster:
        await write_until(await lead(cluster, Bare(db)), lambda: "must yield bytes, not NoneType" in caplog.text)
        assert cluster.disks[A].snapshot.index == 0


async def test_restore_that_fails_at_the_start_is_called_once_and_raises_its_error():
    calls = []

    class Broken(Ledger):
        def restore(self, data):
            calls.append(data)
            raise RuntimeError("needs another thread")

    async with memory_cluster((), config=COMPACTING) as cluster:
        await write_until(await lead(cluster, Ledger()), lambda: cluster.disks[A].snapshot.index)
        await cluster.stop(A)
        with pytest.RaisesGroup(pytest.RaisesExc(RuntimeError, match="needs another thread")):
            await lead(cluster, Broken())
    assert len(calls) == 1


class Failing(Ledger):
    """Raises ``error`` at the command 3, after closing the node ``closes``."""

    closes = None

    def __init__(self, error):
        super().__init__()
        self.error = error

    def apply(self, index, command):
        if command == UserCommand(3):
            if self.closes is not None:
                self.closes.close()
            raise self.error("database is locked")
        super().apply(index, command)


@pytest.mark.parametrize("error", [StateMachineFailed, StorageError])
async def test_follower_that_stops_in_apply_skips_no_command(error):
    async with memory_cluster((), config=CONFIG) as cluster:
        raft, machine = await lead(cluster, Ledger()), Failing(error)
        indexes = [(await raft.propose(UserCommand(number))).index for number in range(6)]
        follower = await cluster.start(B, [], state_machine=machine)
        if error is StorageError:
            machine.closes = follower
        await raft.add_node(B, "b:1", learner=True)
        await until(lambda: machine.items and follower.get_leader() is None)
        await cluster.stop(B)
        assert (machine.items, follower.status().applied) == ([0, 1, 2], indexes[2])
        await cluster.start(B, [])
        await until(lambda: cluster.machines[B].items == list(range(6)))


@pytest.mark.parametrize("forward", [False, True])
async def test_proposer_on_a_node_that_apply_stops_gets_an_unknown_outcome(forward):
    async with memory_cluster((), config=replace(CONFIG, forward=forward)) as cluster:
        raft = await lead(cluster, Failing(StateMachineFailed))
        with pytest.raises(OutcomeUnknown, match="state machine has failed"):
            await raft.propose(UserCommand(3))
        with pytest.raises(StateMachineFailed, match="database is locked"):
            await raft.wait_stopped()


async def test_storage_error_of_apply_is_the_result_of_its_command():
    async with memory_cluster((), config=CONFIG) as cluster:
        raft = await lead(cluster, Failing(StorageError))
        with pytest.raises(StorageError):
            await raft.propose(UserCommand(3))
        await raft.propose(UserCommand(4))
        assert cluster.machines[A].items == [4]


async def test_backlog_of_slow_commands_lets_other_tasks_and_compaction_run():
    class Slow(Ledger):
        def apply(self, index, command):
            time.sleep(0.004)
            super().apply(index, command)

        def snapshot(self):
            taken_at.append(len(self.items))
            return super().snapshot()

    taken_at = []
    async with memory_cluster((), config=CONFIG) as cluster:
        await write_until(await lead(cluster, Ledger()), lambda: len(cluster.machines[A].items) == 60)
        await cluster.stop(A)
        cluster.config, machine = COMPACTING, Slow()
        await cluster.start(A, [A], state_machine=machine)
        while (before := len(machine.items)) < 60:
            await checkpoint()
            assert len(machine.items) - before <= 12  # four batches, as trio shuffles its tasks
        await until(lambda: cluster.disks[A].snapshot.index)
    assert 0 < taken_at[0] < 60
