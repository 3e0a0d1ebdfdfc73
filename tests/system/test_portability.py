"""Where Python lacks what only Unix has: every module is there, and what is written is read again."""

import subprocess
import sys

import pytest

pytestmark = pytest.mark.once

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


@pytest.mark.slow
@pytest.mark.parametrize(
    ("program", "said"), [(MODULES, "all there\n"), (DISK, "one at a time\n")], ids=["all", "disk"]
)
def test_without_what_only_unix_has(program, said):
    """It works as on Windows, as far as that can be seen from here."""
    done = subprocess.run([sys.executable, "-c", ELSEWHERE + program], capture_output=True, text=True, check=False)
    assert (done.returncode, done.stdout) == (0, said), done.stderr
