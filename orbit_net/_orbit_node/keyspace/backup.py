"""The backup file format of the etcd-compatible store: a snapshot followed by a SHA-256 checksum, as in etcd."""

from __future__ import annotations

from contextlib import contextmanager
from hashlib import sha256
from typing import TYPE_CHECKING, Final

from orbit_net._orbit_node.keyspace.core.execution import Execution
from orbit_net._orbit_node.keyspace.core.keyspace import Keyspace
from orbit_net._orbit_node.keyspace.core.leases import Leases
from orbit_net._orbit_node.keyspace.core.mvcc import MvccStore
from orbit_net._orbit_node.keyspace.core.snapshot import check_format, read_parts, write_parts
from orbit_net.errors import DecodeError
from orbit_net.proto.mvccpb import KeyValue

if TYPE_CHECKING:
    from collections.abc import Callable, Iterable, Iterator
    from pathlib import Path


_PAGE: Final = 512
"""The data is padded to a multiple of this size. etcdctl detects the checksum by the remainder."""
_CHECKSUM: Final = 32
_PIECE: Final = 1_048_576
_PAGE_OF_PAIRS: Final = 262_144
"""Bytes of keys and values that are encoded together."""


def with_checksum(pieces: Iterable[bytes]) -> Iterator[bytes]:
    """Yield the pieces of a snapshot, zeros up to the end of the page, and the SHA-256 of all that."""
    digest, size = sha256(), 0
    for piece in pieces:
        digest.update(piece)
        size += len(piece)
        yield piece
    rest = bytes(-size % _PAGE)
    digest.update(rest)
    yield rest + digest.digest()


def snapshot_with(keyspace: Keyspace, pairs: Iterable[KeyValue]) -> Iterator[bytes]:
    """Yield the snapshot that a key space would have with further ``pairs``, of which few are in memory at a time.

    The pairs must have new keys, and a revision before the one at which the key space was compacted.
    """
    pieces = keyspace.snapshot_pieces()
    last = next(pieces)
    for piece in pieces:
        yield last
        last = piece
    left = iter(pairs)
    while (page := _page_of(left, keyspace.versions.compacted)).size:
        _, *keys, _ = write_parts(page, Leases())  # without the revisions and the end
        yield from keys
    yield last  # the end


def _page_of(pairs: Iterator[KeyValue], revision: int) -> MvccStore:
    """Return a store with the next pairs, and no history."""
    page = MvccStore()
    page.begin_at(revision, revision)
    page.changes[revision] = ()
    for pair in pairs:
        page.load(pair)
        if page.size >= _PAGE_OF_PAIRS:
            break
    return page


class PartialKeyspace(Keyspace):
    """The key space in a snapshot, without the keys that are ``left_out``. Their versions go to ``take``, in order.

    A key stays from its first version with a lease on, and ``take`` then gets a tombstone for it.

    Its history has gaps, so it must be compacted before its own snapshot. Raises :class:`DecodeError`.
    """

    def __init__(
        self, pieces: Iterator[bytes], left_out: Callable[[bytes], object], take: Callable[[KeyValue], None]
    ) -> None:
        super().__init__()
        self.versions = _Sieve(left_out, take)
        self._execution = Execution(self.versions, self.leases)
        for _ in read_parts(pieces, self.versions, self.leases):
            pass


class _Sieve(MvccStore):
    def __init__(self, left_out: Callable[[bytes], object], take: Callable[[KeyValue], None]) -> None:
        super().__init__()
        self._left_out = left_out
        self._take = take
        self._leased: set[bytes] = set()

    def load(self, pair: KeyValue) -> None:
        if self._keeps(pair):
            super().load(pair)

    def replay(self, pair: KeyValue) -> None:
        if self._keeps(pair):
            super().replay(pair)

    def _keeps(self, pair: KeyValue) -> bool:
        """Return whether a version stays here, and otherwise pass it on."""
        if pair.key in self._leased or not self._left_out(pair.key):
            return True
        if pair.lease:  # the revocation of that lease must find the key
            self._leased.add(pair.key)
            self._take(KeyValue(key=pair.key))
            return True
        self._take(pair)
        return False


def read_backup(path: Path) -> Keyspace:
    """Load an etcd-compatible key-value store from a snapshot file.

    Raises :class:`OSError`, or :class:`DecodeError` if the file is truncated, corrupt, of a newer format or was not
    written by this library. Snapshots made by etcd itself are not supported.
    """
    keyspace = Keyspace()
    with open_snapshot(path) as pieces:
        for _ in keyspace.restore_pieces(pieces):
            pass
    return keyspace


@contextmanager
def open_snapshot(path: Path) -> Iterator[Iterator[bytes]]:
    """Verify a snapshot file, and give its pieces. Raises like :func:`read_backup`."""
    size = path.stat().st_size - _CHECKSUM
    with path.open("rb") as file:
        try:
            check_format(file.read(_PAGE))  # before the checksum, which another format may compute differently
        except DecodeError as error:
            raise DecodeError(f"cannot read {path}: {error}") from error
        file.seek(0)
        digest = sha256()

        def pieces() -> Iterator[bytes]:
            left = size
            while left > 0 and (piece := file.read(min(left, _PIECE))):
                left -= len(piece)
                digest.update(piece)
                yield piece

        for _ in pieces():
            pass
        if size < 0 or size % _PAGE or file.read() != digest.digest():
            raise DecodeError(f"{path} is truncated or corrupt: checksum mismatch")
        file.seek(0)
        yield pieces()
