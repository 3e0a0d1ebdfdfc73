"""Computes actor fencing tokens that keep growing when etcd is restored from a backup or rebuilt. No I/O.

A token is the sum of two numbers: the revision of the actor's key, and an offset that is stored in the directory. In
normal operation both numbers only grow, so each token is higher than the previous one, whatever the nodes' clocks show.

Restoring etcd sets both the revision and the offset back, so tokens could repeat. To prevent that, tokens also follow
the wall clock, which a restore does not set back.

The offset plus etcd's current revision is called the *level*. It is an upper bound of all tokens issued so far. When a
node places or claims an actor, it raises the offset as needed to keep the level close to the current time in
microseconds. Tokens therefore keep growing with time, even if etcd loses its latest data.

A restore resets the level to the value that it had when the backup was taken, so the level is behind the clock. The
next claim therefore raises the level to the current time. That is higher than every token from before the restore,
because those tokens followed the clock too.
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
