"""A disk that crashes at a chosen step. As a program, it kills migrations with SIGKILL at every step.

python -m support.crashing_files READER ORIGINAL FOLDER
"""

import os
import shutil
import signal
import sys
from itertools import count
from pathlib import Path

from support import stored_data


class Crash(BaseException):
    """A simulated process crash."""


def _raise():
    raise Crash


class CrashingFiles:
    """The local disk, which calls ``crash`` in place of its change number ``at`` and of all later ones.

    ``steps`` lists the changes as ``(operation, path, ...)``. A write is two steps, so that it can be torn.
    """

    def __init__(self, at=None, crash=_raise):
        self.steps = []
        self._at, self._crash = at, crash

    def step(self, *step):
        """Count one change, or crash."""
        if len(self.steps) == self._at:
            self._crash()
        self.steps.append(step)

    def __getattr__(self, name):
        def call(*paths):
            if name not in ("names", "check_privacy"):
                self.step(name, *paths)
            return getattr(stored_data.UNSYNCED, name)(*paths)

        return call

    def open(self, path, *, create=False):
        """Open a file whose changes are steps."""
        if create:
            self.step("create", path)
        return _File(self, path, stored_data.UNSYNCED.open(path, create=create))


class _File:
    def __init__(self, disk, path, file):
        self._disk, self._path, self._file = disk, path, file
        self.size, self.read, self.close = file.size, file.read, file.close

    def write(self, offset, data):
        # The slots of the mark lie within one sector, which is written whole.
        for end in (0 if self._path.name == "mark" else len(data) // 2, len(data)):
            self._disk.step("write", self._path)
            self._file.write(offset, data[:end])

    def truncate(self, size):
        self._disk.step("write", self._path)
        self._file.truncate(size)

    def sync(self):
        self._disk.step("sync", self._path)


def _kill_at_every_step(read, original, folder):
    """Leave in ``folder / STEP`` what a process that is killed at that step makes of a copy of ``original``."""
    for at in count():
        copy = shutil.copytree(original, folder / str(at))
        if not (child := os.fork()):
            read(copy, CrashingFiles(at, lambda: os.kill(os.getpid(), signal.SIGKILL)))
            os._exit(0)
        status = os.waitstatus_to_exitcode(os.waitpid(child, 0)[1])
        if status != -signal.SIGKILL:
            sys.exit(status)


if __name__ == "__main__":
    _kill_at_every_step(getattr(stored_data, sys.argv[1]), Path(sys.argv[2]), Path(sys.argv[3]))
