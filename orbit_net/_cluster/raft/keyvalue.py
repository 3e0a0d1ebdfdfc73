"""A replicated dictionary: an example of a state machine, and what benchmarks and tests replicate."""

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
"""Parts of a dictionary that are let go of in one step."""


def _read(data: bytes) -> Any:
    return read_json(data, allow_nan=True)


@set_module("orbit_net.raft")
class KeyValueStore:
    """The state machine: strings to JSON values, by the commands ``Put``, ``Delete`` and ``CompareAndSet``."""

    def __init__(self) -> None:
        # A subclass with its own snapshot() or restore() expects a dict, which it can give to json.dumps().
        self.values: CopyOnWriteDict[str, Any] = CopyOnWriteDict() if is_incremental(self) else cast("Any", {})

    def apply(self, index: int, command: RaftCommand) -> Any:
        """Apply one command; others than ours change nothing."""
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
        """Replace all values by those of :meth:`snapshot`, or of the joined :meth:`snapshot_pieces`."""
        try:
            parts = [_read(data)]
        except ValueError:
            parts = [_read(line) for line in data.splitlines()]
        self.values = type(self.values)()
        for part in parts:
            self.values.update(part)

    def snapshot_pieces(self) -> Iterator[bytes]:
        """Return all values of this moment, as lines that are JSON objects."""
        return _encoded(_frozen(self.values))

    def restore_pieces(self, pieces: Iterator[bytes]) -> Iterator[None]:
        """Replace all values, at once when all are there."""
        values: CopyOnWriteDict[str, Any] = CopyOnWriteDict()
        begun: list[bytes] = []  # a line, whose end is in a later piece
        for piece in pieces:
            *ends, rest = piece.split(b"\n")
            for end in ends:
                values.update(_read(b"".join((*begun, end))))
                begun = []
            begun.append(rest)
            yield
        if any(begun):
            values.update(_read(b"".join(begun)))
        old, self.values = [part for part in _frozen(self.values) if part], values
        while old:
            del old[-_AT_ONCE:]  # a gigabyte at once takes a third of a second
            yield


def _frozen(values: Mapping[str, Any]) -> list[dict[str, Any]]:
    """Return the values in parts that later commands do not change; a program may have assigned a plain dict."""
    return values.freeze() if isinstance(values, CopyOnWriteDict) else [dict(values)]


def _encoded(parts: list[dict[str, Any]]) -> Iterator[bytes]:
    lines: list[str] = []
    size = 0
    while parts:
        part = parts.pop()  # let go of one after the other: a million keys at once take 50 ms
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
    """What clients on the leader's node use. Each method raises as :meth:`RaftConsensus.propose` does."""

    def __init__(self, consensus: RaftConsensus, store: KeyValueStore) -> None:
        self._consensus = consensus
        self._store = store

    async def put(self, key: str, value: Any) -> int:
        """Set a value; return the index of the entry."""
        applied = await self._consensus.propose(UserCommand({"Put": {"key": key, "value": value}}))
        return applied.index

    async def delete(self, key: str) -> Any:
        """Remove a key; return what it had."""
        return (await self._consensus.propose(UserCommand({"Delete": {"key": key}}))).result

    async def compare_and_set(self, key: str, expected: Any, value: Any) -> bool:
        """Set a value if it is ``expected`` (None: absent); return whether it was."""
        command = UserCommand({"CompareAndSet": {"key": key, "expected": expected, "value": value}})
        return bool((await self._consensus.propose(command)).result)

    async def get(self, key: str) -> Any:
        """Return the value, as new as any write that ended before this call."""
        # A leader that was replaced does not know it yet, and its store may be old: a majority is asked first.
        await self._consensus.read_index()
        return self._store.values.get(key)
