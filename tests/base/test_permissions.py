"""File modes of stored data, and warnings about files that other users can read."""

import logging
import os
import stat
from types import SimpleNamespace

import pytest

from orbit_net._base import permissions as privacy
from orbit_net.client import Channel
from orbit_net.net import TlsConfig
from orbit_net.raft import DurableStorage
from orbit_net.server import Server
from orbit_net.transactions import DiskLog, DiskVoteLog
from support.echo import Echo

pytestmark = [pytest.mark.once, pytest.mark.posix("file modes")]


def modes(path):
    """Return the modes of a directory and of all that is in it."""
    return {found.name: stat.S_IMODE(found.lstat().st_mode) for found in [path, *path.rglob("*")]}


def opened(kind, path):
    """Open and close what keeps data in a directory."""
    log = kind(path)
    log.load()
    log.close()


@pytest.fixture(params=[0o000, 0o022, 0o077], ids=oct)
def _umask(request):
    """Make files as a process with this mask does."""
    before = os.umask(request.param)
    yield
    os.umask(before)


@pytest.mark.usefixtures("_umask")
@pytest.mark.parametrize("kind", [DurableStorage, DiskLog, DiskVoteLog])
def test_data_files_are_created_owner_only_under_any_umask(kind, tmp_path, caplog):
    opened(kind, tmp_path / "above" / "data")
    found = modes(tmp_path / "above")
    assert len(found) > 4
    assert {name for name, mode in found.items() if mode != (0o700 if name in ("above", "data") else 0o600)} == set()
    assert caplog.records == []


def test_world_readable_data_directory_warns_once_and_keeps_its_mode(tmp_path, caplog):
    data = tmp_path / "data"
    data.mkdir()
    data.chmod(0o755)
    for _ in range(3):
        opened(DurableStorage, data)
    [record] = caplog.records
    assert (record.levelno, record.name) == (logging.WARNING, "orbit_net.disk")
    assert all(part in record.getMessage() for part in (str(data), " 755", " 700"))
    assert modes(data)["data"] == 0o755


@pytest.mark.parametrize("directory", [False, True])
@pytest.mark.parametrize("owner", [0, 1_000])
def test_group_or_world_access_to_a_private_file_warns_except_group_access_if_root_owns_it(
    monkeypatch, caplog, directory, owner
):
    """Services are commonly given a key through the group of a file that root owns."""
    kind = stat.S_IFDIR if directory else stat.S_IFREG
    for mode in range(0o1000):
        monkeypatch.setattr(privacy.os, "stat", lambda _, mode=mode: SimpleNamespace(st_uid=owner, st_mode=kind | mode))
        caplog.clear()
        privacy.warn_of_readers(f"/{owner}/{mode}", "it", logging.getLogger("orbit_net.net"))
        assert len(caplog.records) == bool(mode & (0o007 if owner == 0 else 0o077))


@pytest.mark.parametrize("apart", [True, False])
def test_world_readable_private_key_warns_once(site, tmp_path, caplog, apart):
    pair = site.authority.issue()
    files = pair.write(tmp_path)
    if not apart:
        (tmp_path / "node.key").write_bytes(pair.key_pem() + pair.chain)
        files = {"certificate": tmp_path / "node.key"}
    Server([Echo()], tls=TlsConfig(**files))
    assert caplog.records == []
    (tmp_path / "node.key").chmod(0o644)
    for _ in range(3):
        Server([Echo()], tls=TlsConfig(**files)).tls.reload()
        Channel("https://localhost:1", tls=TlsConfig(ca=site.ca, **files))
    [record] = caplog.records
    assert all(part in record.getMessage() for part in (str(tmp_path / "node.key"), " 644", " 600"))
    assert record.levelno == logging.WARNING


def test_permission_check_of_a_missing_file_logs_nothing(tmp_path, caplog):
    privacy.warn_of_readers(tmp_path / "none", "it", logging.getLogger("orbit_net.net"))
    assert caplog.records == []
