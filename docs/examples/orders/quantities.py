"""A participant that keeps quantities in SQLite.

SQLite has no PREPARE TRANSACTION, so a vote is stored as reservations. Other writers must respect those too.
"""

import sqlite3
from collections.abc import Callable, Sequence
from contextlib import closing
from typing import TypeVar

from anyio.to_thread import run_sync

from orbit_net.errors import TransactionRefused
from orbit_net.model import AddressableReference
from orbit_net.transactions import StateKind, TransactionId, TransactionOperation, TransactionState, TransactionVote

T = TypeVar("T")

# Removing the journal is the commit, and only EXTRA syncs that. macOS also needs fullfsync.
DURABLE = "PRAGMA synchronous = EXTRA; PRAGMA fullfsync = ON;"
SCHEMA = """
CREATE TABLE IF NOT EXISTS quantities (key TEXT PRIMARY KEY, amount INTEGER NOT NULL);
CREATE TABLE IF NOT EXISTS reserved (name TEXT NOT NULL, key TEXT NOT NULL, change INTEGER NOT NULL);
CREATE TABLE IF NOT EXISTS commits (name TEXT PRIMARY KEY, created TEXT DEFAULT CURRENT_TIMESTAMP);
"""
AVAILABLE = """
SELECT amount + (SELECT coalesce(sum(change), 0) FROM reserved WHERE key = :key AND change < 0)
FROM quantities WHERE key = :key
"""


class Quantities:
    """The participant ``actor``, with the database at ``path``."""

    def __init__(self, actor: AddressableReference, path: str) -> None:
        self.actor = actor
        self.path = path

    async def prepare(
        self, transaction_id: TransactionId, operations: Sequence[TransactionOperation], timeout: float
    ) -> TransactionVote:
        """Make the changes durable but not yet visible, and vote."""
        return await self._atomically(reserve, transaction_id.to_name(self.actor), operations)

    async def commit(self, transaction_id: TransactionId) -> None:
        """Commit the transaction, unless that has happened."""
        await self._atomically(apply, transaction_id.to_name(self.actor))

    async def abort(self, transaction_id: TransactionId, reason: str) -> None:
        """Roll the transaction back, if it is prepared."""
        await self._atomically(release, transaction_id.to_name(self.actor))

    async def get_transaction_state(self, transaction_id: TransactionId) -> TransactionState | None:
        """Return the state that the database has."""
        kind = await self._atomically(state_of, transaction_id.to_name(self.actor))
        return None if kind is None else TransactionState(kind)

    async def prepared(self) -> list[str]:
        """Return the names of the prepared transactions."""
        return await self._atomically(reserved_names)

    async def _atomically(self, function: Callable[..., T], *arguments: object) -> T:
        def run() -> T:
            with closing(sqlite3.connect(self.path)) as database, database:
                database.executescript(DURABLE)
                database.execute("BEGIN IMMEDIATE")
                return function(database, *arguments)

        return await run_sync(run)


def reserved_names(database: sqlite3.Connection) -> list[str]:
    """Return the transactions that have reservations."""
    return [name for (name,) in database.execute("SELECT DISTINCT name FROM reserved")]


def state_of(database: sqlite3.Connection, name: str) -> StateKind | None:
    """Return whether a transaction is prepared or committed."""
    if database.execute("SELECT 1 FROM commits WHERE name = ?", (name,)).fetchone():
        return StateKind.COMMITTED
    return StateKind.PREPARED if name in reserved_names(database) else None


def reserve(database: sqlite3.Connection, name: str, operations: Sequence[TransactionOperation]) -> TransactionVote:
    """Reserve all changes or none."""
    if state_of(database, name) is not None:
        return TransactionVote.yes()  # a duplicate
    if unknown := [each.operation_type for each in operations if each.operation_type != "change"]:
        return TransactionVote.no(f"unknown operation {unknown[0]}")
    for operation in operations:
        key, change = operation.operation_data["key"], operation.operation_data["change"]
        available = database.execute(AVAILABLE, {"key": key}).fetchone()
        if available is None or available[0] + change < 0:
            database.rollback()
            return TransactionVote.no(f"not enough in {key}")
        database.execute("INSERT INTO reserved VALUES (?, ?, ?)", (name, key, change))
    return TransactionVote.yes()


def apply(database: sqlite3.Connection, name: str) -> None:
    """Turn the reservations into changes."""
    if state_of(database, name) is None:
        raise TransactionRefused("the transaction was rolled back")
    changes = database.execute("SELECT change, key FROM reserved WHERE name = ?", (name,)).fetchall()
    database.executemany("UPDATE quantities SET amount = amount + ? WHERE key = ?", changes)
    database.execute("DELETE FROM reserved WHERE name = ?", (name,))
    database.execute("INSERT OR IGNORE INTO commits (name) VALUES (?)", (name,))


def release(database: sqlite3.Connection, name: str) -> None:
    """Delete the reservations."""
    if state_of(database, name) is StateKind.COMMITTED:
        raise TransactionRefused("the transaction has committed")
    database.execute("DELETE FROM reserved WHERE name = ?", (name,))
