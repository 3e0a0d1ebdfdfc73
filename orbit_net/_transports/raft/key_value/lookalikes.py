"""Keeps ``CompareAndSet`` from taking a boolean for a number.

The command compares with ``==``, for which ``False`` equals ``0``. Its meaning cannot change, and no other command can
replace it: a replica of 0.12.0 would apply either differently, and diverge. So a command that would meet such a
*lookalike* never enters the log. The client checks its own replica first, and the leader rejects the command if that
was behind. The leader can decide that, because a committed entry follows exactly the leader's log.
"""

from __future__ import annotations

from collections import deque
from typing import TYPE_CHECKING, Any, Final

from orbit_net._transports.raft.commands import UserCommand, decode_command
from orbit_net.errors import DecodeError, ProposalDropped

if TYPE_CHECKING:
    from collections.abc import Callable

    from orbit_net._transports.raft.core.log import RaftLog

_COMPARE_AND_SET: Final = b'{"CompareAndSet"'


def has_lookalikes(value: Any) -> bool:
    """Return whether a JSON value contains a boolean, 0 or 1."""
    pending = [value]
    while pending:
        item = pending.pop()
        if isinstance(item, dict):
            pending += item.values()
        elif isinstance(item, list):
            pending += item
        elif item in (0, 1):
            return True
    return False


def is_lookalike(stored: Any, expected: Any) -> bool:
    """Return whether two values are equal in Python, but not in JSON."""
    pending = [(stored, expected)] if stored == expected else []
    while pending:
        one, other = pending.pop()
        if isinstance(one, dict):
            pending += [(item, other[key]) for key, item in one.items()]
        elif isinstance(one, list):
            pending += zip(one, other, strict=True)
        elif isinstance(one, bool) is not isinstance(other, bool):
            return True
    return False


class LookalikeGuard:
    """The leader's check of each command that it appends. ``stored`` returns the applied value of a key."""

    def __init__(self, stored: Callable[[str], Any]) -> None:
        self._stored = stored
        self._writes: deque[tuple[int, str, Any]] = deque()
        """The index, key and value of the unapplied writes up to ``_scanned``."""
        self._scanned = 0, 0  # an index and its term

    def check(self, command: bytes, log: RaftLog, applied: int) -> None:
        """Raise :class:`ProposalDropped` if ``command`` may meet a lookalike at the end of ``log``."""
        if not command.startswith(_COMPARE_AND_SET):
            return
        match _value_of(command):
            case {"CompareAndSet": {"key": str(key), "expected": expected}} if has_lookalikes(expected):
                if applied < log.base:
                    raise ProposalDropped("cannot compare and set while the leader restores a snapshot; try again")
                self._scan(log, applied)
                values = [self._stored(key), *(value for _, written, value in self._writes if written == key)]
                if any(is_lookalike(value, expected) for value in values):
                    raise ProposalDropped(
                        "cannot compare and set: the key has got a boolean in place of the expected number, or the "
                        "reverse; read it again"
                    )

    def _scan(self, log: RaftLog, applied: int) -> None:
        index, term = self._scanned
        if log.term(index) != term:  # overwritten or compacted
            self._writes.clear()
            index = 0
        while self._writes and self._writes[0][0] <= applied:
            self._writes.popleft()
        for entry in log.slice(max(index, applied) + 1, log.last_index):
            match _value_of(entry.command):
                case {"Put": {"key": str(key), "value": value}} | {"CompareAndSet": {"key": str(key), "value": value}}:
                    self._writes.append((entry.index, key, value))
        self._scanned = log.end


def _value_of(data: bytes) -> Any:
    try:
        command = decode_command(data)
    except DecodeError:  # such as the empty command that starts a term
        return None
    return command.value if isinstance(command, UserCommand) else None
