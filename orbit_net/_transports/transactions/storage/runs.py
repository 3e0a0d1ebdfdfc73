"""The file ``.runs.json`` beside a decision log, which has the random ID of each run; see :mod:`..core.runs`."""

from __future__ import annotations

from typing import TYPE_CHECKING, Any, Final

from orbit_net._transports.common.wal.log_file import LogFile
from orbit_net._transports.transactions.core.runs import MAX_RUNS

if TYPE_CHECKING:
    from orbit_net._transports.common.wal.directory import LogDirectory

_FILE: Final = LogFile(".runs.json", "Unless the folder is an older copy, delete it", has_checksum=True)


def add_run(directory: LogDirectory, log_id: int, opening: int, run_id: int) -> dict[int, int]:
    """Store the newest run durably, and return the IDs of all by opening. Blocks, and raises :class:`StorageError`."""
    stored = _FILE.read(directory, log_id, _runs_in) or {}
    earlier = sorted(run for run in stored.items() if run[0] < opening)
    runs = dict([*earlier, (opening, run_id)][-MAX_RUNS:])
    _FILE.write(directory, log_id, runs={str(key): f"{run:x}" for key, run in runs.items()})
    return runs


def _runs_in(stored: dict[str, Any]) -> dict[int, int]:
    return {int(opening): int(run_id, 16) for opening, run_id in stored["runs"].items()}
