"""Migration from format 1: crashes, invalid originals, and folders that a release without the migration has opened."""

import errno
import os
import shutil
import sqlite3
import struct
import subprocess
import sys
import zlib
from contextlib import closing, suppress
from pathlib import Path

import pytest

from orbit_net._transports.common.wal import LocalFiles
from orbit_net._transports.raft.storage.encoding import encode_entries
from orbit_net._transports.transactions.core.records import Failed
from orbit_net.errors import StorageCorrupted, StorageError
from orbit_net.raft import DurableStorage, Entry, HardState, KeyValueStore, decode_command
from orbit_net.transactions import DiskLog, TransactionId
from support.crashing_files import Crash, CrashingFiles
from support.stored_data import UNSYNCED, contents, read_decisions, read_raft, read_votes, unpack
from support.stored_logs import NODE, write_logs
from support.timeouts import HANG

STORES = pytest.mark.parametrize(
    ("part", "read"),
    [("segments", read_raft), ("tx", read_votes), ("tx", read_decisions)],
    ids=["raft", "votes", "decisions"],
)


@pytest.fixture
def old(tmp_path):
    return unpack("18dab76-crashed", tmp_path / "old")


def migrated(original, read, folder):
    """Migrate a copy without a crash; return what it holds, the originals that are kept, and the steps."""
    files = CrashingFiles()
    return read(shutil.copytree(original, folder), files), kept(folder), files.steps


def kept(folder):
    return {name: data for name, data in contents(folder).items() if "format-1" in name}


# --- crashes -------------------------------------------------------------------------------------


@pytest.mark.slow
@STORES
@pytest.mark.parametrize("stride", [7, pytest.param(1, marks=pytest.mark.slow)])
def test_two_crashes_during_a_log_migration_lose_no_data(old, tmp_path, part, read, stride):
    expected, originals, steps = migrated(old / part, read, tmp_path / "whole")
    for at in range(0, len(steps), stride):
        folder = shutil.copytree(old / part, tmp_path / str(at))
        with pytest.raises(Crash):
            read(folder, CrashingFiles(at))
        with suppress(Crash):  # the second start may have fewer steps left
            read(folder, CrashingFiles(at % 11))
        assert read(folder) == expected, steps[at]
        assert kept(folder) == originals, steps[at]


@STORES
@pytest.mark.release
@pytest.mark.skipif(not hasattr(os, "fork"), reason="not applicable: no fork here")
def test_sigkill_at_any_log_migration_step_loses_no_data(old, tmp_path, part, read):
    expected, originals, steps = migrated(old / part, read, tmp_path / "whole")
    command = [sys.executable, "-m", "support.crashing_files", read.__name__, old / part, tmp_path / "killed"]
    subprocess.run(command, cwd=Path(__file__).parents[2], check=True, timeout=3 * HANG)
    for at, step in enumerate(steps):
        folder = tmp_path / "killed" / str(at)
        assert read(folder) == expected, step
        assert kept(folder) == originals, step


@STORES
def test_each_log_migration_phase_is_synced_before_the_next_starts(old, tmp_path, part, read):
    """A power failure may undo whatever is not synced."""
    unsynced, states = set(), 0
    for operation, *paths in migrated(old / part, read, tmp_path / "whole")[2]:
        if operation == "rename" and paths[0].name.startswith("format-1"):
            assert not unsynced, paths
            states += 1
        if operation in ("rename", "create") or (paths[0].name == "format-1.moving" and operation == "make_directory"):
            unsynced.update(path.parent for path in paths)
        elif operation == "write" and paths[0].name != "mark":  # the mark is a lower bound
            unsynced.add(paths[0])
        elif operation in ("sync", "sync_directory"):
            unsynced -= {paths[0]}
    assert (states, unsynced) == (2, set())


@pytest.mark.slow
@STORES
def test_a_log_migration_that_fails_on_a_full_disk_continues_at_the_next_start(old, tmp_path, part, read):
    def fail():
        raise OSError(errno.ENOSPC, "No space left on device")

    expected, _, steps = migrated(old / part, read, tmp_path / "whole")
    for operation in ("rename", "write"):
        folder = shutil.copytree(old / part, tmp_path / operation)
        at = next(n for n, step in enumerate(steps) if step[0] == operation)
        with pytest.raises(StorageError, match="No space left"):
            read(folder, CrashingFiles(at, fail))
        assert read(folder) == expected


# --- the originals -------------------------------------------------------------------------------


def test_migration_keeps_the_original_raft_files_and_does_not_reread_them(old):
    folder = old / "segments"
    before = contents(folder)
    with closing(DurableStorage(folder, files=UNSYNCED)) as storage:
        storage.load()
        storage.persist(HardState(4), None, [Entry(4, 28)])
    assert contents(folder / "format-1") == before
    hard_state, _, entries = read_raft(folder)
    assert (hard_state, entries[-1]) == (HardState(4), Entry(4, 28))


def test_sqlite_originals_kept_by_a_log_migration_can_be_migrated_again(old, tmp_path):
    expected = read_votes(old / "tx")
    assert read_votes(shutil.copytree(old / "tx/votes/format-1", tmp_path / "again")) == expected


def test_a_second_log_migration_keeps_the_originals_of_the_first(old):
    folder = old / "tx"
    expected = read_decisions(folder)
    shutil.copy(folder / "decisions/format-1/decisions.db", folder)
    assert read_decisions(folder) == expected
    assert set(kept(folder)) == {"decisions/format-1/decisions.db", "decisions/format-1-2/decisions.db"}


def flip(path):
    data = bytearray(path.read_bytes())
    data[20] ^= 1
    path.write_bytes(data)


@pytest.mark.parametrize(
    ("name", "spoil", "reason"),
    [
        ("state", flip, "checksum is wrong"),
        ("snapshot", flip, "checksum is wrong"),
        ("log-000000000004", flip, "record at byte 0"),
        ("log-000000000003", Path.unlink, "a segment is missing"),
        ("snapshot", Path.unlink, "are missing"),
        ("state", Path.unlink, "current term is lower"),
    ],
)
def test_corrupt_legacy_raft_files_are_untouched_even_if_replacement_is_enabled(old, name, spoil, reason):
    folder = old / "segments"
    spoil(folder / name)
    before = contents(folder)
    with pytest.raises(StorageCorrupted, match=f"cannot migrate .* {reason}"):
        read_raft(folder, replace_damaged=True)
    assert contents(folder) == before


def append_command(folder, command):
    content = encode_entries([Entry(3, 28, command)])
    head = struct.pack("<4sII", b"\xa7RfT", len(content), zlib.crc32(content, len(content)))
    (folder / "log-000000000005").write_bytes(head + content)


def test_infinite_floats_in_a_legacy_raft_log_are_applied_and_survive_a_snapshot(old):
    append_command(old / "segments", b'{"Put":{"key":"k","value":-Infinity}}')
    storage, store, restored = DurableStorage(old / "segments"), KeyValueStore(), KeyValueStore()
    with closing(storage):
        store.apply(28, decode_command(storage.load().entries[-1].command))
    list(restored.restore_pieces(store.snapshot_pieces()))
    assert dict(restored.values) == {"k": float("-inf")}


def test_undecodable_raft_command_stops_the_migration(old):
    """Format 1 could store JSON of a depth that no node decodes any more."""
    append_command(old / "segments", b"[" * 200 + b"]" * 200)
    with pytest.raises(StorageError, match="entry 28 cannot be read"):
        read_raft(old / "segments")
    assert not kept(old / "segments")


def execute(path, statement):
    with closing(sqlite3.connect(path, isolation_level=None)) as database:
        database.execute(statement)


@pytest.mark.parametrize(
    ("spoil", "reason"),
    [
        (lambda path: execute(path, "PRAGMA user_version = 2"), "newer format"),
        (lambda path: execute(path, "DROP TABLE states"), "not recognised"),
        (lambda path: execute(path, "ALTER TABLE states ADD COLUMN more"), "not recognised"),
        (lambda path: path.write_bytes(b"no database" * 50), "not recognised"),
    ],
)
def test_log_migration_rejects_an_unknown_sqlite_database_and_leaves_it_unchanged(tmp_path, spoil, reason):
    folder = unpack("18dab76", tmp_path) / "tx"
    spoil(folder / "votes.db")
    before = (folder / "votes.db").read_bytes()
    with pytest.raises(StorageError, match=reason) as caught:
        read_votes(folder)
    assert not isinstance(caught.value, StorageCorrupted)
    assert (folder / "votes.db").read_bytes() == before


@pytest.mark.parametrize("spoil", [Path.unlink, lambda path: path.write_bytes(b"")], ids=["missing", "empty"])
def test_a_write_ahead_log_without_its_database_is_not_treated_as_empty(old, spoil):
    spoil(old / "tx/votes.db")
    with pytest.raises(StorageCorrupted, match=r"votes\.db-wal has data"):
        read_votes(old / "tx")
    assert (old / "tx/votes.db-wal").stat().st_size


def test_legacy_sqlite_2pc_log_without_tables_is_read_as_empty(tmp_path):
    (tmp_path / "decisions.db").touch()
    assert read_decisions(tmp_path) == []


def test_log_migration_does_not_move_files_locked_by_a_running_older_release(old):
    lock = LocalFiles().lock(old / "segments/lock")
    with pytest.raises(StorageError, match="in use by another process"):
        read_raft(old / "segments")
    lock.release()
    with closing(sqlite3.connect(old / "tx/votes.db", isolation_level=None)) as database:
        database.executescript("PRAGMA locking_mode = EXCLUSIVE; BEGIN IMMEDIATE; COMMIT")
        with pytest.raises(StorageError, match="in use by another process"):
            read_votes(old / "tx")
    assert not kept(old)


# --- after 3c412de has opened a folder of format 1 -----------------------------------------------


def test_legacy_raft_folder_with_a_leftover_wal_marker_file_is_migrated(old, tmp_path):
    expected = migrated(old / "segments", read_raft, tmp_path / "whole")[0]
    (old / "segments/mark").touch()
    assert read_raft(old / "segments") == expected


def test_votes_are_migrated_into_an_existing_empty_vote_log(old, tmp_path):
    expected = migrated(old / "tx", read_votes, tmp_path / "whole")[0]
    read_votes(tmp_path / "empty")
    shutil.copytree(tmp_path / "empty/votes", old / "tx/votes")
    assert read_votes(old / "tx") == expected


@pytest.mark.parametrize(
    ("part", "name", "read"), [("raft", "segments/state", read_raft), ("tx", "tx/votes.db", read_votes)]
)
def test_legacy_log_file_beside_a_current_wal_is_ignored_with_a_warning(old, tmp_path, caplog, part, name, read):
    write_logs(tmp_path, UNSYNCED)
    expected = read(tmp_path / part)
    unused = Path(shutil.copy(old / name, tmp_path / part))
    assert read(tmp_path / part) == expected
    assert f"ignoring {unused}, a log in the old storage format 1" in caplog.text
    assert unused.read_bytes() == (old / name).read_bytes()


def test_wal_with_a_lost_manifest_raises_instead_of_falling_back_to_legacy_files(old, tmp_path):
    write_logs(tmp_path, UNSYNCED)
    shutil.copy(old / "segments/state", tmp_path / "raft")
    for name in ("manifest", "mark"):
        (tmp_path / "raft" / name).unlink()
    with pytest.raises(StorageCorrupted, match="manifest is missing"):
        read_raft(tmp_path / "raft")


def test_migration_merges_old_decisions_into_an_existing_log(tmp_path, old):
    old_decisions = read_decisions(shutil.copytree(old / "tx", tmp_path / "whole"))
    with closing(DiskLog(tmp_path / "new", files=UNSYNCED)) as log:
        log_id = log.load().log_id
        log.write([newer := Failed(TransactionId.generate(NODE), "newer")])
    shutil.copytree(tmp_path / "new", old / "tx/decisions")
    with closing(DiskLog(old / "tx/decisions", files=UNSYNCED)) as log:
        stored = log.load()
    assert (stored.log_id, list(stored.decisions)) == (log_id, [newer, *old_decisions])


def test_opening_the_target_folder_of_an_unfinished_log_migration_raises(tmp_path):
    (tmp_path / "n1.db.d/format-1.moving").mkdir(0o700, parents=True)
    with pytest.raises(StorageError, match="unfinished migration"):
        DiskLog(tmp_path / "n1.db.d", files=UNSYNCED).load()
