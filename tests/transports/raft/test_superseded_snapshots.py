"""A follower receives the leader's snapshot while it takes an older one, and keeps the leader's on any storage."""

import json
import threading
from contextlib import asynccontextmanager
from dataclasses import replace

import anyio
import pytest

from orbit_net._transports.raft.snapshots import reader as snapshot_reader
from orbit_net.raft import (
    AppendEntriesRequest,
    DurableStorage,
    Entry,
    InstallSnapshot,
    Membership,
    MemoryStorage,
    RaftConfig,
    RaftConsensus,
    Snapshot,
    UserCommand,
    encode_command,
)
from support.raft_in_memory import A, B, C, Ledger, warnings_of
from support.settle import until
from support.timeouts import HANG

pytestmark = pytest.mark.anyio

OWN, LEADERS, LAST = 5, 100, 102
"""The indexes of the follower's snapshot, the leader's snapshot and the last entry. Each command is its index."""
CONFIG = RaftConfig(tick=0.01, election_timeout=(HANG, 2 * HANG), snapshot_threshold=OWN)


class Silent:
    """A transport that drops the follower's responses. The test sends the leader's messages."""

    async def run(self, receiver, *, task_status):
        task_status.started()
        await anyio.sleep_forever()

    def send(self, message):
        pass

    def update_node_address(self, node_id, address):
        pass


@asynccontextmanager
async def following(machine, storage):
    async with RaftConsensus(C, [A, B, C], CONFIG, state_machine=machine, storage=storage) as follower:
        await follower.start(Silent())
        yield follower


def send_entries(follower, first, last):
    entries = tuple(Entry(1, index, encode_command(UserCommand(index))) for index in range(first, last + 1))
    previous_term = 0 if first == 1 else 1
    follower.receive(AppendEntriesRequest(1, str(A), str(C), first - 1, previous_term, entries, last))


def send_snapshot(follower):
    state = json.dumps(list(range(1, LEADERS + 1))).encode()
    snapshot = Snapshot(LEADERS, 1, Membership.of(map(str, [A, B, C])), (state,))
    follower.receive(InstallSnapshot(1, str(A), str(C), snapshot))


async def catch_up(follower, machine):
    """Wait for the end of the follower's own snapshot, and for the entries after the leader's."""
    await until(lambda: len(machine.items) == LEADERS and follower._node.driver._compactor._started is None)
    send_entries(follower, LEADERS + 1, LAST)
    await until(lambda: len(machine.items) == LAST)


async def assert_restarts_with_every_command(storage):
    machine = Ledger()
    async with following(machine, storage) as follower:
        send_entries(follower, LAST + 1, LAST)  # a heartbeat
        await until(lambda: len(machine.items) == LAST)
    assert machine.items == list(range(1, LAST + 1))


class SlowLedger(Ledger):
    """Pads its snapshot until ``storage`` has the leader's. ``is_padding`` is set once it has started to."""

    def __init__(self, storage):
        super().__init__()
        self.is_padding = False
        self._storage = storage

    def _padded(self, state):
        yield state
        if not self.items:  # the initial state
            return
        self.is_padding = True
        while self._storage.snapshot.index < LEADERS:
            yield b" "

    def restore_pieces(self, pieces):
        self.restore(b"".join(pieces))


class GeneratorLedger(SlowLedger):
    """Its snapshot is read before the storage is called."""

    def snapshot_pieces(self):
        yield from self._padded(self.snapshot())


class IteratorLedger(SlowLedger):
    """Its snapshot is read while a blocking storage writes it."""

    def snapshot_pieces(self):
        return self._padded(self.snapshot())


class BlockingStorage(MemoryStorage):
    """A program's own storage, which keeps the snapshot that it has written last."""

    blocking = True


@pytest.fixture(params=["memory", "durable", "own"])
def open_storage(request, tmp_path):
    """Return a function that opens the same storage again, as a restart does."""
    if request.param == "durable":
        return lambda: DurableStorage(tmp_path)
    storage = MemoryStorage() if request.param == "memory" else BlockingStorage()
    return lambda: storage


@pytest.fixture(autouse=True)
def _read_ahead_without_a_clock(monkeypatch):
    """Let other tasks run after each piece of a generator, and read it to its end on any machine."""
    monkeypatch.setattr(snapshot_reader, "BATCH_SECONDS", 0)


@pytest.mark.parametrize("kind", [GeneratorLedger, IteratorLedger])
async def test_follower_restarts_after_the_leaders_snapshot_arrived_during_its_own(kind, open_storage, caplog):
    storage = open_storage()
    machine = kind(storage)
    async with following(machine, storage) as follower:
        send_entries(follower, 1, OWN)
        await until(lambda: machine.is_padding)
        send_snapshot(follower)
        await catch_up(follower, machine)
    await assert_restarts_with_every_command(open_storage())
    assert warnings_of(caplog) == []


async def test_storage_gets_no_superseded_snapshot_and_the_next_one_is_taken():
    compacted = []

    class RecordingStorage(BlockingStorage):
        def compact(self, snapshot, first):
            compacted.append(snapshot.index)
            super().compact(snapshot, first)

    storage = RecordingStorage()
    machine = GeneratorLedger(storage)
    async with following(machine, storage) as follower:
        send_entries(follower, 1, OWN)
        await until(lambda: machine.is_padding)
        send_snapshot(follower)
        await catch_up(follower, machine)
        assert compacted == []
        send_entries(follower, LAST + 1, 2 * LEADERS)
        await until(lambda: storage.snapshot.index > LEADERS)


class LateStorage(BlockingStorage):
    """Reads a local snapshot to its end, and stores it once ``may_store`` is set, as writing the leader's does."""

    def __init__(self):
        super().__init__()
        self.has_read, self.may_store = False, threading.Event()

    def persist(self, hard_state, snapshot, entries):
        super().persist(hard_state, snapshot, entries)
        if self.snapshot.index == LEADERS:
            self.may_store.set()

    def compact(self, snapshot, first):
        whole = replace(snapshot, data=tuple(snapshot.data))
        self.has_read = True
        assert self.may_store.wait(HANG)
        super().compact(whole, first)


class WatchedLock:
    """A lock that sets an event when a thread has to wait for it."""

    def __init__(self, contended):
        self._lock, self._contended = threading.Lock(), contended

    def __enter__(self):
        if self._lock.locked():
            self._contended.set()
        self._lock.acquire()

    def __exit__(self, *_):
        self._lock.release()


async def test_leaders_snapshot_is_written_after_a_local_one_that_the_storage_has_already_read():
    machine, storage = Ledger(), LateStorage()
    async with following(machine, storage) as follower:
        follower._node.driver._compactor.storing = WatchedLock(storage.may_store)
        send_entries(follower, 1, OWN)
        await until(lambda: storage.has_read)
        send_snapshot(follower)
        await catch_up(follower, machine)
    await assert_restarts_with_every_command(storage)
