"""The file ``.runs.json`` beside a decision log, which has the random ID of each run; see :mod:`..core.runs`.

The file also has the log's ID, and counts only for that log. Its ``checksum``, which any later format keeps, is the
CRC-32 of the rest. 0.12.0 ignores it, as its name starts with a dot.
"""

from __future__ import annotations

import json
from typing import TYPE_CHECKING, Any, Final
from zlib import crc32

from orbit_net._base.strict_json import read_json
from orbit_net._transports.common.wal.files import with_remedy
from orbit_net._transports.transactions.core.runs import MAX_RUNS
from orbit_net.errors import StorageCorrupted, StorageError

if TYPE_CHECKING:
    from orbit_net._transports.common.wal.directory import LogDirectory

_RUNS: Final = ".runs.json"
_FORMAT: Final = 1


def add_run(directory: LogDirectory, log_id: int, opening: int, run_id: int) -> dict[int, int]:
    """Store the newest run durably, and return the IDs of all by opening. Blocks, and raises :class:`StorageError`."""
    earlier = sorted(run for run in _read_runs(directory, log_id).items() if run[0] < opening)
    runs = dict([*earlier, (opening, run_id)][-MAX_RUNS:])
    stored = {"format": _FORMAT, "log": f"{log_id:x}", "runs": {str(key): f"{run:x}" for key, run in runs.items()}}
    try:
        directory.replace(_RUNS, json.dumps(stored | {"checksum": _checksum(stored)}).encode())
    except OSError as error:
        raise StorageError(f"failed to write {directory.path / _RUNS}: {with_remedy(error, 'try again')}") from error
    return runs


def _checksum(stored: dict[str, Any]) -> int:
    return crc32(json.dumps(stored, sort_keys=True).encode())


def _read_runs(directory: LogDirectory, log_id: int) -> dict[int, int]:
    path = directory.path / _RUNS
    try:
        if not directory.has(_RUNS):
            return {}
        stored = read_json(directory.read(_RUNS))
        if stored.pop("checksum") != _checksum(stored):
            raise ValueError("its checksum does not match")
        if stored["format"] == _FORMAT:
            runs = stored["runs"] if stored["log"] == f"{log_id:x}" else {}
            return {int(opening): int(run_id, 16) for opening, run_id in runs.items()}
    except OSError as error:
        raise StorageError(f"failed to read {path}: {with_remedy(error, 'try again')}") from error
    except (ValueError, LookupError, TypeError, AttributeError) as error:
        raise StorageCorrupted(f"{path} is damaged: {error}. Unless the folder is an older copy, delete it") from error
    raise StorageError(f"{path} has an unknown format; if a newer version of orbit_net wrote it, use that version")
