"""The state store in PostgreSQL. Needs the extra ``postgres``.

The table ``orbit_actors`` has the records of all namespaces, and ``orbit_format`` has one row with the format.

No setting, prepared statement or lock outlasts its transaction, so a pooler may run each on another connection.
"""

from __future__ import annotations

import json
import logging
from hashlib import blake2b
from typing import TYPE_CHECKING, Any, Final

from orbit_net._cluster.state.backend import FORMAT, Locked, Unusable, check_format
from orbit_net._cluster.state.postgres_connection import STANDBY, Connector, describe, sqlstate
from orbit_net._cluster.state.sql import SqlBackend
from orbit_net._cluster.state.store import Due, Record
from orbit_net.errors import StorageError

if TYPE_CHECKING:
    from collections.abc import Mapping, Sequence

    from orbit_net._cluster.state.postgres_connection import PostgresConnection, Statement
    from orbit_net._cluster.state.postgres_settings import PostgresSettings
    from orbit_net._cluster.state.store import Write

_log: Final = logging.getLogger("orbit_net.node")

_SCHEMA: Final = f"""
    CREATE TABLE orbit_actors (
        namespace text COLLATE "C" NOT NULL,
        actor text COLLATE "C" NOT NULL,
        version bigint NOT NULL,
        fence bigint NOT NULL,
        data text NOT NULL,
        due bigint,
        PRIMARY KEY (namespace, actor)
    ) WITH (fillfactor = 70);
    CREATE INDEX orbit_actors_due ON orbit_actors (namespace, due, actor) WHERE due IS NOT NULL;
    CREATE TABLE orbit_format AS SELECT {FORMAT} AS version;
"""
_SETTINGS: Final = """
    SELECT pg_is_in_recovery(), concat(
        set_config('statement_timeout', $1, true),
        set_config('idle_in_transaction_session_timeout', $2, true),
        set_config('lock_timeout', $3, true),
        set_config('synchronous_commit',
            CASE current_setting('synchronous_commit') WHEN 'remote_apply' THEN 'remote_apply' ELSE 'on' END, true),
        set_config('enable_seqscan', 'off', true),
        set_config('enable_bitmapscan', 'off', true),
        set_config('jit', 'off', true))
"""
"""Of each transaction. The timeouts release the locks of a paused node. Outdated statistics must not cause a scan."""
_FROM: Final = "FROM orbit_actors WHERE namespace = $1"
_SELECT: Final = f"SELECT actor, version, fence, data, due {_FROM}"
_EACH: Final = "FROM unnest(string_to_array($2, ' ')) AS one"
"""With LATERAL, one index lookup per actor. For ``actor = ANY(...)`` the planner may read the whole namespace."""
_READ: Final = f"SELECT found.* {_EACH}, LATERAL ({_SELECT} AND actor = one LIMIT 1) AS found"
_LOCK: Final = f"""
    SELECT one, version, fence {_EACH}
    LEFT JOIN LATERAL (SELECT version, fence {_FROM} AND actor = one FOR UPDATE SKIP LOCKED) AS locked ON true
    WHERE version IS NOT NULL OR (SELECT true {_FROM} AND actor = one)
"""
"""Returns no row for a missing record, and a null version for one that another transaction has locked."""
_LOCK_MISSING: Final = """
    SELECT actor, NULL, NULL
    FROM unnest(string_to_array($1, ' '), string_to_array($2, ' ')::bigint[]) AS one (actor, id)
    WHERE NOT pg_try_advisory_xact_lock(id)
"""
"""A missing row cannot be locked, so an advisory lock stands in for it. Returns the actors whose lock is taken."""
_PUT: Final = """
    INSERT INTO orbit_actors
    SELECT $1::text, one->>0, (one->>1)::bigint, (one->>2)::bigint, one->>3, (one->>4)::bigint
    FROM jsonb_array_elements($2) AS one
    ON CONFLICT (namespace, actor) DO UPDATE
    SET version = excluded.version, fence = excluded.fence, data = excluded.data, due = excluded.due
"""
_BRIEF_WAIT: Final = "SELECT set_config('lock_timeout', '50', true)"
"""An uncommitted INSERT of the same key cannot be detected or skipped. It may hold up a batch for this many ms."""
_LOCK_NOT_AVAILABLE: Final = "55P03"
_SNAPSHOT_PAUSE: Final = 60_000
"""Milliseconds that the reader of a snapshot may pause."""
_DURABILITY: Final = {
    "fsync": "a crash of its machine can lose acknowledged saves and corrupt the database",
    "synchronous_commit": "saves turn it on for themselves, but a crash can lose changes that others make with SQL",
}
"""Settings that should not be off, and why."""


def postgres_backend(settings: PostgresSettings, namespace: str, *, connections: int, timeout: float) -> SqlBackend:
    """Return the backend for one namespace of a database."""
    name, connector = str(settings), Connector(settings, timeout)
    warned: set[tuple[object, str]] = set()

    def connect() -> _Session:
        connection = connector.connect()
        session = _Session(name, connection, namespace, timeout)
        try:
            for setting in session.turned_off():
                if (connection.host, setting) not in warned:
                    warned.add((connection.host, setting))
                    _log.warning("PostgreSQL at %s has %s = off: %s", connection.host, setting, _DURABILITY[setting])
        except BaseException:
            session.close()
            raise
        return session

    return SqlBackend(name, connect, connections=connections, writers=max(1, connections // 2), timeout=timeout)


class _Session:
    """A :class:`~orbit_net._cluster.state.sql.Session`."""

    def __init__(self, name: str, connection: PostgresConnection, namespace: str, timeout: float) -> None:
        self._name = name
        self._connection = connection
        self._namespace = namespace
        self._milliseconds = min(int(timeout * 1_000) + 1, 2**31 - 1)
        self._is_frozen = False

    def _run(self, *statements: Statement) -> list[Any]:
        try:
            return self._connection.run(*statements)
        except Exception as error:  # noqa: BLE001 - the driver raises anything for a peer that breaks the protocol
            kind, cause = describe(error)
            if not sqlstate(error):
                raise kind(f"the connection to {self._name} failed: {cause}") from None
            if sqlstate(error) == _LOCK_NOT_AVAILABLE:
                kind, cause = Locked, f"another transaction holds a lock: {cause}"
            raise kind(f"{self._name}: {cause}") from None

    def _begin(self, *statements: Statement, mode: str = "read committed", pause: int = 0) -> list[Any]:
        """Start a transaction with these statements."""
        # A wait for a table lock ends before the request does, so that the error has the cause.
        limits = self._milliseconds, pause or self._milliseconds, self._milliseconds * 4 // 5 + 1
        (is_standby, _), *rows = self._run((f"BEGIN ISOLATION LEVEL {mode}",), (_SETTINGS, *limits), *statements)
        if is_standby:  # a pooler can switch servers under an open connection
            raise StorageError(f"{self._name}: {STANDBY}")
        return rows

    def _query(self, sql: str, *values: object) -> list[Any]:
        statement = (sql, self._namespace, *values)
        return self._run(statement) if self._is_frozen else self._begin(statement, ("COMMIT",))

    def turned_off(self) -> list[str]:
        """Return the names of the durability settings that are off."""
        statement = "SELECT name FROM unnest(string_to_array($1, ' ')) AS name WHERE current_setting(name) = 'off'"
        return [name for (name,) in self._run((statement, " ".join(_DURABILITY)))]

    def prepare(self) -> None:
        [(encoding, _)] = self._begin(
            ("SELECT current_setting('server_encoding'), pg_advisory_xact_lock($1)", _lock_id("", ""))
        )
        if encoding not in ("UTF8", "SQL_ASCII"):
            raise Unusable(f"{self._name} has the encoding {encoding}; it must be UTF8")
        # Not to_regclass, whose cache misses a table that another node created during the wait for the lock.
        if not self._run(("SELECT 1 FROM pg_class WHERE relname = 'orbit_format' AND pg_table_is_visible(oid)",)):
            self._run(*((sql,) for sql in _SCHEMA.split(";") if sql.strip()))
        check_format(self._name, self._run(("SELECT max(version) FROM orbit_format",))[0][0])
        self.commit()

    def read(self, actors: Sequence[str]) -> Sequence[Record]:
        return _records(self._query(_READ, " ".join(actors)))

    def lock(self, writes: Sequence[Write]) -> Mapping[str, tuple[int, int] | None]:
        statements: list[Statement] = [(_LOCK, self._namespace, " ".join(write.actor for write in writes))]
        if missing := [write.actor for write in writes if not write.version]:
            # First, and in a statement of its own: the next one then sees what the lock's last holder has committed.
            ids = " ".join(str(_lock_id(self._namespace, actor)) for actor in missing)
            statements.insert(0, (_LOCK_MISSING, " ".join(missing), ids))
        rows = reversed(self._begin(*statements))  # the first row of an actor counts
        return {actor: None if version is None else (version, fence) for actor, version, fence in rows}

    def put(self, writes: Sequence[Write]) -> None:
        rows = [(one.actor, one.version + 1, one.fence, (one.data or b"").decode(), one.due) for one in writes]
        try:
            self._run((_BRIEF_WAIT,), (_PUT, self._namespace, json.dumps(rows, ensure_ascii=False)))
        except Locked:
            self._run(("ROLLBACK",))
            raise

    def commit(self) -> None:
        self._connection.notices.clear()
        self._run(("COMMIT",))
        # If the wait for a synchronous standby is cancelled, the server reports success, with a warning.
        if any(notice.get(b"R") == b"SyncRepWaitForLSN" for notice in self._connection.notices):
            raise StorageError(f"{self._name}: the wait for the synchronous standby was cancelled")

    def due(self, until: int, after: Due, limit: int) -> Sequence[Due]:
        statement = f"SELECT due, actor {_FROM} AND due <= $2 AND (due, actor) > ($3, $4) ORDER BY due, actor LIMIT $5"
        return [Due(*row) for row in self._query(statement, until, *after, limit)]

    def scan(self, after: str, limit: int) -> Sequence[Record]:
        return _records(self._query(f"{_SELECT} AND actor > $2 ORDER BY actor LIMIT $3", after, limit))

    def freeze(self) -> None:
        self._begin(mode="repeatable read, read only", pause=_SNAPSHOT_PAUSE)
        self._is_frozen = True

    def close(self) -> None:
        self._connection.close()


def _lock_id(namespace: str, actor: str) -> int:
    return int.from_bytes(blake2b(f"{namespace} {actor}".encode(), digest_size=8).digest()) >> 1


def _records(rows: Sequence[Any]) -> list[Record]:
    return [Record(actor, version, fence, data.encode(), due) for actor, version, fence, data, due in rows]
