"""Restart a command whenever a source file changes (``orbit-net serve --reload``), for development."""

from __future__ import annotations

import logging
import os
import subprocess
import sys
import time
from threading import Thread
from typing import TYPE_CHECKING, Final

if TYPE_CHECKING:
    from collections.abc import Collection, Iterator, Sequence


_log: Final = logging.getLogger("orbit_net.node")

_POLL: Final = 0.3
"""Seconds between polls of the files."""
_GRACE: Final = 5.0
"""Seconds between SIGTERM and SIGKILL."""
_SUFFIXES: Final = (".py", ".toml")
_PARENT: Final = "_ORBIT_NET_RELOADER"
"""The environment variable in which a child finds the reloader's process ID."""


def run_reloading(command: Sequence[str], folder: str, files: Collection[str] = ()) -> int:
    """Run ``command`` until it exits successfully or Ctrl-C, restarting it when a file below ``folder`` changes.

    A command that fails is restarted at the next change. Returns the exit status.
    """
    before = changes(folder, files)
    environment = os.environ | {_PARENT: str(os.getpid())}
    process = subprocess.Popen(command, env=environment)
    try:
        while True:
            time.sleep(_POLL)
            if process.poll() == 0:
                return 0
            now = changes(folder, files)
            if now != before:
                changed = sorted({name for name, _ in now ^ before})
                _log.info("%s changed: restarting", changed[0].removeprefix(os.path.join(folder, "")))
                before = now
                _end(process)
                process = subprocess.Popen(command, env=environment)
    except KeyboardInterrupt:  # the child has received SIGINT too
        return process.wait()
    finally:
        _end(process)


def exit_with_reloader() -> None:
    """Make a reloader's child exit with it on Windows, where a terminated process cannot end its children."""
    if sys.platform == "win32" and (parent := os.environ.pop(_PARENT, None)):
        import _winapi  # noqa: PLC0415 - only on Windows

        def wait() -> None:
            try:
                handle = _winapi.OpenProcess(_winapi.SYNCHRONIZE, False, int(parent))
                _winapi.WaitForSingleObject(handle, _winapi.INFINITE)
            finally:  # opening fails if it has gone already
                os._exit(1)

        Thread(target=wait, name="orbit-net reloader", daemon=True).start()


def _end(process: subprocess.Popen[bytes]) -> None:
    if process.poll() is None:
        process.terminate()
        try:
            process.wait(_GRACE)
        except subprocess.TimeoutExpired:
            process.kill()
            process.wait()


def changes(folder: str, files: Collection[str] = ()) -> frozenset[tuple[str, int]]:
    """Return the source files with their modification times. Virtual environments and hidden directories are
    skipped.
    """
    found = set()
    for path in (*_sources(folder), *files):
        try:
            found.add((path, os.stat(path).st_mtime_ns))
        except OSError:  # it is being replaced
            continue
    return frozenset(found)


def _sources(folder: str) -> Iterator[str]:
    for root, folders, names in os.walk(folder):
        if "pyvenv.cfg" in names:
            folders.clear()
            continue
        folders[:] = [name for name in folders if name[0] != "." and name not in ("__pycache__", "node_modules")]
        yield from (os.path.join(root, name) for name in names if name.endswith(_SUFFIXES))
