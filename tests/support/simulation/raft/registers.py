"""The state machine of the simulation: registers, and a running checksum of everything that was applied."""

from __future__ import annotations

import json

from orbit_net.raft import UserCommand

__all__ = ["LocalFault", "Refused", "Registers", "ReplayingRegisters", "SlowRegisters", "UpgradedRegisters", "digest"]

_STEP = 0.02
"""Seconds that a piece of a slow snapshot takes: long enough for the snapshot's reader to let other tasks run."""
_MOST_STEPS = 40
"""Pieces of the slowest snapshot."""


class Refused(Exception):
    """Raised by the state machine for a ``fail`` command."""


class LocalFault(Exception):
    """Raised by one replica in place of applying a command."""


def digest(before, index, command):
    """Return the checksum after ``command`` was applied at ``index``."""
    if _fails_cleanly(command):
        return before
    number = command.value[0] if isinstance(command, UserCommand) else 0
    return hash((before, index, number))


def _fails_cleanly(command):
    """Return whether a command raises before it changes the state. Every second ``fail`` command does so afterwards."""
    return isinstance(command, UserCommand) and command.value[1] == "fail" and command.value[0] % 2 == 0


class Registers:
    """Commands are ``[number, kind, key, argument]``: write, cas, fail."""

    def __init__(self):
        self.values = {}
        self.digest = 0
        self.fails_alone = None
        """If set, it returns whether this replica fails at an index."""

    def apply(self, index, command):
        is_write = isinstance(command, UserCommand) and command.value[1] == "write"
        if is_write and self.fails_alone is not None and self.fails_alone(self, index):
            raise LocalFault(index)
        self.digest = digest(self.digest, index, command)
        match command:
            case UserCommand([_, "write", key, value]):
                self.values[key] = value
            case UserCommand([_, "cas", key, [expected, value]]):
                if self.values.get(key) != expected:
                    return False
                self.values[key] = value
                return True
            case UserCommand([number, "fail", *_]):
                raise Refused(number)
        return None

    def snapshot(self):
        return json.dumps([self.digest, self.values]).encode()

    def restore(self, data):
        self.digest, self.values = json.loads(data) if data else (0, {})


class ReplayingRegisters(Registers):
    """Registers that raise nothing at an index in ``tried``, like a state machine that stores its index."""

    def __init__(self, tried):
        super().__init__()
        self._tried = tried

    def apply(self, index, command):
        is_replay = index in self._tried
        self._tried.add(index)
        try:
            return super().apply(index, command)
        except Refused:
            if not (is_replay and _fails_cleanly(command)):
                raise
        return None


class UpgradedRegisters(Registers):
    """New code with another initial state, in which a ``fail`` command succeeds if ``is_lenient`` is true of its index.

    Both spoil the checksum.
    """

    def __init__(self, is_lenient):
        super().__init__()
        self.values = {"own initial state": 1}
        self._is_lenient = is_lenient

    def apply(self, index, command):
        self.digest += self.values.get("own initial state", 0)
        if _fails_cleanly(command) and self._is_lenient(index):
            self.digest += 1
            return None
        return super().apply(index, command)


class SlowRegisters(Registers):
    """Registers whose snapshot is a generator that takes time, so that the node handles messages meanwhile."""

    def __init__(self, host):
        super().__init__()
        self._host = host

    def snapshot_pieces(self):
        for _ in range(self._host.world.random.randrange(_MOST_STEPS)):
            self._host.spend(_STEP)
            yield b" "
        yield self.snapshot()

    def restore_pieces(self, pieces):
        self.restore(b"".join(pieces))
