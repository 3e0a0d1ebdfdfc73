"""Incremental encoding and decoding of snapshots of the etcd-compatible store."""

from __future__ import annotations

from itertools import islice
from typing import TYPE_CHECKING, Final

from orbit_net.codec import Codec
from orbit_net.errors import DecodeError
from orbit_net.proto.orbit.keyspace import GrantedLease, SnapshotPart

if TYPE_CHECKING:
    from collections.abc import Iterator, Sequence

    from orbit_net._orbit_node.keyspace.core.leases import Leases
    from orbit_net._orbit_node.keyspace.core.mvcc import MvccStore
    from orbit_net.proto.mvccpb import KeyValue


_PIECE: Final = 262_144
"""Approximate bytes of keys and values per snapshot part."""
_MAX_ITEMS: Final = 2_000
"""Maximum versions or leases per part, which keeps each step within a few milliseconds."""
_LENGTH: Final = 4
_codec: Final = Codec()


def write_parts(versions: MvccStore, leases: Leases) -> Iterator[bytes]:
    """Return the parts of a snapshot of the current state. The store may change during the iteration."""
    head = SnapshotPart(revision=versions.revision, compacted=versions.compacted)
    return _parts(head, versions.keys.freeze(), versions.changes.copy(), leases.seconds.copy())


def _parts(
    head: SnapshotPart,
    parts: list[dict[bytes, list[KeyValue]]],
    changes: dict[int, Sequence[KeyValue]],
    leases: dict[int, int],
) -> Iterator[bytes]:
    yield _framed(head)
    granted = iter(leases.items())
    while some := [GrantedLease(id=lease, ttl=ttl) for lease, ttl in islice(granted, _MAX_ITEMS)]:
        yield _framed(SnapshotPart(leases=some))
    for keys in _batches(_old_keys(parts, head.compacted)):
        yield _framed(SnapshotPart(keys=keys))
    history = (pair for revision in range(max(2, head.compacted), head.revision + 1) for pair in changes.pop(revision))
    for keys in _batches(history):
        yield _framed(SnapshotPart(changes=keys))
    yield _framed(SnapshotPart(end=True))


def _old_keys(parts: list[dict[bytes, list[KeyValue]]], revision: int) -> Iterator[KeyValue]:
    """Yield each key's version at ``revision``."""
    while parts:
        for versions in parts.pop().values():  # free shards one by one: a million keys in one step block for 50 ms
            old = None
            for pair in versions:
                if pair.mod_revision > revision:
                    break
                old = pair
            if old is not None and old.version:
                yield old


def _batches(pairs: Iterator[KeyValue]) -> Iterator[list[KeyValue]]:
    batch: list[KeyValue] = []
    size = 0
    for pair in pairs:
        batch.append(pair)
        size += len(pair.key) + len(pair.value)
        if size >= _PIECE or len(batch) >= _MAX_ITEMS:
            yield batch
            batch, size = [], 0
    if batch:
        yield batch


def _framed(part: SnapshotPart) -> bytes:
    data = _codec.encode(part, SnapshotPart)
    return len(data).to_bytes(_LENGTH, "little") + data


def read_parts(pieces: Iterator[bytes], versions: MvccStore, leases: Leases) -> Iterator[None]:
    """Load a snapshot into an empty store, one part per step. Raises :class:`DecodeError` if it is invalid."""
    begun = False
    for part in unframed(pieces):
        if part.end and begun:
            return
        if not begun:
            begun = True
            versions.begin_at(part.revision, part.compacted)
        _load(part, versions, leases)
        yield
    raise DecodeError("the key space snapshot is truncated")


def check_format(start: bytes) -> None:
    """Raise :class:`DecodeError` unless a snapshot that starts with these bytes has the format of this version.

    The first part has the two revisions and nothing else. A later format marks itself by a further field there.
    """
    frame = start[: _LENGTH + int.from_bytes(start[:_LENGTH], "little")]
    try:
        head = _codec.decode(frame[_LENGTH:], SnapshotPart)
    except DecodeError:
        head = SnapshotPart()
    if head.revision < 1:
        raise DecodeError("the data is not recognised as a snapshot of a key space")
    if frame != _framed(SnapshotPart(revision=head.revision, compacted=head.compacted)):
        raise DecodeError("the snapshot of a key space has a newer format: use the version of orbit_net that wrote it")


def unframed(pieces: Iterator[bytes]) -> Iterator[SnapshotPart]:
    """Yield the parts of a snapshot. Raises :class:`DecodeError`."""
    waiting = bytearray()
    checked = False
    for piece in pieces:
        waiting += piece
        while len(waiting) >= _LENGTH:
            end = _LENGTH + int.from_bytes(waiting[:_LENGTH], "little")
            if len(waiting) < end:
                break
            if not checked:
                check_format(bytes(waiting[:end]))
                checked = True
            yield _codec.decode(bytes(waiting[_LENGTH:end]), SnapshotPart)
            del waiting[:end]


def _load(part: SnapshotPart, versions: MvccStore, leases: Leases) -> None:
    for lease in part.leases:
        leases.grant(lease.id, lease.ttl)
    for pair in part.keys:
        leases.move(None, pair)
        versions.load(pair)
    for pair in part.changes:
        if pair.mod_revision > versions.compacted:
            leases.move(versions.get(pair.key), pair)
        versions.replay(pair)
