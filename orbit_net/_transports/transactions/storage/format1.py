"""Reads transaction logs in the first on-disk format (format 1, SQLite databases), to migrate them.

In the current format, a transaction ID contains the ID of the coordinator's log and a sequence number. IDs of format 1
have neither, so the migration sets both to 0. IDs whose log ID is 0 are ordered by their creation time, so migrated IDs
keep the order that they had in format 1.

Presumed abort applies to these IDs while the coordinator that has migrated the log runs. After a further restart it
cannot distinguish them from those of manual transactions, and reports an undecided one as UNKNOWN.
"""

from __future__ import annotations

from contextlib import closing
from typing import TYPE_CHECKING, Any, Final, TypeAlias

from orbit_net._base.strict_json import read_json
from orbit_net._transports.common.model.key import key_from_text
from orbit_net._transports.common.wal.folders import TRANSACTION_LOG, decoding
from orbit_net._transports.transactions.core.records import Decided, Failed, Kept, Known, Pruned, Voted
from orbit_net._transports.transactions.storage.encoding import actor_from_json
from orbit_net._transports.transactions.transaction_id import TransactionId
from orbit_net.errors import StorageCorrupted, StorageError
from orbit_net.model import AddressableReference, NodeId

if TYPE_CHECKING:
    from collections.abc import Callable, Mapping
    from pathlib import Path

    from orbit_net._transports.transactions.storage.encoding import AnyRecord


Tables: TypeAlias = "Mapping[str, Callable[..., AnyRecord]]"
"""The tables of a database, each with the function that turns a row into a record."""

_VERSION: Final = 1


def _identity(id_: str, coordinator: str, created_at: int) -> TransactionId:
    return TransactionId(id_, NodeId.parse(coordinator), created_at)


def _actor(addressable_type: str, key: str) -> AddressableReference:
    return AddressableReference(addressable_type, key_from_text(key))


def _decision(id_: str, coordinator: str, created_at: int, participants: str, failure: str | None) -> Decided | Failed:
    identity = _identity(id_, coordinator, created_at)
    if failure is not None:
        return Failed(identity, failure)
    return Decided(identity, tuple(actor_from_json(*fields) for fields in read_json(participants)))


DECISION_TABLES: Final[Tables] = {"decisions": _decision}
VOTE_TABLES: Final[Tables] = {
    "horizons": lambda node, created_at: Pruned(NodeId.parse(node), 0, created_at),
    "states": lambda actor, key, state: Kept(_actor(actor, key), state),
    "applied": lambda node, at, id_, actor, key: Known(_actor(actor, key), _identity(id_, node, at)),
    "votes": lambda actor, key, id_, node, at, state: Voted(_actor(actor, key), _identity(id_, node, at), state),
}


def database_files(path: Path) -> list[str]:
    """Return the names that the database ``path`` and SQLite's files beside it can have."""
    return [path.name + suffix for suffix in ("", "-wal", "-shm", "-journal")]


def read_format1(path: Path, tables: Tables) -> list[AnyRecord]:
    """Return the content of a database as records. Raises :class:`StorageError`.

    SQLite moves what a crash has left in the write-ahead log into the database file. Nothing else is changed.
    """
    wal = path.with_name(f"{path.name}-wal")
    # SQLite would delete such a write-ahead log, and report an empty database.
    if wal.exists() and wal.stat().st_size and not (path.exists() and path.stat().st_size):
        raise StorageCorrupted(f"cannot migrate {path} from format 1: it is missing or empty, but {wal.name} has data")
    rows = _read_rows(path, tables)
    with decoding(path, TRANSACTION_LOG):
        return [tables[table](*row) for table, row in rows]


def _read_rows(path: Path, tables: Tables) -> list[tuple[str, tuple[Any, ...]]]:
    import sqlite3  # noqa: PLC0415 - some builds of Python lack it, and only a migration needs it

    try:
        with closing(sqlite3.connect(f"{path.absolute().as_uri()}?mode=rw", timeout=0, uri=True)) as database:
            database.execute("PRAGMA locking_mode = EXCLUSIVE")  # as its writer did: there is no shared-memory file
            [(version,)] = database.execute("PRAGMA user_version")
            found = {name for (name,) in database.execute("SELECT name FROM sqlite_master WHERE type = 'table'")}
            if version > _VERSION:
                raise StorageError(f"{path} has a newer format: schema version {version}, and {_VERSION} is supported")
            if not version and not found:
                return []  # its writer stopped before it had created the tables
            if version != _VERSION or not found.issuperset(tables):
                raise StorageError(
                    f"{path} is not recognised as a log of transactions: expected an SQLite database with the tables "
                    f"{', '.join(tables)}"
                )
            return [(table, row) for table in tables for row in database.execute(f"SELECT * FROM {table}")]
    except sqlite3.Error as error:
        code = getattr(error, "sqlite_errorname", "")
        if code == "SQLITE_NOTADB":
            raise StorageError(f"{path} is not recognised as a transaction log: {error}") from error
        reason = "it is in use by another process" if code.startswith("SQLITE_BUSY") else error
        kind = StorageCorrupted if code.startswith("SQLITE_CORRUPT") else StorageError
        raise kind(f"cannot migrate {path} from format 1: {reason}") from error
