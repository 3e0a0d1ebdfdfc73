"""The file ``.outcomes.json``: how far a node has applied its log, and which entries have raised an exception."""

from __future__ import annotations

from dataclasses import fields
from typing import TYPE_CHECKING, Any, Final

from orbit_net._transports.common.wal.log_file import LogFile
from orbit_net._transports.raft.core.outcome_history import OutcomeRecord

if TYPE_CHECKING:
    from orbit_net._transports.common.wal.directory import LogDirectory

_FILE: Final = LogFile(
    ".outcomes.json", "Delete the file, and start this node with the code that it ran last", has_checksum=True
)


def read_outcomes(directory: LogDirectory, log_id: int) -> OutcomeRecord | None:
    """Return the record of the log ``log_id``, if it has one. Blocks, and raises :class:`StorageError`."""
    return _FILE.read(directory, log_id, _record_in)


def write_outcomes(directory: LogDirectory, log_id: int, record: OutcomeRecord) -> None:
    """Store a record atomically and durably. Blocks, and raises :class:`StorageError`."""
    _FILE.write(directory, log_id, **{field.name: getattr(record, field.name) for field in fields(record)})


def discard_outcomes(directory: LogDirectory) -> None:
    """Remove any record. Blocks, and raises :class:`StorageError`."""
    _FILE.remove(directory)


def _record_in(stored: dict[str, Any]) -> OutcomeRecord:
    return OutcomeRecord(
        stored["after"],
        stored["applied"],
        stored["binding"],
        stored["replayed"],
        [(first, last) for first, last in stored["first_hand"]],
        [(index, text) for index, text in stored["results"]],
    )
