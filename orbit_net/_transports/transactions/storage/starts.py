"""The file ``.starts.json`` beside a vote log, which has a random ID for each start of its node.

A copy of a log has the log's ID, but lacks the starts that came after it. Peers record the latest start, and so
recognise an older copy. An ID is durable before any peer gets it, so a crash at any point leaves a history that has
every recorded one. The file counts only for the log whose ID it has.

The functions block, and raise :class:`StorageError`.
"""

from __future__ import annotations

from random import SystemRandom
from typing import TYPE_CHECKING, Final

from orbit_net._transports.transactions.storage.marks import STARTS, read_mark, write_mark
from orbit_net.errors import StorageError

if TYPE_CHECKING:
    from pathlib import Path

_KEPT: Final = 10_000
"""Starts that a peer may miss: a day of restarts every 10 s. A claim with all of them has 100 kB."""


def read_starts(log: Path, log_id: int) -> tuple[int, ...]:
    """Return the starts of the vote log in the directory ``log``, the latest last."""
    stored = read_mark(log / STARTS, dict)
    try:
        if stored is None or stored["log_id"] != log_id:
            return ()
        return tuple(map(int, stored["starts"]))
    except (LookupError, TypeError, ValueError) as error:
        raise StorageError(f"failed to read {log / STARTS}: an entry is invalid: {error!r}") from error


def add_start(log: Path, log_id: int) -> tuple[int, ...]:
    """Store a new start durably, and return all of them."""
    starts = (*read_starts(log, log_id), SystemRandom().randrange(1, 2**64))[-_KEPT:]
    write_mark(log / STARTS, {"log_id": log_id, "starts": starts})
    return starts
