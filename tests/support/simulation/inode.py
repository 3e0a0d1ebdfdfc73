"""Simulated files and directories, with separate visible and durable state."""

from __future__ import annotations

__all__ = ["SECTOR", "File", "Folder"]

SECTOR = 512
_UNWRITTEN = 200
"""Steps after which a file system writes the older half by itself, sync or not."""
_SYNC = ("sync",)
_CLEAN = "clean"
"""The third field of a write that is in the cache, but will never reach the disk."""


class _Journal:
    """A journal of operations with completion times. Those not yet complete can be undone.

    In all methods, ``now`` is the simulation time and ``when`` the operation's completion time.
    """

    def __init__(self):
        self._steps = []

    def sync(self, now, when):
        """Make all earlier operations durable at ``when``."""
        self._settle(now)
        self._steps.append((when, _SYNC))

    def _add(self, when, *step):
        self._steps.append((when, step))

    def _settle(self, now):
        """Apply completed syncs to the durable state."""
        steps = self._steps
        for place in range(len(steps) - 1, -1, -1):
            if steps[place][1] is _SYNC and steps[place][0] <= now:
                self._keep_first(place)
                del steps[0]
                return
        if len(steps) > _UNWRITTEN and steps[_UNWRITTEN // 2][0] <= now:
            self._keep_first(_UNWRITTEN // 2)

    def _keep_first(self, number):
        for _, step in self._steps[:number]:
            if step is not _SYNC:
                self._keep(*step)
        del self._steps[:number]

    def _done(self, now):
        """Discard operations that are incomplete at ``now``; return the complete but unsynced ones."""
        self._settle(now)
        self._steps = [(when, step) for when, step in self._steps if when <= now]
        return [step for _, step in self._steps if step is not _SYNC]

    def _keep(self, *step):
        raise NotImplementedError


class File(_Journal):
    """``content`` is what a process reads."""

    def __init__(self):
        super().__init__()
        self.content = bytearray()
        self._durable = bytearray()
        self._cached = None  # after a failed sync: the durable content, with the clean pages that the disk lacks

    def write(self, now, when, offset, data):
        if len(self._steps) > _UNWRITTEN:
            self._settle(now)
        _write(self.content, offset, data)
        self._add(when, offset, data)

    def truncate(self, when, size):
        """Cut the end off, or add zeros."""
        _resize(self.content, size)
        self._add(when, size, None)

    def forget(self):
        """Model a failed fsync: dirty data stays cached but is marked clean."""
        if self._cached is None:
            self._cached = bytearray(self._durable)
        for place in reversed(range(len(self._steps))):
            when, step = self._steps[place]
            if step is _SYNC:
                break
            self._steps[place] = when, (*step[:2], _CLEAN)

    def flip(self, now, bit):
        self._settle(now)
        for data in (self.content, self._durable, self._cached or b""):
            if bit // 8 < len(data):
                data[bit // 8] ^= 1 << bit % 8

    def _keep(self, offset, data, state=None):
        if state is not _CLEAN:
            _apply(self._durable, offset, data)
        if self._cached is not None:
            _apply(self._cached, offset, data)

    def end_process(self, now):
        """Undo what the process had not done by now."""
        steps = self._done(now)
        self.content = bytearray(self._durable if self._cached is None else self._cached)
        for offset, data, *_ in steps:
            _apply(self.content, offset, data)

    def lose_power(self, now, random):
        """Keep the durable data and a random part of the unsynced writes.

        The sectors of one write reach the disk in any order. The new size of a file may be there before them: then they
        are zeros. What was to follow such a write is not there.
        """
        pending = [step for step in self._done(now) if step[-1] is not _CLEAN]
        fate, self._cached = random.random(), None
        for offset, data in pending if fate > 0.3 else ():
            if fate > 0.6 or data is None:
                self._keep(offset, data)
            elif offset + len(data) <= len(self._durable):
                for start in range(0, len(data), SECTOR):
                    if random.random() < 0.5:
                        self._keep(offset + start, data[start : start + SECTOR])
            else:
                self._tear(offset, data, random)
                break
        self._steps = []
        self.content = bytearray(self._durable)

    def _tear(self, offset, data, random):
        end = offset + len(data)
        size = random.choice([end, end, random.randrange(offset, end + 1) // SECTOR * SECTOR])
        _resize(self._durable, max(len(self._durable), size))
        for start in range(offset // SECTOR * SECTOR, size, SECTOR):
            if random.random() < 0.7:
                first, last = max(start, offset), min(start + SECTOR, size)
                self._keep(first, data[first - offset : last - offset])


class Folder(_Journal):
    """``names`` is what a process sees."""

    def __init__(self):
        super().__init__()
        self.names = {}
        self._durable = {}

    def change(self, when, *changes):
        """Atomically link or unlink names. ``change(when, "old", None, "new", file)`` is a rename."""
        _change(self.names, *changes)
        self._add(when, *changes)

    def _keep(self, *changes):
        _change(self._durable, *changes)

    def end_process(self, now):
        """Undo what the process had not done by now."""
        steps = self._done(now)
        self.names = dict(self._durable)
        for step in steps:
            _change(self.names, *step)
        for what in self.names.values():
            what.end_process(now)

    def lose_power(self, now, random):
        """Keep the durable entries and a prefix of later changes, as a journaling file system does."""
        steps = self._done(now)
        for step in steps[: random.randrange(len(steps) + 1)]:
            self._keep(*step)
        self._steps = []
        self.names = dict(self._durable)
        for what in self.names.values():
            what.lose_power(now, random)


def _change(names, *changes):
    for name, what in zip(changes[::2], changes[1::2], strict=True):
        if what is None:
            names.pop(name, None)
        else:
            names[name] = what


def _apply(content, offset, data):
    if data is None:
        _resize(content, offset)
    else:
        _write(content, offset, data)


def _write(content, offset, data):
    if data and len(content) < offset:
        content.extend(bytes(offset - len(content)))
    content[offset : offset + len(data)] = data


def _resize(content, size):
    del content[size:]
    content.extend(bytes(size - len(content)))
