"""Behaviour on macOS and Windows, simulated by adding and hiding the names that differ there."""

import errno
import fcntl
import os
import socket
import subprocess
import sys
from types import SimpleNamespace

import pytest

from orbit_net._cluster.wal import LocalFiles
from orbit_net.errors import ConfigurationError, ConnectError
from orbit_net.net import UnixAddress, connect, listen, prepare_socket


@pytest.mark.parametrize(
    ("failure", "expected"), [(None, [51]), (errno.ENOTSUP, [51, "fsync"]), (errno.EIO, [51, errno.EIO])]
)
def test_disk_sync_on_macos_uses_fullfsync_and_falls_back_only_if_unsupported(failure, expected, tmp_path, monkeypatch):
    """fsync stands in only where the file system lacks F_FULLFSYNC, never after an I/O error."""
    calls = []

    def control(_, command):
        calls.append(command)
        if failure is not None:
            raise OSError(failure, "failed")

    with monkeypatch.context() as patch:
        patch.setattr(sys, "platform", "darwin")
        patch.setattr(fcntl, "F_FULLFSYNC", 51, raising=False)
        patch.setattr(fcntl, "fcntl", control)
        patch.setattr(os, "fsync", lambda _: calls.append("fsync"))
        try:
            LocalFiles().sync_directory(tmp_path)
        except OSError as error:
            calls.append(error.errno)
    assert calls == expected


def test_macos_sets_the_keepalive_idle_time(monkeypatch):
    """The option is called TCP_KEEPALIVE there."""
    monkeypatch.delattr(socket, "TCP_KEEPIDLE", raising=False)
    monkeypatch.setattr(socket, "TCP_KEEPALIVE", 0x10, raising=False)
    options = []
    prepare_socket(
        SimpleNamespace(family=socket.AF_INET, setsockopt=lambda *one: options.append(one)), tcp_keepalive=60
    )
    assert (socket.IPPROTO_TCP, 0x10, 60) in options


@pytest.mark.anyio
async def test_windows_rejects_unix_targets_by_name(tmp_path, monkeypatch):
    """Not with an AttributeError."""
    address = UnixAddress(str(tmp_path / "a.sock"))
    with monkeypatch.context() as patch:
        patch.delattr(socket, "AF_UNIX")
        with pytest.raises(ConnectError, match="no Unix sockets on this platform"):
            await connect(address)
        with pytest.raises(ConfigurationError, match="no Unix sockets on this platform"):
            await listen(address)


ELSEWHERE = """
import os, sys, types

class Hidden:
    names = {"fcntl", "grp", "pwd", "resource", "syslog", "termios", "tty", "pty"}
    def find_spec(self, name, path=None, target=None):
        if name in self.names:
            raise ModuleNotFoundError(f"No module named {name!r}", name=name)

import multiprocessing, subprocess  # the standard library's own look at the system, before it changes
for name in Hidden.names:
    sys.modules.pop(name, None)
sys.meta_path.insert(0, Hidden())

held = set()
def locking(descriptor, mode, size):
    place = os.fstat(descriptor).st_ino
    if place in held:
        raise PermissionError(13, "Permission denied")
    held.add(place)
sys.modules["msvcrt"] = types.SimpleNamespace(locking=locking, LK_NBLCK=2)
for name in ("pread", "pwrite", "fdatasync"):
    delattr(os, name)
"""

MODULES = """
import importlib, pkgutil
import orbit_net
OPTIONAL = {"betterproto2_compiler", "grpc_tools", "google"}
OPTIONAL |= {"opentelemetry", "pg8000", "prometheus_client", "rich", "typer"}
for module in pkgutil.walk_packages(orbit_net.__path__, "orbit_net."):
    if module.name.endswith("__main__"):
        continue
    try:
        importlib.import_module(module.name)
    except ModuleNotFoundError as error:
        if error.name.partition(".")[0] not in OPTIONAL:
            raise
print("all there")
"""

DISK = """
import tempfile
from pathlib import Path
from orbit_net._cluster.wal import LocalFiles

files = LocalFiles()
with tempfile.TemporaryDirectory() as folder:
    path = Path(folder) / "log"
    log = files.open(path, create=True)
    log.write(0, b"line\\n" * 3)
    log.write(5, b"LINE")
    log.sync()
    files.sync_directory(path.parent)
    assert log.read(4, 6) == b"\\nLINE\\n", log.read(4, 6)
    assert (log.size(), log.read(15, 1)) == (15, b"")
    log.close()
    files.lock(path)
    try:
        files.lock(path)
    except BlockingIOError:
        print("one at a time")
"""


@pytest.mark.once
@pytest.mark.slow
@pytest.mark.parametrize(
    ("program", "said"), [(MODULES, "all there\n"), (DISK, "one at a time\n")], ids=["all", "disk"]
)
def test_package_imports_and_stores_files_without_unix_only_apis(program, said):
    done = subprocess.run([sys.executable, "-c", ELSEWHERE + program], capture_output=True, text=True, check=False)
    assert (done.returncode, done.stdout) == (0, said), done.stderr
