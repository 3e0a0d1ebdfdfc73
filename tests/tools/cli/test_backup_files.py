"""The file of a backup is replaced only by a whole one."""

import pytest

from orbit_net._tools.cli.etcd.backup_files import replacing
from orbit_net._tools.cli.failure import CommandError


def test_runs_that_overlap_each_leave_a_whole_file(tmp_path):
    file = tmp_path / "group [1].backup"
    with replacing(file) as slow:
        slow.write(b"slow ")
        slow.flush()
        with replacing(file) as quick:
            quick.write(b"quick")
        slow.write(b"run")
        slow.flush()
        assert file.read_bytes() == b"quick"
    assert (file.read_bytes(), list(tmp_path.iterdir())) == (b"slow run", [file])


def test_next_run_deletes_what_a_killed_one_has_left(tmp_path):
    file = tmp_path / "group [1].backup"
    for name in ("0123456789abcdef.lock", "0123456789abcdef.part", "notes.lock"):
        (tmp_path / f"{file.name}.{name}").touch()
    with replacing(file) as writing:
        writing.write(b"new")
    assert sorted(path.name for path in tmp_path.iterdir()) == [file.name, f"{file.name}.notes.lock"]


@pytest.mark.posix("symbolic links need a privilege on Windows")
@pytest.mark.parametrize("name", ["link", "folder"])
def test_only_a_plain_file_is_replaced(tmp_path, name):
    (tmp_path / "folder").mkdir()
    (tmp_path / "link").symlink_to(tmp_path / "other")
    with pytest.raises(CommandError, match="Name a plain file"), replacing(tmp_path / name):
        pass
    assert sorted(path.name for path in tmp_path.iterdir()) == ["folder", "link"]
