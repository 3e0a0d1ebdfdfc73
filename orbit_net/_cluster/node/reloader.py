"""Runs a command anew whenever a file of the program changes: for development."""

from __future__ import annotations

import logging
import os
import subprocess
import time
from typing import TYPE_CHECKING, Final

if TYPE_CHECKING:
    from collections.abc import Collection, Iterator, Sequence


_log: Final = logging.getLogger("orbit_net.node")

_LOOK: Final = 0.3
"""Seconds between two looks at the files."""
_GRACE: Final = 5.0
"""Seconds that a process has to end."""
_SUFFIXES: Final = (".py", ".toml")


def run_reloading(command: Sequence[str], folder: str, files: Collection[str] = ()) -> int:
    """Run ``command`` until it ends by itself, or Ctrl-C; start it again when something below ``folder`` changes.

    A command that has failed is left alone until then. Returns its exit status.
    """
    before = changes(folder, files)
    process = subprocess.Popen(command)
    try:
        while True:
            time.sleep(_LOOK)
            if process.poll() == 0:
                return 0
            now = changes(folder, files)
            if now != before:
                changed = sorted({name for name, _ in now ^ before})
                _log.info("%s has changed: it starts anew", os.path.relpath(changed[0], folder))
                before = now
                _end(process)
                process = subprocess.Popen(command)
    except KeyboardInterrupt:  # the process has heard of it as well
        return process.wait()
    finally:
        _end(process)


def _end(process: subprocess.Popen[bytes]) -> None:
    if process.poll() is None:
        process.terminate()
        try:
            process.wait(_GRACE)
        except subprocess.TimeoutExpired:
            process.kill()
            process.wait()


def changes(folder: str, files: Collection[str] = ()) -> frozenset[tuple[str, int]]:
    """Return the files of a program and when each was written; environments and hidden folders are left out."""
    found = set()
    for path in (*_sources(folder), *files):
        try:
            found.add((path, os.stat(path).st_mtime_ns))
        except OSError:  # it has just been replaced
            continue
    return frozenset(found)


def _sources(folder: str) -> Iterator[str]:
    for root, folders, names in os.walk(folder):
        if "pyvenv.cfg" in names:
            folders.clear()
            continue
        folders[:] = [name for name in folders if name[0] != "." and name not in ("__pycache__", "node_modules")]
        yield from (os.path.join(root, name) for name in names if name.endswith(_SUFFIXES))
