"""The file ``.conflict.json``: the entry at which a node has stopped because ``apply`` raised only there.

Voters report a success only until they restart. Without the file, a node whose fault outlasts them would skip that
entry.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Any, Final

from orbit_net._transports.common.wal.log_file import LogFile
from orbit_net._transports.raft.core.outcomes import Conflict

if TYPE_CHECKING:
    from orbit_net._transports.common.wal.directory import LogDirectory

_FILE: Final = LogFile(".conflict.json", "Start this node with an empty Raft log")


def read_conflict(directory: LogDirectory, log_id: int) -> Conflict | None:
    """Return the last conflict of the log ``log_id``, if it has had one. Blocks, and raises :class:`StorageError`."""
    return _FILE.read(directory, log_id, _conflict_in)


def write_conflict(directory: LogDirectory, log_id: int, conflict: Conflict) -> None:
    """Store a conflict atomically and durably. Blocks, and raises :class:`StorageError`."""
    _FILE.write(directory, log_id, index=conflict.index, witness=conflict.witness, skipped=conflict.was_skipped)


def _conflict_in(stored: dict[str, Any]) -> Conflict:
    return Conflict(int(stored["index"]), str(stored["witness"]), was_skipped=bool(stored["skipped"]))
