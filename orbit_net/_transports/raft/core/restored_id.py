"""The cluster ID of a group that is restored from a backup, which changes twice at its start.

Nodes are restored separately, so their first ID follows from the backup alone. It must not last, or a node that has
kept its folder from an earlier restore of that backup would be a member, and bring back its later data.

    restored ──the first leader draws──▶ drawn ──every voter has stored that──▶ final

Each stage accepts its neighbours, so a voter may miss either step. A restored node rejects every final ID, and two
final IDs reject each other. These rules need nothing but the two numbers, whose bits are, from the highest:

==== ==========================================================================================
2    both set, which marks this format. All other cluster IDs are lower
1    set in a final ID
31   the *origin*, a digest of the backup
30   the number that the first leader has drawn, or 0
==== ==========================================================================================
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

if TYPE_CHECKING:
    from random import Random

_MARK: Final = 0b11 << 62
_FINAL: Final = 1 << 61
_DRAW: Final = (1 << 30) - 1
_ORIGIN: Final = (_FINAL - 1) & ~_DRAW


def restored_id(digest: bytes) -> int:
    """Return the ID for the nodes that are restored from the backup with this digest."""
    return _MARK | (int.from_bytes(digest[:8]) & _ORIGIN)


def is_of_restore(number: int) -> bool:
    """Return whether an ID is that of a restored group, at any stage."""
    return number > _MARK


def is_provisional(number: int) -> bool:
    """Return whether an ID is that of a restored group, and not final."""
    return is_of_restore(number) and not number & _FINAL


def is_drawn(number: int) -> bool:
    """Return whether a leader has drawn its part of a restored group's ID."""
    return bool(number & _DRAW)


def drawn_id(number: int, random: Random) -> int:
    """Return the ID that follows a restored one."""
    return number | random.randint(1, _DRAW)


def final_id(number: int) -> int:
    """Return the ID that a drawn one becomes. Any other is returned as it is."""
    return number | _FINAL if is_provisional(number) and is_drawn(number) else number


def are_one_group(first: int, second: int) -> bool:
    """Return whether two IDs may be stages of one restore. A failed first leader leaves two drawn ones."""
    if not (is_of_restore(first) and is_of_restore(second)):
        return False
    if is_provisional(first) and is_provisional(second):
        return first & _ORIGIN == second & _ORIGIN
    return final_id(first) == final_id(second)
