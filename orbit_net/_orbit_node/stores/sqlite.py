"""The state store of a single node: the SQLite database ``state.db`` in its data folder.

The header's ``application_id`` identifies the file, and its ``user_version`` is the format.

SQLite's recovery accepts each commit that it can read from the write-ahead log, also one that is only in the page
cache: its process was killed before the sync, or the sync failed. After a failed sync Linux marks the pages clean, so
no later sync writes them, and a power cut would lose every commit that follows. The log is therefore written again
when the store opens, and after an I/O error. A checkpoint would serve too, but needs free space and waits for readers.

When the first durable actor class is registered, the node creates ``state.db`` in its data folder. The database uses
WAL mode with full synchronization. From then on, the node does not start if that file is empty, damaged or missing.

Closing a node waits for the requests that are using the file, so the folder can be removed afterwards. If the disk
hangs, the wait ends after ``state.timeout``, with a warning.
"""

from __future__ import annotations

import os
import sqlite3
from contextlib import closing, contextmanager, suppress
from functools import partial
from pathlib import Path
from threading import Lock
from typing import TYPE_CHECKING, Any, Final

from orbit_net._actors.state.store import CommitFailed, Due, Record
from orbit_net._orbit_node.stores.backend import FORMAT, Rejected, Unusable, check_format
from orbit_net._orbit_node.stores.sql import SqlBackend
from orbit_net._transports.common.wal import LocalFiles
from orbit_net._transports.common.wal.files import with_remedy
from orbit_net.errors import StorageError

if TYPE_CHECKING:
    from collections.abc import Iterator, Mapping, Sequence

    from orbit_net._actors.state.store import Write

_APPLICATION: Final = int.from_bytes(b"Orbs")
_SCHEMA: Final = f"""
    BEGIN;
    PRAGMA application_id = {_APPLICATION};
    PRAGMA user_version = {FORMAT};
    CREATE TABLE actors (
        actor TEXT NOT NULL PRIMARY KEY,
        version INTEGER NOT NULL,
        fence INTEGER NOT NULL,
        data TEXT NOT NULL,
        due INTEGER
    );
    CREATE INDEX actors_due ON actors (due, actor) WHERE due IS NOT NULL;
    COMMIT;
    PRAGMA journal_mode = WAL;
"""
_SELECT: Final = "SELECT actor, version, fence, CAST(data AS BLOB), due FROM actors"
_PERMANENT: Final = ("SQLITE_NOTADB", "SQLITE_CORRUPT", "SQLITE_CANTOPEN", "SQLITE_READONLY")
_OF_ROWS: Final = ("SQLITE_CONSTRAINT", "SQLITE_TOOBIG", "SQLITE_MISMATCH", "SQLITE_ERROR")
"""Errors that one row can cause. The last is that of a function in a trigger or an index."""
_REMEDIES: Final = {
    "SQLITE_FULL": "Free space on the disk",
    "SQLITE_IOERR": "Free space on the disk, or repair it",
    "SQLITE_CORRUPT": "Restore a backup",
    "SQLITE_NOTADB": "Put the file back, or restore a backup",
    "SQLITE_CANTOPEN": "Check that the file exists, and that this user can write to it and its folder",
    "SQLITE_READONLY": "Check that this user can write to the file and its folder",
}
_CHUNK: Final = 1_048_576
"""Bytes of the write-ahead log in memory while it is rewritten. A long read lets the log grow without limit."""
_creating: Final = Lock()


def sqlite_backend(path: Path, timeout: float) -> SqlBackend:
    """Return the backend for a database file, which is created on first use."""
    connect = partial(_Session, path, timeout, _WriteAheadLog(path))
    return SqlBackend(str(path), connect, connections=3, writers=1, timeout=timeout, is_local=True)


def _create(path: Path) -> None:
    """Create the database under another name first, so that an empty or partial file is always damage."""
    if os.path.lexists(path):
        return
    if path.with_name(f"{path.name}-wal").exists():
        raise Unusable(f"{path} is missing, but its write-ahead log exists: put the file back, or restore a backup")
    new = path.with_name(f"{path.name}.new")
    path.parent.mkdir(0o700, parents=True, exist_ok=True)
    new.unlink(missing_ok=True)
    new.touch(0o600)
    with closing(sqlite3.connect(new, isolation_level=None)) as connection:
        connection.executescript(_SCHEMA)
    LocalFiles().rename(new, path)
    LocalFiles().sync_directory(path.parent)


class _WriteAheadLog:
    """The write-ahead log of a database, shared by the connections of a backend. SQLite holds no lock on this file."""

    def __init__(self, database: Path) -> None:
        self._path = Path(f"{database}-wal")
        self.is_suspect = True
        """Whether the file may have pages that no sync would write."""
        self.connecting = Lock()
        """Keeps a new connection from reading while another one rewrites the file."""

    def sync(self) -> None:
        """Make the writes of a killed process durable."""
        with suppress(FileNotFoundError, PermissionError), closing(LocalFiles().open(self._path)) as log:
            log.sync()

    def rewrite(self) -> None:
        """Write the file onto itself, durably. The caller holds the database's write lock."""
        with suppress(FileNotFoundError, PermissionError), closing(LocalFiles().open(self._path)) as log:
            for offset in range(0, log.size(), _CHUNK):
                log.write(offset, log.read(offset, _CHUNK))
            log.sync()
        self.is_suspect = False


class _Session:
    """A :class:`~orbit_net._orbit_node.stores.sql.Session`.

    A write takes the same few steps for any number of records: the thread has to regain the GIL after each step.
    """

    def __init__(self, path: Path, timeout: float, log: _WriteAheadLog) -> None:
        self._path = path
        self._log = log
        with self._translated():
            with _creating:
                _create(path)
            uri = f"{path.absolute().as_uri()}?mode=rw"
            self._connection = sqlite3.connect(
                uri, uri=True, timeout=timeout, isolation_level=None, check_same_thread=False, cached_statements=512
            )
            self._cursor = self._connection.cursor()
            try:
                self._connection.executescript("PRAGMA synchronous = FULL; PRAGMA fullfsync = ON")
                with log.connecting:  # after the first statement, which runs SQLite's recovery
                    if log.is_suspect:
                        self._secure_log()
            except (sqlite3.Error, OSError):
                self.close()
                raise

    def _secure_log(self) -> None:
        """Rewrite the log. If the write lock is not available, leave that to :meth:`lock`: a read must not wait."""
        [(milliseconds,)] = self._cursor.execute("PRAGMA busy_timeout").fetchall()
        self._cursor.execute("PRAGMA busy_timeout = 0").fetchall()
        try:
            self._cursor.execute("BEGIN IMMEDIATE")
        except sqlite3.Error as error:
            if not error.sqlite_errorname.startswith(("SQLITE_BUSY", "SQLITE_READONLY")):
                raise
            self._log.sync()
        else:
            self._log.rewrite()
            self._connection.rollback()
        self._cursor.execute(f"PRAGMA busy_timeout = {milliseconds}").fetchall()

    @contextmanager
    def _translated(self) -> Iterator[None]:
        try:
            yield
        except (sqlite3.Error, OSError) as error:
            raise self._failure(error) from None

    def _failure(self, error: Exception) -> StorageError:
        code = getattr(error, "sqlite_errorname", "")
        kind = CommitFailed if code == "SQLITE_FULL" else Unusable if code.startswith(_PERMANENT) else StorageError
        if code.startswith("SQLITE_IOERR"):
            self._log.is_suspect = True
        for prefix, remedy in _REMEDIES.items():
            if code.startswith(prefix):
                return kind(f"{self._path}: {error}. {remedy}")
        return kind(f"{self._path}: {with_remedy(error, 'try again')}")

    def _run(self, statement: str, parameters: Sequence[object] = ()) -> list[Any]:
        try:
            return self._cursor.execute(statement, parameters).fetchall()
        except sqlite3.Error as error:
            if not getattr(error, "sqlite_errorname", "").startswith(_OF_ROWS):
                raise self._failure(error) from None
            self.rollback()
            raise Rejected(f"{self._path}: {error}") from None

    def prepare(self) -> None:
        if self._run("PRAGMA application_id") != [(_APPLICATION,)]:
            raise Unusable(f"{self._path} is empty or is not a state store: put the file back, or restore a backup")
        check_format(str(self._path), self._run("PRAGMA user_version")[0][0])

    def read(self, actors: Sequence[str]) -> Sequence[Record]:
        return [Record(*row) for row in self._run(f"{_SELECT} WHERE actor IN ({_marks('?', actors)})", actors)]

    def read_confirmed(self, actors: Sequence[str], deadline: float) -> Sequence[Record]:
        return self.read(actors)

    def lock(self, writes: Sequence[Write]) -> Mapping[str, tuple[int, int]]:
        self._run("BEGIN IMMEDIATE")
        if self._log.is_suspect:
            with self._translated():
                self._log.rewrite()
        [(text,)] = self._run(
            "SELECT group_concat(actor || ' ' || version || ' ' || fence, char(10)) FROM actors "
            f"WHERE actor IN ({_marks('?', writes)})",
            [write.actor for write in writes],
        )
        rows = map(str.split, (text or "").splitlines())
        return {actor: (int(version), int(fence)) for actor, version, fence in rows}

    def put(self, writes: Sequence[Write]) -> None:
        self._run(
            f"INSERT INTO actors VALUES {_marks('(?, ?, ?, CAST(? AS TEXT), ?)', writes)} ON CONFLICT (actor) "
            "DO UPDATE SET version = excluded.version, fence = excluded.fence, "
            "data = excluded.data, due = excluded.due",
            [value for one in writes for value in (one.actor, one.version + 1, one.fence, one.data, one.due)],
        )
        if self._cursor.rowcount != len(writes):
            self.rollback()
            raise Rejected(f"{self._path}: a trigger has skipped the row")

    def commit(self, deadline: float) -> None:
        self._run("COMMIT")

    def rollback(self) -> None:
        with self._translated():
            self._connection.rollback()

    def due(self, until: int, after: Due, limit: int) -> Sequence[Due]:
        statement = "SELECT due, actor FROM actors WHERE due <= ? AND (due, actor) > (?, ?) ORDER BY due, actor LIMIT ?"
        return [Due(*row) for row in self._run(statement, (until, *after, limit))]

    def scan(self, after: str, limit: int) -> Sequence[Record]:
        return [Record(*row) for row in self._run(f"{_SELECT} WHERE actor > ? ORDER BY actor LIMIT ?", (after, limit))]

    def freeze(self) -> None:
        self._run("BEGIN")

    def close(self) -> None:
        # While a cursor has a statement, closing the connection does not end its transaction.
        with suppress(sqlite3.Error), closing(self._connection):
            self._cursor.close()


def _marks(mark: str, items: Sequence[object]) -> str:
    return ", ".join([mark] * len(items))
