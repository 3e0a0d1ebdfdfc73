"""A simulated disk. A power failure preserves synced data and a random part of the rest."""

from __future__ import annotations

import errno
import os
from contextlib import contextmanager
from dataclasses import dataclass

from support.simulation.inode import SECTOR, File, Folder

__all__ = ["Pace", "VirtualDisk"]


@dataclass(frozen=True)
class Pace:
    """Disk latency: ``sync`` to ``sync + spread`` seconds per sync, plus a cost per byte."""

    sync: float = 0.001
    spread: float = 0.002
    byte: float = 1e-9


class VirtualDisk:
    """The :class:`~orbit_net._transports.common.wal.files.Files` implementation of a simulated host.

    An operation takes effect when it completes, so a crash preserves a prefix of a sequence. Latency is charged to the
    calling worker thread, or else blocks the event loop. Threads are serialized. ``errors`` is the probability that a
    write or a sync fails.
    """

    def __init__(self, host):
        self.pace = Pace()
        self.errors = 0.0
        self.syncs = 0
        self.failures = 0
        """How many errors there were."""
        self.fails_next_sync = False
        self.hung_until = 0.0
        """No sync returns before this time."""
        self._host = host
        self._random = host.world.random
        self._root = Folder()
        self._locks = []
        self._worker = None
        self._busy = 0.0

    # --- time ------------------------------------------------------------------------------------

    @contextmanager
    def worker(self):
        """Run the block as a worker thread. The yielded object's ``done`` is its completion time."""
        # A thread's work is simulated in one step, so threads cannot interleave.
        work = self._worker = _Work(max(self._host.now, self._busy))
        try:
            yield work
        finally:
            self._worker, self._busy = None, work.done

    @property
    def done(self):
        """The completion time of all operations issued so far."""
        return self._host.now if self._worker is None else self._worker.done

    def wait(self, time):
        """Block the simulated thread until ``time``."""
        self._spend(max(0.0, time - self.done))

    def _spend(self, seconds):
        """Charge latency and return the completion time."""
        if self._worker is None:
            self._host.spend(seconds)
        else:
            self._worker.done += seconds
        return self.done

    def _transfer(self, size):
        return self._spend(size * self.pace.byte)

    def _sync(self):
        self.syncs += 1
        if self.hung_until > self.done:
            self.wait(self.hung_until)
        return self._spend(self.pace.sync + self._random.random() * self.pace.spread)

    def _fails(self):
        fails = self.errors > self._random.random()
        self.failures += fails
        return fails

    def _sync_fails(self):
        if not self.fails_next_sync:
            return self._fails()
        self.fails_next_sync = False
        self.failures += 1
        return True

    # --- what Files has --------------------------------------------------------------------------

    def make_directory(self, path):
        folder, name = self._place(path)
        if name in folder.names:
            raise FileExistsError(errno.EEXIST, os.strerror(errno.EEXIST), str(path))
        folder.change(self._transfer(0), name, Folder())

    def check_privacy(self, directory):
        """Do nothing: a simulated host has no other users."""

    def names(self, directory):
        """Return the names, in any order."""
        names = sorted(self._find(directory).names)
        self._random.shuffle(names)
        return names

    def open(self, path, *, create=False):
        """Open a file, or make one."""
        folder, name = self._place(path)
        now = self._transfer(0)
        if create and name not in folder.names:
            folder.change(now, name, File())
        file = self._find(path)
        if create and file.content:
            file.truncate(now, 0)
        return _Handle(self, file, self._host.lives)

    def rename(self, old, new):
        folder, name = self._place(old)
        if folder is not self._find(new.parent):
            raise OSError(errno.EXDEV, "the simulation renames within one directory")
        folder.change(self._transfer(0), name, None, new.name, self._find(old))

    def remove(self, path):
        self._find(path)
        folder, name = self._place(path)
        folder.change(self._transfer(0), name, None)

    def sync_directory(self, path):
        """Make the names in a directory durable."""
        self._find(path).sync(self._host.world.now, self._sync())

    def lock(self, path):
        folder, name = self._place(path)
        if name not in folder.names:
            folder.change(self._transfer(0), name, File())
        lock = _Lock(self, path, folder.names[name])
        if any(other.file is lock.file for other in self._locks):
            raise BlockingIOError(errno.EAGAIN, os.strerror(errno.EAGAIN), str(path))
        self._locks.append(lock)
        return lock

    def _place(self, path):
        return self._find(path.parent), path.name

    def _find(self, path):
        found = self._root
        for name in path.parts:
            if name != os.sep:
                found = found.names.get(name) if isinstance(found, Folder) else None
        if found is None:
            raise FileNotFoundError(errno.ENOENT, os.strerror(errno.ENOENT), str(path))
        return found

    # --- what befalls it -------------------------------------------------------------------------

    def release(self):
        """Release the locks and close the files of a terminated process."""
        self._locks.clear()
        self._busy = 0.0
        self._root.end_process(self._host.world.now)

    def lose_power(self):
        """Keep the durable data and a random part of the unsynced writes."""
        self._root.lose_power(self._host.world.now, self._random)

    def wipe(self):
        self._root = Folder()

    def files(self, path):
        """Return the paths of all files below a directory, sorted."""
        found = []
        for name, what in sorted(self._find(path).names.items()):
            found += self.files(path / name) if isinstance(what, Folder) else [path / name]
        return found

    def size(self, path):
        """Return how many bytes a file has, also while its host is down."""
        return len(self._find(path).content)

    def copy_out(self, directory, folder):
        """Copy the files of a directory into a new real ``folder``, for an offline command. The host must be down."""
        folder.mkdir(mode=0o700, parents=True)
        for path in self.files(directory):
            (folder / path.name).write_bytes(self._find(path).content)

    def copy_in(self, folder, directory):
        """Durably replace a directory by the files of a real ``folder``. The host must be down."""
        now, copy = self._host.world.now, Folder()
        for path in sorted(folder.iterdir()):
            file = File()
            file.write(now, now, 0, path.read_bytes())
            file.sync(now, now)
            copy.change(now, path.name, file)
        copy.sync(now, now)
        parent, name = self._place(directory)
        parent.change(now, name, copy)
        parent.sync(now, now)

    def flip(self, path, bit):
        """Flip one bit of a file to simulate bit rot."""
        self._find(path).flip(self._host.world.now, bit)

    def __repr__(self):
        return f"<VirtualDisk of {self._host.name}, {self.syncs} syncs>"


class _Work:
    def __init__(self, done):
        self.done = done


class _Handle:
    """An open file; it is closed when its process ends."""

    def __init__(self, disk, file, life):
        self._disk, self._file, self._life = disk, file, life
        self._is_truncated = False

    def _open(self):
        host = self._disk._host
        if self._file is None or host.lives != self._life or not host.up:
            raise OSError(errno.EBADF, os.strerror(errno.EBADF))
        return self._file

    def size(self):
        return len(self._open().content)

    def read(self, offset, size):
        self._disk._transfer(size)
        return bytes(self._open().content[offset : offset + size])

    def write(self, offset, data):
        if self._is_truncated and data and self._open().content[offset:] == data:
            # A recovery writes its tail again. That needs no space, and draws no number that would change old seeds.
            self._open().write(self._disk._host.world.now, self._disk.done, offset, bytes(data))
            return
        file, now = self._open(), self._disk._transfer(len(data))
        if self._disk._fails():
            some = (offset + len(data) // 2) // SECTOR * SECTOR - offset  # a full disk takes whole sectors
            file.write(self._disk._host.world.now, now, offset, bytes(data[: max(0, some)]))
            raise OSError(errno.ENOSPC, os.strerror(errno.ENOSPC))
        file.write(self._disk._host.world.now, now, offset, bytes(data))

    def truncate(self, size):
        self._is_truncated = True
        self._open().truncate(self._disk._transfer(0), size)

    def sync(self):
        file, now = self._open(), self._disk._sync()
        if self._disk._sync_fails():
            file.forget()
            raise OSError(errno.EIO, os.strerror(errno.EIO))
        file.sync(self._disk._host.world.now, now)

    def close(self):
        self._file = None


class _Lock:
    def __init__(self, disk, path, file):
        self._disk, self._path, self.file = disk, path, file

    def held(self):
        folder, name = self._disk._place(self._path)
        return self in self._disk._locks and folder.names.get(name) is self.file

    def release(self):
        if self in self._disk._locks:
            self._disk._locks.remove(self)
