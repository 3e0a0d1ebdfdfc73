"""The built-in Raft state machine: a dict from strings to JSON values."""

from __future__ import annotations

import json
from typing import TYPE_CHECKING, Any, Final, cast

from grpclib.exceptions import GRPCError

from orbit_net._base.public import set_module
from orbit_net._base.strict_json import read_json
from orbit_net._transports.raft.commands import UserCommand
from orbit_net._transports.raft.key_value.copy_on_write import CopyOnWriteDict, peek
from orbit_net._transports.raft.key_value.json_values import detached, detached_json, is_same_json
from orbit_net._transports.raft.state_machine import is_incremental
from orbit_net.errors import EncodeError
from orbit_net.status import Status

if TYPE_CHECKING:
    from collections.abc import Callable, Iterator, Mapping

    from orbit_net._transports.raft.commands import RaftCommand

_PIECE: Final = 262_144
_AT_ONCE: Final = 64
"""Shards of the old dict that are freed per restore step."""


class NoInteger(GRPCError):
    """Refuses an increment. As a status, it is a command's result on every replica without a check among them."""


def _read(data: bytes) -> Any:
    return read_json(data, allow_nan=True)


@set_module("orbit_net.raft")
class KeyValueStore:
    """A state machine that maps strings to JSON values, with the commands ``Put``, ``Delete`` and ``CompareAndSet``."""

    _has_applied = False

    def __init__(self) -> None:
        # A subclass with its own snapshot() or restore() expects a dict, which it can give to json.dumps().
        self.values: CopyOnWriteDict[str, Any] = CopyOnWriteDict() if is_incremental(self) else cast("Any", {})

    def apply(self, index: int, command: RaftCommand) -> Any:
        """Apply a committed command of :class:`ReplicatedKeyValue`. Other commands are ignored."""
        self._has_applied = True
        match command:
            case UserCommand({"Put": {"key": str(key), "value": value}}):
                self.values[key] = value
            case UserCommand({"Delete": {"key": str(key)}}):
                return self.values.pop(key, None)
            case UserCommand({"CompareAndSet": {"key": str(key), "expected": expected, "value": value} as fields}):
                stored = peek(self.values, key)
                # An entry of 0.12.0 has no "compare", and must replay as it was first applied.
                if not (is_same_json(stored, expected) if fields.get("compare") == "json" else stored == expected):
                    return False
                if fields.get("delete") is True:  # 0.12.0 stores the value None instead, which reads the same
                    self.values.pop(key, None)
                else:
                    self.values[key] = value
                return True
            case UserCommand({"orbit.Increment": {"key": str(key), "by": int(by)}}):
                return self._increment(key, by)
        return None

    def _increment(self, key: str, by: int) -> int:
        stored = peek(self.values, key)
        if stored is not None and type(stored) is not int:
            raise NoInteger(Status.FAILED_PRECONDITION, f"its value is of type {type(stored).__name__}")
        number = self.values[key] = (stored or 0) + by
        return number

    def _check_known(self, command: UserCommand) -> None:
        """Raise :class:`EncodeError` for a command that :meth:`apply` would ignore. Raft calls this at a proposal."""
        match command.value:
            case {"Put": {"key": str(), "value": _}} | {"Delete": {"key": str()}}:
                return
            case {"CompareAndSet": {"key": str(), "expected": _, "value": _}}:
                return
        raise EncodeError(
            "cannot propose this UserCommand: a KeyValueStore would ignore it. Write through ReplicatedKeyValue, or "
            "override apply() in a subclass for commands of your own"
        )

    def snapshot(self) -> bytes:
        """Return all values as one JSON object. Raft uses :meth:`snapshot_pieces`, unless a subclass overrides this."""
        return json.dumps(dict(self.values)).encode()

    def restore(self, data: bytes) -> None:
        """Replace all keys and values with a snapshot: the bytes of :meth:`snapshot` or :meth:`snapshot_pieces`."""
        try:
            parts = [_read(data)]
        except ValueError:
            parts = [_read(line) for line in data.splitlines()]
        self.values = type(self.values)()
        for part in parts:
            self.values.update(part)

    def snapshot_pieces(self) -> Iterator[bytes]:
        """Return a snapshot of the current values, as lines of JSON objects."""
        return _encoded(_frozen(self.values))

    def restore_pieces(self, pieces: Iterator[bytes]) -> Iterator[None]:
        """Restore a Raft snapshot, yielding between steps. The keys and values are replaced atomically at the end."""
        # A program may have assigned a plain dict. It stays one, to keep the order that the other replicas have.
        is_plain = issubclass(type(self.values), dict)
        values: CopyOnWriteDict[str, Any] = cast("Any", {}) if is_plain else CopyOnWriteDict()
        partial_line: list[bytes] = []  # a line that continues in a later piece
        for piece in pieces:
            *ends, rest = piece.split(b"\n")
            for end in ends:
                values.update(_read(b"".join((*partial_line, end))))
                partial_line = []
            partial_line.append(rest)
            yield
        if any(partial_line):
            values.update(_read(b"".join(partial_line)))
        old, self.values = [part for part in _frozen(self.values) if part], values
        while old:
            del old[-_AT_ONCE:]  # freeing a gigabyte in one step blocks for a third of a second
            yield


def copier_for(state_machine: object) -> Callable[[Any], Any]:
    """Return the function that copies a stored value. Only a plain store is known to hold nothing but JSON."""
    return detached_json if type(state_machine) is KeyValueStore else detached


def _frozen(values: Mapping[str, Any]) -> list[dict[str, Any]]:
    """Return the values in parts that later commands do not change; a program may have assigned a plain dict."""
    return values.freeze() if isinstance(values, CopyOnWriteDict) else [dict(values)]


def _encoded(parts: list[dict[str, Any]]) -> Iterator[bytes]:
    lines: list[str] = []
    size = 0
    while parts:
        part = parts.pop()  # free shards one by one: a million keys in one step block for 50 ms
        if not part:
            continue
        lines.append(json.dumps(part) + "\n")
        size += len(lines[-1])
        if size >= _PIECE:
            yield "".join(lines).encode()
            lines, size = [], 0
    if lines:
        yield "".join(lines).encode()
