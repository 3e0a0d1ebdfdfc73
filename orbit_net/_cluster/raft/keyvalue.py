"""A replicated dict: an example Raft state machine, also used by benchmarks and tests."""

from __future__ import annotations

import json
from typing import TYPE_CHECKING, Any, Final, cast

from orbit_net._base.public import set_module
from orbit_net._base.strict_json import read_json
from orbit_net._cluster.raft.commands import UserCommand
from orbit_net._cluster.raft.copy_on_write import CopyOnWriteDict
from orbit_net._cluster.raft.state_machine import is_incremental

if TYPE_CHECKING:
    from collections.abc import Iterator, Mapping

    from orbit_net._cluster.raft.commands import RaftCommand
    from orbit_net._cluster.raft.consensus import RaftConsensus


_PIECE: Final = 262_144
_AT_ONCE: Final = 64
"""Shards of the old dict that are freed per restore step."""


def _read(data: bytes) -> Any:
    return read_json(data, allow_nan=True)


@set_module("orbit_net.raft")
class KeyValueStore:
    """A state machine that maps strings to JSON values, with the commands ``Put``, ``Delete`` and ``CompareAndSet``."""

    def __init__(self) -> None:
        # A subclass with its own snapshot() or restore() expects a dict, which it can give to json.dumps().
        self.values: CopyOnWriteDict[str, Any] = CopyOnWriteDict() if is_incremental(self) else cast("Any", {})

    def apply(self, index: int, command: RaftCommand) -> Any:
        """Apply a committed Raft command: ``Put``, ``Delete`` or ``CompareAndSet``. Other commands are ignored."""
        match command:
            case UserCommand({"Put": {"key": str(key), "value": value}}):
                self.values[key] = value
            case UserCommand({"Delete": {"key": str(key)}}):
                return self.values.pop(key, None)
            case UserCommand({"CompareAndSet": {"key": str(key), "expected": expected, "value": value}}):
                if self.values.get(key) != expected:
                    return False
                self.values[key] = value
                return True
        return None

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
        values: CopyOnWriteDict[str, Any] = CopyOnWriteDict()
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


@set_module("orbit_net.raft")
class ReplicatedKeyValue:
    """A linearizable key-value client for use on the leader. Methods raise like :meth:`RaftConsensus.propose`."""

    def __init__(self, consensus: RaftConsensus, store: KeyValueStore) -> None:
        self._consensus = consensus
        self._store = store

    async def put(self, key: str, value: Any) -> int:
        """Set a value; return the index of its Raft log entry."""
        applied = await self._consensus.propose(UserCommand({"Put": {"key": key, "value": value}}))
        return applied.index

    async def delete(self, key: str) -> Any:
        """Delete a key and return its previous value."""
        return (await self._consensus.propose(UserCommand({"Delete": {"key": key}}))).result

    async def compare_and_set(self, key: str, expected: Any, value: Any) -> bool:
        """Set a value if the current one equals ``expected`` (None for absent), and return whether it did."""
        command = UserCommand({"CompareAndSet": {"key": key, "expected": expected, "value": value}})
        return bool((await self._consensus.propose(command)).result)

    async def get(self, key: str) -> Any:
        """Return the value of a key, or None. The read reflects every write that completed before this call."""
        # A deposed leader may not know it yet and have stale data, so confirm leadership with a majority first.
        await self._consensus.read_index()
        return self._store.values.get(key)
