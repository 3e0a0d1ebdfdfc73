"""The contract of Files, as the disk of this machine keeps it."""

import os

import pytest

from orbit_net._cluster.wal import LocalFiles


@pytest.fixture
def files():
    """What the tests are about; a disk of another kind has to pass them as well."""
    return LocalFiles()


def test_what_is_written_is_read(files, tmp_path):
    """At any place, and what lies behind the end is not there."""
    file = files.open(tmp_path / "a", create=True)
    file.write(0, b"hello")
    file.write(5, b" world")
    file.write(0, b"J")
    file.sync()
    assert (file.size(), file.read(0, 100), file.read(4, 3), file.read(11, 1)) == (11, b"Jello world", b"o w", b"")
    file.truncate(5)
    file.close()
    again = files.open(tmp_path / "a")
    assert again.read(0, 100) == b"Jello"
    again.close()


def test_a_file_is_made_anew_where_that_is_asked_for(files, tmp_path):
    """Otherwise it has to be there."""
    with pytest.raises(FileNotFoundError):
        files.open(tmp_path / "a")
    for _ in range(2):
        file = files.open(tmp_path / "a", create=True)
        assert file.size() == 0
        file.write(0, b"x")
        file.close()


def test_names(files, tmp_path):
    """Directories and files come, change their names, and go."""
    folder = tmp_path / "folder"
    with pytest.raises(FileNotFoundError):
        files.make_directory(folder / "inner")
    with pytest.raises(FileNotFoundError):
        files.names(folder)
    files.make_directory(folder)
    with pytest.raises(FileExistsError):
        files.make_directory(folder)
    for name in "ab":
        file = files.open(folder / name, create=True)
        file.write(0, name.encode())
        file.close()
    files.rename(folder / "a", folder / "b")
    file = files.open(folder / "b")
    assert file.read(0, 9) == b"a"
    file.close()
    assert files.names(folder) == ["b"]
    files.sync_directory(folder)
    files.remove(folder / "b")
    with pytest.raises(FileNotFoundError):
        files.remove(folder / "b")
    assert files.names(folder) == []


def test_a_lock_keeps_others_out(files, tmp_path):
    """Until it is released."""
    lock = files.lock(tmp_path / "lock")
    assert lock.held()
    with pytest.raises(BlockingIOError):
        files.lock(tmp_path / "lock")
    lock.release()
    files.lock(tmp_path / "lock").release()


@pytest.mark.parametrize("replaced", [False, True])
def test_a_lock_whose_file_is_gone_is_not_held(files, tmp_path, replaced):
    """It keeps nobody out any more: who comes now makes, and locks, a new file of that name."""
    lock = files.lock(tmp_path / "lock")
    files.remove(tmp_path / "lock")
    other = files.lock(tmp_path / "lock") if replaced else None
    assert not lock.held()
    lock.release()
    if other is not None:
        assert other.held()
        other.release()


def test_a_short_write_is_finished(tmp_path, monkeypatch):
    """The system may take fewer bytes than it was given."""
    whole = os.pwrite
    monkeypatch.setattr(os, "pwrite", lambda descriptor, data, offset: whole(descriptor, data[:3], offset))
    file = LocalFiles().open(tmp_path / "a", create=True)
    file.write(0, b"0123456789")
    assert file.read(0, 100) == b"0123456789"
    file.close()
