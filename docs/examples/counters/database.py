"""A Raft state machine that keeps counters in SQLite."""

import json
import sqlite3
from collections.abc import Callable, Iterator
from contextlib import closing
from pathlib import Path
from typing import Any

from orbit_net.errors import StateMachineFailed, StorageError
from orbit_net.raft import RaftCommand, Recovered, UserCommand

SCHEMA = """
PRAGMA journal_mode = WAL;    -- a snapshot reads while commands write
PRAGMA synchronous = NORMAL;  -- Raft's log restores what a power failure loses
CREATE TABLE IF NOT EXISTS counters (key TEXT PRIMARY KEY, value INTEGER NOT NULL);
CREATE TABLE IF NOT EXISTS results (number INTEGER PRIMARY KEY, id TEXT UNIQUE NOT NULL, value INTEGER);
CREATE TABLE IF NOT EXISTS applied (only INTEGER PRIMARY KEY, log_index INTEGER NOT NULL);
CREATE TABLE IF NOT EXISTS origin (only INTEGER PRIMARY KEY, log_id TEXT NOT NULL);  -- local, so in no snapshot
"""
INSERT = {
    "counters": "REPLACE INTO counters VALUES (?, ?)",
    "results": "REPLACE INTO results VALUES (?, ?, ?)",
    "applied": "REPLACE INTO applied VALUES (?, ?)",
}
CHANGES: dict[str, Callable[[int, int], int]] = {
    "add": lambda value, amount: value + amount,
    "assign": lambda value, amount: amount,
}
KEPT_RESULTS = 1_000_000  # a retry takes effect once if it comes within so many changes
BATCH = 200  # rows in one step: few enough for one command, and to keep the event loop responsive
LOCK_TIMEOUT = 0.1  # seconds; waiting for a lock blocks the event loop


def batches(connection: sqlite3.Connection, table: str) -> Iterator[list[Any]]:
    """Yield the rows of one of the tables above."""
    cursor = connection.execute(f"SELECT * FROM {table}")
    while rows := cursor.fetchmany(BATCH):
        yield rows


class Database:
    """Create it on the event loop's thread, where Raft calls it."""

    def __init__(self, path: Path) -> None:
        self.path = path
        self.connection = self.connect()
        self.connection.executescript(SCHEMA)

    def connect(self) -> sqlite3.Connection:
        """Open another connection."""
        return sqlite3.connect(self.path, timeout=LOCK_TIMEOUT)

    def close(self) -> None:
        """Close the database, after Raft has stopped."""
        self.connection.close()

    def bind(self, log: Recovered) -> None:
        """Record which Raft log fills this database, and refuse another: the applied index means nothing there."""
        with closing(self.connect()) as connection, connection:  # Raft loads its log on a worker thread
            origin = connection.execute("SELECT log_id FROM origin").fetchone()
            if origin == (str(log.log_id),):
                return
            has_data = connection.execute("SELECT * FROM applied").fetchone() is not None
            is_log_empty = not (log.entries or log.snapshot.index)
            if has_data and (origin is not None or is_log_empty):  # an earlier version recorded no origin
                raise StorageError(
                    f"the database {self.path} was written from another Raft log. Move it away, and Raft rebuilds it. "
                    "To keep its data instead, use the commands backup and restore"
                )
            connection.execute("REPLACE INTO origin VALUES (1, ?)", [str(log.log_id)])

    def get(self, key: str) -> int:
        """Return this node's value of a counter, which starts at 0."""
        row = self.connection.execute("SELECT value FROM counters WHERE key = ?", [key]).fetchone()
        return int(row[0]) if row else 0

    def result(self, change_id: str | None) -> Any:
        """Return the row with the result of a change, or None. Its value is None if the change was refused."""
        return self.connection.execute("SELECT value FROM results WHERE id = ?", [change_id]).fetchone()

    def apply(self, index: int, command: RaftCommand) -> Any:
        """Apply a command once, and return its row of results."""
        if not isinstance(command, UserCommand):
            return None
        try:
            with self.connection:  # the data, the result and the index change in one transaction
                applied = self.connection.execute("SELECT log_index FROM applied").fetchone()
                if applied is None or index > applied[0]:  # a restart replays the log
                    self.execute(command.value)
                    self.connection.execute(INSERT["applied"], [1, index])
            return self.result(command.value.get("id"))
        except sqlite3.Error as error:
            # Any other exception would count as the command's result, and this node alone would lack the write.
            raise StateMachineFailed(f"cannot store command {index}: {error}") from error

    def execute(self, command: dict[str, Any]) -> None:
        """Make the changes of a command, unless it is a retry."""
        kind = command["kind"]
        if kind == "load":
            self.connection.executemany(INSERT[command["table"]], command["rows"])
        elif kind not in CHANGES:
            raise StateMachineFailed(f"unknown command {kind!r}: upgrade this node")
        elif self.result(command["id"]) is None:
            value = CHANGES[kind](self.get(command["key"]), command["amount"])
            fits = -(2**63) <= value < 2**63
            if fits:
                self.connection.execute(INSERT["counters"], [command["key"], value])
            added = self.connection.execute(INSERT["results"], [None, command["id"], value if fits else None])
            self.connection.execute("DELETE FROM results WHERE number <= ? - ?", [added.lastrowid, KEPT_RESULTS])

    def snapshot_pieces(self) -> Iterator[bytes]:
        """Freeze the state, and return it as lines of JSON. Commands continue meanwhile."""
        view = self.connect()
        view.execute("BEGIN")
        view.execute("SELECT * FROM applied").fetchall()  # the first read freezes the view; BEGIN does not

        def lines() -> Iterator[bytes]:
            with closing(view):
                for table in INSERT:
                    for rows in batches(view, table):
                        yield json.dumps([table, rows]).encode() + b"\n"

        return lines()

    def restore_pieces(self, pieces: Iterator[bytes]) -> Iterator[None]:
        """Replace the state in one transaction."""
        # On a connection of its own, so that a read between two steps never sees half of the state.
        with closing(self.connect()) as writer, writer:
            for table in INSERT:
                writer.execute(f"DELETE FROM {table}")
            rest = b""
            for piece in pieces:  # a piece may end in the middle of a line
                *lines, rest = (rest + piece).split(b"\n")
                for line in lines:
                    table, rows = json.loads(line)
                    writer.executemany(INSERT[table], rows)
                    yield
