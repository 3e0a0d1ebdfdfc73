"""A snapshot that is written for long is logged as stuck only if no piece is stored meanwhile."""

from dataclasses import replace

import anyio
import pytest

from orbit_net._transports.common.wal import stuck_writes
from orbit_net._transports.raft.snapshots.spool import Spool
from orbit_net.raft import InstallSnapshot, Membership, MemoryStorage, Snapshot, UserCommand
from support.raft_in_memory import CONFIG, A, B, Ledger, in_no_time, memory_cluster

pytestmark = [pytest.mark.anyio, pytest.mark.usefixtures("virtual_time")]

PIECES = 30
PIECE = 262_144


class Large(Ledger):
    def snapshot_pieces(self):
        return iter([b" "] * PIECES)

    def restore_pieces(self, pieces):
        pass


class SlowDisk(MemoryStorage):
    """Lets the watch make ``checks`` of its checks, which are a second apart, for each piece of a snapshot."""

    blocking = True

    def __init__(self, checks, timers):
        super().__init__()
        self._checks, self._timers = checks, timers

    def _read(self, snapshot):
        pieces = []
        for piece in snapshot.data:
            pieces.append(piece)
            for _ in range(self._checks):
                if self._timers:
                    self._timers.pop()()
        return replace(snapshot, data=pieces)

    def persist(self, hard_state, snapshot, entries):
        super().persist(hard_state, snapshot and self._read(snapshot), entries)

    def compact(self, snapshot, first):
        super().compact(self._read(snapshot), first)


async def take_own(cluster, disk):
    node = await cluster.start(A, [A], storage=disk, state_machine=Large())
    await node.wait_leader(timeout=1e9)
    await in_no_time(node.propose, UserCommand(1))


async def receive_the_leaders(cluster, disk):
    node = await cluster.start(A, [], storage=disk, state_machine=Large())
    data = Spool(None)
    data.write(b" " * PIECES * PIECE)
    node.receive(InstallSnapshot(1, str(B), str(A), Snapshot(9, 1, Membership.of([str(B)]), data)))


@pytest.mark.parametrize(("checks", "is_stuck"), [(1, False), (25, True)], ids=["steady", "stalled"])
@pytest.mark.parametrize("write", [take_own, receive_the_leaders])
async def test_only_a_snapshot_that_stalls_is_logged_as_stuck(monkeypatch, caplog, write, checks, is_stuck):
    timers = []
    monkeypatch.setattr(stuck_writes, "is_time_virtual", lambda: False)
    monkeypatch.setattr(stuck_writes, "_call_later", lambda delay, check: timers.append(check) or timers.clear)
    disk = SlowDisk(checks, timers)
    async with memory_cluster((), config=replace(CONFIG, snapshot_threshold=2)) as cluster:
        await write(cluster, disk)
        while not disk.snapshot.index:
            await anyio.sleep(0.1)
    assert ("is stuck" in caplog.text) is is_stuck
