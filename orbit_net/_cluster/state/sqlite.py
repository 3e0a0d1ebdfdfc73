"""The state store of a single node: the SQLite database ``state.db`` in its data folder.

The header's ``application_id`` identifies the file, and its ``user_version`` is the format.
"""

from __future__ import annotations

import os
import sqlite3
from contextlib import closing, contextmanager, suppress
from functools import partial
from pathlib import Path
from threading import Lock
from typing import TYPE_CHECKING, Any, Final

from orbit_net._cluster.state.backend import FORMAT, Rejected, Unusable, check_format
from orbit_net._cluster.state.sql import SqlBackend
from orbit_net._cluster.state.store import CommitFailed, Due, Record
from orbit_net._cluster.wal import LocalFiles
from orbit_net.errors import StorageError

if TYPE_CHECKING:
    from collections.abc import Iterator, Mapping, Sequence

    from orbit_net._cluster.state.store import Write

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
_creating: Final = Lock()


def sqlite_backend(path: Path, timeout: float) -> SqlBackend:
    """Return the backend for a database file, which is created on first use."""
    connect = partial(_Session, path, timeout)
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


def _sync_log(path: Path) -> None:
    """Make the write-ahead log durable. SQLite shows a commit whose process was killed between its write and sync."""
    with suppress(FileNotFoundError, PermissionError), closing(LocalFiles().open(Path(f"{path}-wal"))) as log:
        log.sync()


class _Session:
    """A :class:`~orbit_net._cluster.state.sql.Session`.

    A write takes the same few steps for any number of records: the thread has to regain the GIL after each step.
    """

    def __init__(self, path: Path, timeout: float) -> None:
        self._path = path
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
            except sqlite3.Error:
                self.close()
                raise

    @contextmanager
    def _translated(self) -> Iterator[None]:
        try:
            yield
        except (sqlite3.Error, OSError) as error:
            raise self._failure(error) from None

    def _failure(self, error: Exception) -> StorageError:
        code = getattr(error, "sqlite_errorname", "")
        kind = CommitFailed if code == "SQLITE_FULL" else Unusable if code.startswith(_PERMANENT) else StorageError
        return kind(f"{self._path}: {error}")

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
        with self._translated():
            _sync_log(self._path)

    def read(self, actors: Sequence[str]) -> Sequence[Record]:
        return [Record(*row) for row in self._run(f"{_SELECT} WHERE actor IN ({_marks('?', actors)})", actors)]

    def read_confirmed(self, actors: Sequence[str], deadline: float) -> Sequence[Record]:
        return self.read(actors)

    def lock(self, writes: Sequence[Write]) -> Mapping[str, tuple[int, int]]:
        self._run("BEGIN IMMEDIATE")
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
