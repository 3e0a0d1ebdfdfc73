"""Holds the records or keys of a backup in a temporary file, so that a command's memory does not grow with them."""

from __future__ import annotations

from contextlib import closing, contextmanager
from importlib.util import find_spec
from itertools import groupby
from typing import TYPE_CHECKING, Final

from orbit_net._actors.state.store import Record
from orbit_net.errors import ConfigurationError, StorageError
from orbit_net.proto.mvccpb import KeyValue

if TYPE_CHECKING:
    import sqlite3
    from collections.abc import Iterable, Iterator

_SELECT: Final = "SELECT id, 0, 0, data, due FROM records"
_LAST: Final = "\U0010ffff"
_ANY_BYTES: Final = "latin-1"
"""Turns each key into an ID that sorts like it."""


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

    def remove(self, actors: Iterable[str]) -> None:
        """Remove the records with these IDs, if there are any."""
        self._database.executemany("DELETE FROM records WHERE id = ?", zip(actors))

    def get(self, actor: str) -> Record | None:
        """Return the record with an ID, or None."""
        return next(self._select("WHERE id = ?", actor), None)

    def starting_with(self, prefix: str) -> Iterator[Record]:
        """Return the records whose IDs have a prefix, in order."""
        return self._select("WHERE id >= ? AND id < ? ORDER BY id", prefix, prefix + _LAST)

    def __iter__(self) -> Iterator[Record]:
        return self._select("ORDER BY id")

    def _select(self, clauses: str, *values: str) -> Iterator[Record]:
        return map(Record._make, self._database.execute(f"{_SELECT} {clauses}", values))


class PairFile:
    """The latest versions of the keys of a key space, which are kept in ``file``. Blocks."""

    def __init__(self, file: RecordFile) -> None:
        self._file = file

    def add(self, *versions: KeyValue) -> None:
        """Add versions, the oldest first. A tombstone removes its key."""
        for exist, pairs in groupby(versions, key=lambda pair: pair.version > 0):
            if exist:
                self._file.extend(Record(pair.key.decode(_ANY_BYTES), 0, 0, bytes(pair)) for pair in pairs)
            else:
                self._file.remove(pair.key.decode(_ANY_BYTES) for pair in pairs)

    def get(self, key: bytes) -> KeyValue | None:
        """Return the pair with a key, or None."""
        record = self._file.get(key.decode(_ANY_BYTES))
        return None if record is None else KeyValue.parse(record.data)

    def starting_with(self, prefix: bytes = b"") -> Iterator[KeyValue]:
        """Return the pairs whose keys have a prefix, in order."""
        return (KeyValue.parse(record.data) for record in self._file.starting_with(prefix.decode(_ANY_BYTES)))


def has_sqlite() -> bool:
    """Return whether this Python was built with SQLite, which a :class:`RecordFile` needs."""
    return find_spec("_sqlite3") is not None


@contextmanager
def record_file() -> Iterator[RecordFile]:
    """Give an empty file. Raises :class:`ConfigurationError`, and :class:`StorageError` if it fails in the block."""
    if not has_sqlite():
        raise ConfigurationError("converting this backup needs a Python with the module sqlite3")
    import sqlite3  # noqa: PLC0415 - Python may be built without it

    try:
        # Without a name, the file is private to the process, and goes with it even after a kill.
        with closing(sqlite3.connect("")) as database:
            yield RecordFile(database)
    except sqlite3.OperationalError as error:
        raise temporary_file_failed(error) from error


def temporary_file_failed(error: Exception) -> StorageError:
    """Return the error for a temporary file that cannot be used."""
    return StorageError(f"a temporary file failed: {error}. Set TMPDIR to a folder with more space")
