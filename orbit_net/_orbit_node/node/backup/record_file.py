"""Holds the records of a backup in a temporary file, so that the memory of a restore does not grow with them."""

from __future__ import annotations

from contextlib import closing, contextmanager
from importlib.util import find_spec
from typing import TYPE_CHECKING, Final

from orbit_net._actors.state.listing import LAST
from orbit_net._actors.state.store import Record
from orbit_net.errors import ConfigurationError, StorageError

if TYPE_CHECKING:
    import sqlite3
    from collections.abc import Iterable, Iterator

_SELECT: Final = "SELECT id, 0, 0, data, due FROM records"


class RecordFile:
    """Records by their IDs, without versions and fencing tokens. Iterates in the order of the IDs. Blocks."""

    def __init__(self, database: sqlite3.Connection) -> None:
        self._database = database
        database.execute("PRAGMA journal_mode = OFF")
        database.execute("CREATE TABLE records (id TEXT PRIMARY KEY, data BLOB, due INTEGER)")

    def extend(self, records: Iterable[Record]) -> None:
        """Add records. Each replaces an earlier one with its ID."""
        rows = ((record.actor, record.data, record.due) for record in records)
        self._database.executemany("INSERT OR REPLACE INTO records VALUES (?, ?, ?)", rows)

    def get(self, actor: str) -> Record | None:
        """Return the record with an ID, or None."""
        return next(self._select("WHERE id = ?", actor), None)

    def starting_with(self, prefix: str) -> Iterator[Record]:
        """Return the records whose IDs have a prefix, in order."""
        return self._select("WHERE id >= ? AND id < ? ORDER BY id", prefix, prefix + LAST)

    def __iter__(self) -> Iterator[Record]:
        return self._select("ORDER BY id")

    def _select(self, clauses: str, *values: str) -> Iterator[Record]:
        return map(Record._make, self._database.execute(f"{_SELECT} {clauses}", values))


def has_sqlite() -> bool:
    """Return whether this Python was built with SQLite, which a :class:`RecordFile` needs."""
    return find_spec("_sqlite3") is not None


@contextmanager
def record_file() -> Iterator[RecordFile]:
    """Give an empty file. Raises :class:`ConfigurationError`, and :class:`StorageError` if it fails in the block."""
    if not has_sqlite():
        raise ConfigurationError("a restore into the other kind of node needs a Python with the module sqlite3")
    import sqlite3  # noqa: PLC0415 - Python may be built without it

    try:
        # Without a name, the file is private to the process, and goes with it even after a kill.
        with closing(sqlite3.connect("")) as database:
            yield RecordFile(database)
    except sqlite3.OperationalError as error:
        raise temporary_file_failed(error) from error


def temporary_file_failed(error: Exception) -> StorageError:
    """Return the error for a temporary file that cannot be used."""
    return StorageError(f"a temporary file of the restore failed: {error}. Set TMPDIR to a folder with more space")
