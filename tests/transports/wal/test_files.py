"""The contract of Files, on the local disk."""

import os

import pytest

from orbit_net._transports.common.wal import LocalFiles


@pytest.fixture
def files():
    """What the tests are about; a disk of another kind has to pass them as well."""
    return LocalFiles()


def test_file_reads_return_what_was_written_at_any_offset(files, tmp_path):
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


def test_file_open_truncates_with_the_create_flag_and_otherwise_needs_an_existing_file(files, tmp_path):
    with pytest.raises(FileNotFoundError):
        files.open(tmp_path / "a")
    for _ in range(2):
        file = files.open(tmp_path / "a", create=True)
        assert file.size() == 0
        file.write(0, b"x")
        file.close()


def test_local_files_can_be_created_renamed_listed_and_removed(files, tmp_path):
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


def test_file_lock_is_exclusive_until_released(files, tmp_path):
    lock = files.lock(tmp_path / "lock")
    assert lock.held()
    with pytest.raises(BlockingIOError):
        files.lock(tmp_path / "lock")
    lock.release()
    files.lock(tmp_path / "lock").release()


@pytest.mark.posix("removing an open file")
@pytest.mark.parametrize("replaced", [False, True])
def test_file_lock_is_not_held_after_its_file_is_deleted(files, tmp_path, replaced):
    """Another process could create and lock a new file of that name."""
    lock = files.lock(tmp_path / "lock")
    files.remove(tmp_path / "lock")
    other = files.lock(tmp_path / "lock") if replaced else None
    assert not lock.held()
    lock.release()
    if other is not None:
        assert other.held()
        other.release()


@pytest.mark.posix("pwrite")
def test_short_pwrite_is_continued_until_all_bytes_are_written(tmp_path, monkeypatch):
    whole = os.pwrite
    monkeypatch.setattr(os, "pwrite", lambda descriptor, data, offset: whole(descriptor, data[:3], offset))
    file = LocalFiles().open(tmp_path / "a", create=True)
    file.write(0, b"0123456789")
    assert file.read(0, 100) == b"0123456789"
    file.close()
