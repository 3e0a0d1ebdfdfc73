"""A replicated dict: an example Raft state machine, also used by benchmarks and tests."""

from __future__ import annotations

import json
from collections import Counter, OrderedDict, defaultdict, deque
from typing import TYPE_CHECKING, Any, Final, cast

from orbit_net._base.public import set_module
from orbit_net._base.strict_json import read_json
from orbit_net._rpc.transport.fair_queue import LARGE, current_fair_queue
from orbit_net._transports.raft.commands import UserCommand
from orbit_net._transports.raft.consensus import node_of
from orbit_net._transports.raft.key_value.copy_on_write import CopyOnWriteDict, peek
from orbit_net._transports.raft.state_machine import NoStateMachine, is_incremental
from orbit_net.errors import ConfigurationError, EncodeError

if TYPE_CHECKING:
    from collections.abc import Awaitable, Iterator, Mapping

    from orbit_net._transports.raft.applying.waiters import Applied
    from orbit_net._transports.raft.commands import RaftCommand
    from orbit_net._transports.raft.consensus import RaftConsensus

_OTHER_STORE: Final = (
    "%s does not apply its commands to the store of a ReplicatedKeyValue: pass that store as state_machine="
)
_PIECE: Final = 262_144
_AT_ONCE: Final = 64
"""Shards of the old dict that are freed per restore step."""
_FLAT: Final = (set, bytearray)
"""Mutable containers whose items are immutable."""
_CONTAINERS: Final = frozenset((dict, list, OrderedDict, defaultdict, Counter, deque, *_FLAT))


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
        """Apply a committed Raft command: ``Put``, ``Delete`` or ``CompareAndSet``. Other commands are ignored."""
        self._has_applied = True
        match command:
            case UserCommand({"Put": {"key": str(key), "value": value}}):
                self.values[key] = value
            case UserCommand({"Delete": {"key": str(key)}}):
                return self.values.pop(key, None)
            case UserCommand({"CompareAndSet": {"key": str(key), "expected": expected, "value": value} as fields}):
                stored = peek(self.values, key)
                # An entry of 0.12.0 has no "compare", and must replay as it was first applied.
                if stored != expected or (fields.get("compare") == "json" and _swaps_booleans(stored, expected)):
                    return False
                self.values[key] = value
                return True
        return None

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


def _frozen(values: Mapping[str, Any]) -> list[dict[str, Any]]:
    """Return the values in parts that later commands do not change; a program may have assigned a plain dict."""
    return values.freeze() if isinstance(values, CopyOnWriteDict) else [dict(values)]


def _detached(value: Any) -> Any:
    """Return a copy of the containers in a value. Editing the replica's own would make it differ from the others.

    It needs no recursion for JSON, which may be nested deeply. A subclass of the store may also keep other types,
    which can be immutable. Only the standard mutable containers are copied.
    """
    holder = [value]
    copies: list[Any] = [holder]
    seen: dict[int, Any] = {}
    while copies:
        container = copies.pop()
        for key, item in container.items() if isinstance(container, dict) else enumerate(container):
            if type(item) in _CONTAINERS:
                copy = seen.get(id(item))
                if copy is None:
                    copy = seen[id(item)] = item.copy()
                    if not isinstance(copy, _FLAT):
                        copies.append(copy)
                container[key] = copy
    return holder[0]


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
    """A linearizable key-value client for the leader, or with ``RaftConfig(forward=True)`` for any member.

    Methods raise like :meth:`RaftConsensus.propose`. A write raises :class:`EncodeError` if its key is no string.

    ``store`` is the state machine of ``consensus``, which is the default, or one to which that passes its commands.
    If the state machine is a plain :class:`KeyValueStore`, any other store raises :class:`ConfigurationError`. So do
    the methods, if ``consensus`` has no state machine, and :meth:`put`, if its command has not reached ``store``.
    """

    def __init__(self, consensus: RaftConsensus, store: KeyValueStore | None = None) -> None:
        self._raft = node_of(consensus)
        machine = self._raft.state_machine
        if store is None:
            if not isinstance(machine, KeyValueStore):
                raise ConfigurationError("the node's state machine is no KeyValueStore: pass the store that it uses")
            store = machine
        elif type(machine) is KeyValueStore and store is not machine:
            raise ConfigurationError(_OTHER_STORE % consensus.node_id)
        self._store = store
        self._lacks_machine = isinstance(machine, NoStateMachine)
        # Only a write shows whether another state machine wraps the store.
        self._is_unproven = machine is not store

    async def put(self, key: str, value: Any) -> int:
        """Set a value; return the index of its Raft log entry."""
        _check_key(key)
        applied = await self._propose({"Put": {"key": key, "value": value}})
        if self._is_unproven:
            if not (getattr(self._store, "_has_applied", True) or key in self._store.values):
                raise ConfigurationError(_OTHER_STORE % self._raft.node_id)
            self._is_unproven = False
        return applied.index

    async def delete(self, key: str) -> Any:
        """Delete a key and return its previous value."""
        _check_key(key)
        return _detached((await self._propose({"Delete": {"key": key}})).result)  # a snapshot may still have it

    async def compare_and_set(self, key: str, expected: Any, value: Any) -> bool:
        """Set a value if the current one equals ``expected`` (None for absent), and return whether it did.

        As in JSON, a boolean equals no number.
        """
        _check_key(key)
        command = {"key": key, "expected": expected, "value": value, "compare": "json"}
        applied = await self._propose({"CompareAndSet": command})
        return bool(applied.result)

    async def get(self, key: str) -> Any:
        """Return a copy of a key's value, or None. The read reflects every write that completed before this call.

        To read a large value without the copy, await ``consensus.read_index()`` and then use ``store.values[key]``,
        which must not be changed.
        """
        self._check_machine()
        # A deposed leader may not know it yet and have stale data, so confirm leadership with a majority first.
        await self._raft.read_index()
        value = peek(self._store.values, key)
        if type(value) not in _CONTAINERS:
            return value
        # One heartbeat round confirms many reads. Their copies take turns, so that they do not delay the next round.
        queue = current_fair_queue()
        if queue.is_full(LARGE):
            await queue.wait(ReplicatedKeyValue, LARGE)  # one source for all, since a subclass may be unhashable
            value = peek(self._store.values, key)  # a subclass of the store may change a value in place
        return _detached(value)

    def _propose(self, command: dict[str, Any]) -> Awaitable[Applied]:
        self._check_machine()
        return self._raft.propose(UserCommand(command), is_checked=True)

    def _check_machine(self) -> None:
        if self._lacks_machine:
            raise ConfigurationError(
                f"cannot use a ReplicatedKeyValue on {self._raft.node_id}: the node has no state machine, so "
                "nothing is stored; pass state_machine=store to RaftConsensus"
            )


def _swaps_booleans(stored: Any, expected: Any) -> bool:
    """Return whether of two values that are equal in Python, one has a boolean where the other has a number."""
    pending = [(stored, expected)]
    while pending:
        one, other = pending.pop()
        if isinstance(one, dict):
            pending += [(item, other[key]) for key, item in one.items()]
        elif isinstance(one, list):
            pending += zip(one, other, strict=True)
        elif isinstance(one, bool) is not isinstance(other, bool):
            return True
    return False


def _check_key(key: object) -> None:
    if not isinstance(key, str):
        raise EncodeError(f"cannot store a key of type {type(key).__name__}: a KeyValueStore takes only a str")
