"""A disk log that is given the path of an SQLite log migrates it, whatever its name, and finds it again afterwards."""

import shutil
from contextlib import closing

import pytest

from orbit_net._transports.transactions.core.records import Finished
from orbit_net.errors import StorageCorrupted, StorageError
from orbit_net.transactions import DiskLog, DiskVoteLog
from support.crashing_files import Crash, CrashingFiles
from support.stored_data import UNSYNCED, read_decisions, read_votes, unpack

NAMES = pytest.mark.parametrize("name", ["{}.db", "{}", "my.sqlite", "shop.db"])


@pytest.fixture(params=["18dab76", "18dab76-crashed"])
def old(request, tmp_path):
    return unpack(request.param, tmp_path / "old") / "tx"


@pytest.fixture
def crashed(tmp_path):
    return unpack("18dab76-crashed", tmp_path / "old") / "tx"


def copy_as(old, kind, path):
    """Copy the database of one kind of log, with its write-ahead log, and return its new path."""
    path.parent.mkdir(0o700)
    for file in old.glob(f"{kind}.db*"):
        shutil.copy(file, path.with_name(file.name.replace(f"{kind}.db", path.name)))
    return path


def load(kind, path, files=UNSYNCED):
    with closing(kind(path, files=files)) as log:
        return log.load()


@NAMES
def test_votes_are_migrated_and_found_again_by_the_same_path(old, tmp_path, name):
    path = copy_as(old, "votes", tmp_path / "x" / name.format("votes"))
    expected = read_votes(old)
    assert expected.states
    assert load(DiskVoteLog, path) == expected
    assert not path.exists()
    assert load(DiskVoteLog, str(path)) == expected


@NAMES
def test_decisions_are_migrated_and_later_writes_are_kept(crashed, tmp_path, name):
    path = copy_as(crashed, "decisions", tmp_path / "x" / name.format("decisions"))
    first, *others = read_decisions(crashed)
    with closing(DiskLog(path, files=UNSYNCED)) as log:
        assert list(log.load().decisions) == [first, *others]
        log.write([Finished(first.transaction_id)])
    assert list(load(DiskLog, path).decisions) == others


@pytest.mark.parametrize(("name", "folder"), [("votes.db", "votes"), ("my.sqlite", "my.sqlite.d")])
def test_migrated_log_also_opens_by_its_folder(old, tmp_path, name, folder):
    path = copy_as(old, "votes", tmp_path / "x" / name)
    load(DiskVoteLog, path)
    assert load(DiskVoteLog, path.with_name(folder)) == read_votes(old)


@pytest.mark.slow
def test_crash_at_any_step_of_the_migration_loses_nothing(crashed, tmp_path):
    whole = CrashingFiles()
    expected = load(DiskVoteLog, copy_as(crashed, "votes", tmp_path / "whole" / "my.sqlite"), whole)
    assert expected.states
    for at, step in enumerate(whole.steps):
        path = copy_as(crashed, "votes", tmp_path / str(at) / "my.sqlite")
        with pytest.raises(Crash):
            load(DiskVoteLog, path, CrashingFiles(at))
        assert load(DiskVoteLog, path) == expected, step


def test_write_ahead_log_without_its_database_is_an_error(crashed, tmp_path):
    path = copy_as(crashed, "votes", tmp_path / "x" / "my.sqlite")
    path.unlink()
    with pytest.raises(StorageCorrupted, match="missing or empty"):
        load(DiskVoteLog, path)


def test_file_that_is_no_database_is_refused_and_kept(tmp_path):
    path = tmp_path / "notes.txt"
    path.write_text("not a database\n" * 100)
    for _ in range(2):
        with pytest.raises(StorageError, match="not recognised"):
            load(DiskLog, path)
    assert path.read_text() == "not a database\n" * 100


def test_folder_that_is_named_like_a_database_is_the_log(tmp_path):
    log_id = load(DiskLog, tmp_path / "shop.db").log_id
    load(DiskLog, tmp_path / "shop.db.d")
    assert load(DiskLog, tmp_path / "shop.db").log_id == log_id
