"""The file ``.starts.json`` beside a vote log, which has a random ID for each start of its node.

A copy of a log has the log's ID, but lacks the starts that came after it. Peers record the latest start, and so
recognise an older copy. An ID is durable before any peer gets it, so a crash at any point leaves a history that has
every recorded one. The file counts only for the log whose ID it has.

A copy of a running node's folder has its current start. So a node that has written to its log counts up that start's
*steps* from time to time, and the peers record the count too. The optional key ``steps`` has one for each of the latest
starts. A file of 0.13.0 lacks it, which leaves those of its starts unknown.

The functions block, and raise :class:`StorageError`.
"""

from __future__ import annotations

from random import SystemRandom
from typing import TYPE_CHECKING, Final

from orbit_net._transports.transactions.storage.marks import STARTS, read_mark, write_mark
from orbit_net.errors import StorageError

if TYPE_CHECKING:
    from collections.abc import Sequence
    from pathlib import Path

_IDS: Final = 2**64
_KEPT: Final = 10_000
"""Starts that a peer may miss: a day of restarts every 10 s. A claim with all of them has 100 kB."""


def read_starts(log: Path, log_id: int) -> tuple[int, ...]:
    """Return the starts of the vote log in the directory ``log``, the latest last."""
    return _read(log, log_id, "starts")


def read_steps(log: Path, log_id: int) -> tuple[int, ...]:
    """Return the steps of as many of the latest starts as have a count."""
    return _read(log, log_id, "steps")


def _read(log: Path, log_id: int, key: str) -> tuple[int, ...]:
    stored = read_mark(log / STARTS, dict)
    try:
        if stored is None or stored["log_id"] != log_id:
            return ()
        return tuple(map(int, {"steps": (), **stored}[key]))
    except (LookupError, TypeError, ValueError) as error:
        raise StorageError(f"failed to read {log / STARTS}: an entry is invalid: {error!r}") from error


def add_start(log: Path, log_id: int) -> tuple[int, ...]:
    """Store a new start durably, and return all of them."""
    starts = (*read_starts(log, log_id), SystemRandom().randrange(1, _IDS))[-_KEPT:]
    steps = (*read_steps(log, log_id), 0)[-_KEPT:]
    write_mark(log / STARTS, {"log_id": log_id, "starts": starts, "steps": steps})
    return starts


def add_step(log: Path, log_id: int) -> tuple[int, ...]:
    """Count a step of the current start durably, and return the steps of all starts."""
    *earlier, current = read_steps(log, log_id) or (0,)
    steps = (*earlier, current + 1)
    write_mark(log / STARTS, {"log_id": log_id, "starts": read_starts(log, log_id), "steps": steps})
    return steps


def missing_mark(starts: Sequence[int], steps: Sequence[int], start: int, step: int) -> int | None:
    """Return the ID for ``replaces`` if a folder lacks a recorded ``start``, or that ``step`` of it. No I/O."""
    if not start:
        return None
    if start not in starts:
        return start
    position = starts.index(start) - len(starts) + len(steps)
    return (start + step) % _IDS if position >= 0 and steps[position] < step else None
