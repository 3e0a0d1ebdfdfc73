"""Raises the revision of a restored key space above all that its clients have seen."""

from __future__ import annotations

from collections import deque
from itertools import chain
from typing import TYPE_CHECKING

from orbit_net._rpc.codec.steps import drain
from orbit_net._transports.group.section import read_section, section_of
from orbit_net.errors import DecodeError
from orbit_net.keyspace import Keyspace
from orbit_net.proto.mvccpb import KeyValue

if TYPE_CHECKING:
    from collections.abc import Iterable


def bump_revision(keyspace: Keyspace, bump: int, *, prefix: bytes = b"") -> None:
    """Add ``bump`` to the revision, and compact there.

    The compaction makes old watchers fail and read again, instead of missing the changes that were rolled back.
    """
    versions = keyspace.versions
    # Each revision needs a change. This one deletes a key that nobody uses.
    versions.revision += bump - 1
    versions.record(KeyValue(key=prefix + b"\0restored", mod_revision=versions.revision + 1))
    versions.commit()
    versions.compact(versions.revision)


def with_bumped_revision(snapshot: Iterable[bytes], bump: int) -> Iterable[bytes]:
    """Return a Raft snapshot's data after :func:`bump_revision`, or unchanged if it is another state machine's.

    ``snapshot`` is read more than once, and the result can be too. Only one with a key space is held in memory.
    """
    keyspace = Keyspace()
    *_, end = keyspace.snapshot_pieces()
    # A subclass may have appended data of its own, which a plain key space would drop.
    if not b"".join(deque(snapshot, maxlen=len(end))).endswith(end):
        return snapshot
    system, rest = drain(read_section(snapshot))
    if rest is None:
        return snapshot
    try:
        for _ in keyspace.restore_pieces(rest):
            pass
    except DecodeError:
        return snapshot
    bump_revision(keyspace, bump)
    return list(chain(section_of(system, has_machine=True), keyspace.snapshot_pieces()))
