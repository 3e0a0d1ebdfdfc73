"""The file ``.conflict.json``: the entry at which a node has stopped because ``apply`` raised only there.

Voters report a success only until they restart. Without the file, a node whose fault outlasts them would skip that
entry. The file has the log's ID, and counts only for that log. 0.12.0 ignores it, as its name starts with a dot.
"""

from __future__ import annotations

import json
from typing import TYPE_CHECKING, Final

from orbit_net._base.strict_json import read_json
from orbit_net._transports.common.wal.files import with_remedy
from orbit_net._transports.raft.core.outcomes import Conflict
from orbit_net.errors import StorageCorrupted, StorageError

if TYPE_CHECKING:
    from orbit_net._transports.common.wal.directory import LogDirectory

_NAME: Final = ".conflict.json"
_FORMAT: Final = 1


def read_conflict(directory: LogDirectory, log_id: int) -> Conflict | None:
    """Return the last conflict of the log ``log_id``, if it has had one. Blocks, and raises :class:`StorageError`."""
    path = directory.path / _NAME
    try:
        if not directory.has(_NAME):
            return None
        stored = read_json(directory.read(_NAME))
        if stored["format"] == _FORMAT:
            conflict = Conflict(int(stored["index"]), str(stored["witness"]), bool(stored["skipped"]))
            return conflict if stored["log"] == f"{log_id:x}" else None
    except OSError as error:
        raise StorageError(f"failed to read {path}: {with_remedy(error, 'try again')}") from error
    except (ValueError, LookupError, TypeError) as error:
        raise StorageCorrupted(f"{path} is damaged: {error}. Start this node with an empty Raft log") from error
    raise StorageError(f"{path} has an unknown format; if a newer version of orbit_net wrote it, use that version")


def write_conflict(directory: LogDirectory, log_id: int, conflict: Conflict) -> None:
    """Store a conflict atomically and durably. Blocks, and raises :class:`StorageError`."""
    stored = {
        "format": _FORMAT,
        "log": f"{log_id:x}",
        "index": conflict.index,
        "witness": conflict.witness,
        "skipped": conflict.was_skipped,
    }
    try:
        directory.replace(_NAME, json.dumps(stored).encode())
    except OSError as error:
        raise StorageError(f"failed to write {directory.path / _NAME}: {with_remedy(error, 'try again')}") from error
