"""A log that reopens after a failed sync loses nothing at a later power cut, and its errors name a remedy."""

import errno
import os
from contextlib import closing, suppress
from pathlib import Path

import pytest

from orbit_net._transports.common.wal import LocalFiles, RecordLog, files
from orbit_net.directory import StaticNodeResolver
from orbit_net.errors import OrbitError, StorageError
from orbit_net.model import AddressableReference, NodeCapabilities, NodeId, NodeInfo, NoKey
from orbit_net.raft import DurableStorage, Entry
from orbit_net.server import Server
from orbit_net.transactions import TransactionNode

pytestmark = [pytest.mark.anyio, pytest.mark.posix("the model of the page cache replaces os.pwrite")]

PAGE = 4_096
NOTES, NODE = AddressableReference("Notes", NoKey()), NodeId("a")


class PageCache:
    """Linux's page cache: a page reaches the disk only if a sync succeeds while the page is dirty."""

    def __init__(self, monkeypatch):
        self.failing = False
        """Whether the next sync of a long write fails."""
        self._dirty, self._lost = {}, {}  # what the disk has instead of a cached page, by inode and page
        self._pwrite = os.pwrite
        monkeypatch.setattr(os, "pwrite", self._write)
        monkeypatch.setattr(files, "_DATA_SYNC", self._sync)
        monkeypatch.setattr(files, "full_sync", self._sync)

    def _write(self, descriptor, data, offset):
        inode = os.fstat(descriptor).st_ino
        for page in range(offset // PAGE, (offset + len(data) - 1) // PAGE + 1):
            on_disk = self._lost.get(inode, {}).pop(page, None) or os.pread(descriptor, PAGE, page * PAGE)
            self._dirty.setdefault(inode, {}).setdefault(page, on_disk.ljust(PAGE, b"\0"))
        return self._pwrite(descriptor, data, offset)

    def _sync(self, descriptor):
        inode = os.fstat(descriptor).st_ino
        pages = self._dirty.pop(inode, {})
        if self.failing and len(pages) > 2:
            self.failing = False
            self._lost.setdefault(inode, {}).update(pages)
            raise OSError(errno.EIO, os.strerror(errno.EIO))

    def cut_power(self, folder):
        for path in filter(Path.is_file, folder.rglob("*")):
            data, status = bytearray(path.read_bytes()), path.stat()
            for page, on_disk in (self._lost.pop(status.st_ino, {}) | self._dirty.pop(status.st_ino, {})).items():
                data[page * PAGE : (page + 1) * PAGE] = on_disk
            path.write_bytes(data[: status.st_size])


class Notes:
    def initial(self, actor):
        return []

    def apply(self, notes, operation):
        return [*notes, operation.operation_data]


async def raft_log(folder, notes):
    """Open the log, add the notes, and return those that it has then."""
    with closing(DurableStorage(folder)) as storage:
        stored = [entry.command.decode() for entry in storage.load().entries]
        for note in notes:
            stored.append(note)
            storage.persist(None, None, [Entry(1, len(stored), note.encode())])
        return stored


async def transaction_node(folder, notes):
    node = TransactionNode(NODE, nodes := StaticNodeResolver([]), directory=folder)
    node.register("Notes", Notes())
    async with Server([node.service]) as server:
        [address] = await server.listen("127.0.0.1:0")
        nodes.add(NodeInfo(NODE, "127.0.0.1", int(address.rpartition(":")[2]), NodeCapabilities(("Notes",))))
        async with node:
            for note in notes:
                await node.coordinator.transact([(NOTES, "add", note)])  # a vote of the last run may hold the lock
            return node.state(NOTES)


@pytest.mark.parametrize("run", [raft_log, pytest.param(transaction_node, marks=pytest.mark.slow)])
async def test_writes_after_a_failed_sync_and_a_restart_survive_a_power_cut(tmp_path, monkeypatch, run):
    cache = PageCache(monkeypatch)
    await run(tmp_path, ["first"])
    cache.failing = True
    with suppress(OrbitError):
        await run(tmp_path, ["long " * 3_000])
    assert not cache.failing
    acknowledged = await run(tmp_path, ["x", "y", "z"])
    cache.cut_power(tmp_path)
    assert await run(tmp_path, []) == acknowledged


class FailingRename(LocalFiles):
    """Counts renames. While ``error`` is set, the directory sync after a rename raises it."""

    error, renames = None, 0

    def rename(self, old, new):
        super().rename(old, new)
        self.renames += 1

    def sync_directory(self, path):
        if self.error and self.renames:
            raise self.error


def fail_checkpoint(folder, error):
    files = FailingRename()
    with closing(RecordLog(folder, advice="", files=files)) as log:
        log.load()
        files.error, files.renames = error, 0
        with pytest.raises(StorageError) as first:
            log.checkpoint([b"state"])
        with pytest.raises(StorageError) as later:
            log.append([b"x"])
    return first.value, later.value


def test_manifest_whose_rename_was_not_synced_is_replaced_again_once(tmp_path):
    fail_checkpoint(tmp_path, OSError(errno.EIO, "failed"))
    for renames in (1, 0):
        with closing(RecordLog(tmp_path, advice="", files=(files := FailingRename()))) as log:
            log.load()
            assert (files.renames, list(log.read_checkpoint())) == (renames, [b"state"])


@pytest.mark.parametrize(("number", "remedy"), [(errno.ENOSPC, "Free space"), (errno.EIO, "Repair or replace")])
def test_disk_error_and_each_later_error_name_a_remedy(tmp_path, number, remedy):
    cause = OSError(number, os.strerror(number))
    first, later = fail_checkpoint(tmp_path, cause)
    assert str(first).startswith(f"{tmp_path}: {cause}. {remedy}")
    assert str(later).startswith(f"{tmp_path} is unusable after an earlier error: {cause}. {remedy}")
    assert type(first) is type(later) is StorageError
