"""Cuts transactional states and Raft's snapshot into the messages of a backup."""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

from orbit_net._transports.transactions.core.records import Kept, Known, Pruned, Stored
from orbit_net._transports.transactions.storage.encoding import decode_record, encode_record
from orbit_net._transports.transactions.storage.log import MemoryVoteLog
from orbit_net.errors import DecodeError
from orbit_net.proto.orbit.node import StatePart

if TYPE_CHECKING:
    from collections.abc import Iterable, Iterator

    from orbit_net.proto.orbit.node import SnapshotHead

_CHUNK: Final = 65_536


def snapshot_parts(head: SnapshotHead, pieces: Iterable[bytes]) -> Iterator[StatePart]:
    """Yield the parts of a snapshot."""
    yield StatePart(raft=head)
    yield from (StatePart(snapshot=chunk) for chunk in _rechunk(pieces))


def _rechunk(pieces: Iterable[bytes]) -> Iterator[bytes]:
    """Yield the same bytes in chunks that fit into a message."""
    buffer = bytearray()
    for piece in pieces:
        buffer += piece
        while len(buffer) >= _CHUNK:
            yield bytes(buffer[:_CHUNK])
            del buffer[:_CHUNK]
    if buffer:
        yield bytes(buffer)


def encode_states(stored: Stored) -> Iterator[bytes]:
    """Yield states and history as chunks of vote log records, one record per line."""

    def records() -> Iterator[Pruned | Kept | Known]:
        yield from (Pruned(*log, horizon) for log, horizon in stored.horizons.items())
        yield from (Kept(*each) for each in stored.states.items())
        yield from (Known(*name) for name in stored.applied)

    return _rechunk(encode_record(record) + b"\n" for record in records())


def decode_states(chunks: Iterable[bytes]) -> Stored:
    """Return what :func:`encode_states` was given. Raises :class:`DecodeError`."""
    *lines, rest = b"".join(chunks).split(b"\n")
    log = MemoryVoteLog()
    try:
        if rest:
            raise ValueError("the last record of the transactional state is incomplete")
        for record in map(decode_record, lines):
            if not isinstance(record, Kept | Known | Pruned):
                raise TypeError(type(record).__name__)
            log.write([record])
    except (LookupError, TypeError, ValueError, AttributeError) as error:
        raise DecodeError(f"the transactional state has an invalid record ({type(error).__name__})") from error
    return log.load()
