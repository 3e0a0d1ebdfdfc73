"""The data sets in tests/releases/data, which released versions wrote, and helpers to compare what stores hold."""

import tarfile
import time
from contextlib import closing, contextmanager
from pathlib import Path

import pytest

from orbit_net._transports.common.wal import LocalFiles
from orbit_net.raft import DurableStorage
from orbit_net.transactions import DiskLog, DiskVoteLog

DATA = Path(__file__).parents[1] / "releases" / "data"


class _UnsyncedFiles(LocalFiles):
    def open(self, path, *, create=False):
        file = super().open(path, create=create)
        file.sync = lambda: None
        return file

    def sync_directory(self, path):
        pass


UNSYNCED = _UnsyncedFiles()
"""The local disk without waiting for it."""


def unpack(name, folder):
    """Unpack ``data-NAME.tar.gz`` into ``folder``, and return the folder."""
    with tarfile.open(DATA / f"data-{name}.tar.gz") as archive:
        for member in archive:
            if member.isdir():
                (folder / member.name).mkdir(0o700, parents=True, exist_ok=True)
            else:
                (folder / member.name).write_bytes(archive.extractfile(member).read())
    return folder


@contextmanager
def wall_clock_at(moment):
    """Let the wall clock run on from a Unix time, so that stored keys and reminders have the same age on any day."""
    seconds, nanoseconds = time.time, time.time_ns
    shift = moment - seconds()
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(time, "time", lambda: seconds() + shift)
        patch.setattr(time, "time_ns", lambda: nanoseconds() + int(shift * 1e9))
        yield


def contents(folder):
    """Return the bytes of all files below ``folder`` by their relative paths, except locks."""
    paths = (path for path in folder.rglob("*") if path.is_file() and path.name != "lock")
    return {path.relative_to(folder).as_posix(): path.read_bytes() for path in paths}


def read_raft(folder, files=UNSYNCED, **options):
    """Return the hard state, the snapshot as ``(index, term, membership, data)``, and the entries."""
    with closing(DurableStorage(folder, files=files, **options)) as storage:
        stored = storage.load()
        snapshot = stored.snapshot
        head = (snapshot.index, snapshot.term, snapshot.membership, b"".join(snapshot.data))
        return stored.hard_state, head, stored.entries


def read_decisions(folder, files=UNSYNCED):
    """Return the decisions of a transaction folder."""
    with closing(DiskLog(folder / "decisions", files=files)) as log:
        return list(log.load().decisions)


def read_votes(folder, files=UNSYNCED):
    """Return the content of the vote log of a transaction folder."""
    with closing(DiskVoteLog(folder / "votes", files=files)) as log:
        return log.load()
