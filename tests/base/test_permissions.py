"""What a node keeps is for its owner alone, and files that others may read are told of once."""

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

pytestmark = pytest.mark.once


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
def test_what_is_made_is_private(kind, tmp_path, caplog):
    """Directories are 0700 and files 0600, whatever the process is set to, and nothing is said about it."""
    opened(kind, tmp_path / "above" / "data")
    found = modes(tmp_path / "above")
    assert len(found) > 4
    assert {name for name, mode in found.items() if mode != (0o700 if name in ("above", "data") else 0o600)} == set()
    assert caplog.records == []


def test_a_directory_that_was_there(tmp_path, caplog):
    """One that others may read draws one warning, however often it is opened; nobody changes its mode."""
    data = tmp_path / "data"
    data.mkdir()
    data.chmod(0o755)
    for _ in range(3):
        opened(DurableStorage, data)
    [record] = caplog.records
    assert (record.levelno, record.name) == (logging.WARNING, "orbit_net.disk")
    assert f"{data} is accessible to other users (mode 755): change its mode to 700" in record.getMessage()
    assert modes(data)["data"] == 0o755


@pytest.mark.parametrize("directory", [False, True])
@pytest.mark.parametrize("owner", [0, 1_000])
def test_who_others_are(monkeypatch, caplog, directory, owner):
    """All but the owner, and but the group of what is root's: so a key is given to a service."""
    kind = stat.S_IFDIR if directory else stat.S_IFREG
    for mode in range(0o1000):
        monkeypatch.setattr(privacy.os, "stat", lambda _, mode=mode: SimpleNamespace(st_uid=owner, st_mode=kind | mode))
        caplog.clear()
        privacy.warn_of_readers(f"/{owner}/{mode}", "it", logging.getLogger("orbit_net.net"))
        assert len(caplog.records) == bool(mode & (0o007 if owner == 0 else 0o077))


@pytest.mark.parametrize("apart", [True, False])
def test_a_key_that_others_may_read(site, tmp_path, caplog, apart):
    """It is told of once, for all channels and servers that use it, in a file of its own or with its certificate."""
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
    assert (
        f"the private key {tmp_path / 'node.key'} is accessible to other users (mode 644): change its mode to 600"
        in record.getMessage()
    )
    assert record.levelno == logging.WARNING


def test_what_is_not_there(tmp_path, caplog):
    """Whoever opens it says so."""
    privacy.warn_of_readers(tmp_path / "none", "it", logging.getLogger("orbit_net.net"))
    assert caplog.records == []
