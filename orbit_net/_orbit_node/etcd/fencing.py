"""Computes actor fencing tokens that keep growing when etcd is restored from a backup or rebuilt. No I/O.

etcd's revision grows with each write, and so would make a good token. But restoring etcd sets the revision back, so
tokens would repeat. Tokens therefore also follow the wall clock, which a restore does not set back.

A token is the revision of the actor's key plus an *offset*, which is stored in the directory. In normal operation both
numbers only grow, so each token is higher than the previous one, whatever the nodes' clocks show.

The offset plus etcd's current revision is called the *level*. No token issued so far is above it. When a node places or
claims an actor, it raises the offset as needed to keep the level close to the current time in microseconds.

For example, etcd is restored at 12:00 from a backup of 09:00. The level falls back to 09:00, although tokens up to
12:00 have been issued. The first claim, at 12:05, raises the level to 12:05. So its token is again higher than all
earlier ones.
"""

from __future__ import annotations

from typing import Final, NamedTuple

_SECOND: Final = 1_000_000
"""The level may lag this far behind the clock, so that frequent claims write the offset about once a second."""
_MAX_DIGITS: Final = 18
"""Leaves room for any revision in a signed 64-bit column."""


class OffsetUpdate(NamedTuple):
    """A new ``offset``, to be stored at ``key`` if that still has ``revision``. So the offset never decreases."""

    key: bytes
    offset: int
    revision: int


def decode_offset(value: bytes) -> int:
    """Return the stored offset; 0 for a value that is none, which the next claim replaces."""
    return int(value) if value.isdigit() and len(value) <= _MAX_DIGITS else 0


def raised_offset(offset: int, revision: int, *, seen: int, now: float) -> int | None:
    """Return the offset to store before a token is issued, or None if the stored one is high enough.

    Args:
        offset: The stored offset.
        revision: The directory's current revision.
        seen: The highest level that this process had read before, or 0 if it has read none.
        now: The wall clock, in seconds since the epoch.
    """
    level, clock = offset + revision, int(now * _SECOND)
    if level < seen:
        # The directory went back. The clock alone may not do: another node's may have been ahead of ours.
        return max(clock, seen + _SECOND) - revision
    return clock - revision if level < (clock - _SECOND if seen else clock) else None


def refreshed_offset(offset: int, revision: int, *, now: float) -> int | None:
    """Return the offset to store along with a placement, or None if the claim that follows will not have to raise it.

    A placement is a write anyway. It acts at half of the permitted lag, which leaves the other half for the way to the
    owner and for the difference of their clocks.
    """
    clock = int(now * _SECOND)
    return clock - revision if offset + revision < clock - _SECOND // 2 else None
