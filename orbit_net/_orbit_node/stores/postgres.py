"""The state store in PostgreSQL. Needs the extra ``postgres``.

The table ``orbit_actors`` has the records of all namespaces, and ``orbit_format`` has one row with the format.
"""

from __future__ import annotations

import json
import logging
import time
from hashlib import blake2b
from typing import TYPE_CHECKING, Any, Final

from orbit_net._actors.state.store import Due, Record
from orbit_net._orbit_node.stores.backend import FORMAT, Locked, Rejected, Unconfirmed, Unusable, check_format
from orbit_net._orbit_node.stores.postgres_replication import HORIZON, ORIGIN, Horizons
from orbit_net._orbit_node.stores.sql import NotConfirmed, SqlBackend
from orbit_net._transports.common.postgres import row_security, standby
from orbit_net._transports.common.postgres.backends import Backends
from orbit_net._transports.common.postgres.connection import Connector
from orbit_net._transports.common.postgres.errors import LOCK_NOT_AVAILABLE, OF_THE_SERVER, describe, sqlstate
from orbit_net._transports.common.postgres.transaction import SETTINGS
from orbit_net.errors import StorageError

if TYPE_CHECKING:
    from collections.abc import Mapping, Sequence

    from orbit_net._actors.state.store import Write
    from orbit_net._transports.common.postgres.connection import Statement
    from orbit_net._transports.common.postgres.settings import PostgresSettings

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
_FROM: Final = "FROM orbit_actors WHERE namespace = $1"
_SELECT: Final = f"SELECT actor, version, fence, data, due, {ORIGIN} {_FROM}"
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
_BEFORE_PUT: Final = f"SELECT {HORIZON} WHERE set_config('lock_timeout', '50', true) IS NOT NULL"
"""An uncommitted INSERT of the same key cannot be detected or skipped. It may hold up a batch for this many ms."""
_TOUCH: Final = f"SELECT {HORIZON} FROM (SELECT {_FROM} ORDER BY actor LIMIT 1 FOR KEY SHARE SKIP LOCKED) AS locked"
"""COMMIT waits for the standby only after a write to the WAL. A row lock is one that changes nothing."""
_IS_SECURED: Final = "SELECT row_security_active('orbit_actors')"
"""It is much cheaper than the check that it guards, which reads the policies."""
_CANCEL_AT: Final = 0.9
"""The share of a request's remaining time after which its COMMIT is cancelled, so that the error has the cause."""
_SNAPSHOT_PAUSE: Final = 60_000
"""Milliseconds that the reader of a snapshot may pause."""
_DURABILITY: Final = {
    "fsync": "a crash of its machine can lose acknowledged saves and corrupt the database",
    "synchronous_commit": "saves turn it on for themselves, but a crash can lose changes that others make with SQL",
}
"""Settings that should not be off, and why."""


def postgres_backend(settings: PostgresSettings, namespace: str, *, connections: int, timeout: float) -> SqlBackend:
    """Return the backend for one namespace of a database."""
    name, horizons = str(settings), Horizons()
    backends = Backends(name, Connector(settings, timeout), timeout)
    warned: set[tuple[object, str]] = set()

    def connect() -> _Session:
        session = _Session(name, backends, horizons, namespace, timeout)
        host = session.host
        try:
            for setting in session.turned_off():
                if (host, setting) not in warned:
                    warned.add((host, setting))
                    _log.warning("PostgreSQL at %s has %s = off: %s", host, setting, _DURABILITY[setting])
        except BaseException:
            session.close()
            raise
        return session

    return SqlBackend(name, connect, connections=connections, writers=max(1, connections // 2), timeout=timeout)


class _Session:
    """A :class:`~orbit_net._orbit_node.stores.sql.Session`."""

    def __init__(self, name: str, backends: Backends, horizons: Horizons, namespace: str, timeout: float) -> None:
        self._name = name
        self._backends = backends
        self._horizons = horizons
        self._namespace = namespace
        self._timeout = timeout
        self._milliseconds = min(int(timeout * 1_000) + 1, 2**31 - 1)
        self._is_frozen = False
        self._horizon = ""
        """That of the transaction that has last written."""
        self._connection = backends.connect()
        self.host = self._connection.host

    def _run(self, *statements: Statement, cancel_after: float | None = None, is_write: bool = False) -> list[Any]:
        """Run statements. With ``is_write`` they fire constraints, policies and triggers, which may raise any code."""
        try:
            return self._connection.run(*statements, cancel_after=cancel_after)
        except UnicodeEncodeError:
            raise
        except Exception as error:  # noqa: BLE001 - the driver raises anything for a peer that breaks the protocol
            (kind, cause), code = describe(error), sqlstate(error)
        if not code:
            raise kind(f"the connection to {self._name} failed: {cause}")
        is_unclear = cancel_after is not None and code.startswith("XX")  # an internal error may follow the commit
        if code == LOCK_NOT_AVAILABLE:
            kind, cause = Locked, f"another transaction holds a lock: {cause}"
        elif (is_write or kind is not Unusable) and not (is_unclear or code.startswith(OF_THE_SERVER)):
            kind = Rejected
        if kind in (Locked, Rejected):
            try:
                self._connection.run(("ROLLBACK",))
            except Exception:  # noqa: BLE001 - the error was fatal, so it does not show that nothing was committed
                kind = StorageError
        raise kind(f"{self._name}: {cause}")

    def _run_commit(self, *statements: Statement, deadline: float) -> list[Any]:
        """Run statements that end in COMMIT. Raises :class:`NotConfirmed` unless the standby, if any, has it."""
        notices = self._connection.notices
        notices.clear()
        rows = self._run(*statements, cancel_after=(deadline - time.monotonic()) * _CANCEL_AT, is_write=True)
        if standby.was_cancelled(notices):
            raise NotConfirmed(f"{self._name}: {standby.NOT_CONFIRMED}")
        return rows

    def _opening(self, mode: str, pause: int = 0) -> tuple[Statement, Statement]:
        # A wait for a table lock ends before the request does, so that the error has the cause.
        limits = self._milliseconds, pause or self._milliseconds, self._milliseconds * 4 // 5 + 1
        return (f"BEGIN ISOLATION LEVEL {mode}",), (SETTINGS, *limits, self._connection.tag)

    def _begin(self, *statements: Statement, mode: str = "read committed", pause: int = 0) -> list[Any]:
        """Start a transaction with these statements."""
        (is_standby, _), *rows = self._run(*self._opening(mode, pause), *statements)
        if is_standby:  # a pooler can switch servers under an open connection
            raise StorageError(f"{self._name}: {standby.IS_STANDBY}")
        return rows

    def _query(self, sql: str, *values: object) -> list[Any]:
        statement = (sql, self._namespace, *values)
        if self._is_frozen:
            *rows, (is_secured,) = self._run(statement, (_IS_SECURED,))
        else:
            *rows, (is_secured,) = self._begin(statement, (_IS_SECURED,), ("COMMIT",))
        if is_secured:
            self._check_policies()
        return rows

    def _check_policies(self) -> None:
        check = row_security.choose_check(lambda sql: self._run((sql,)), "orbit_actors", "orbit_format")
        _, cause = row_security.separate(self._run(*((sql,) for sql in check)))
        if cause:
            raise Unusable(f"{self._name}: {cause}")

    def turned_off(self) -> list[str]:
        """Return the names of the durability settings that are off."""
        statement = "SELECT name FROM unnest(string_to_array($1, ' ')) AS name WHERE current_setting(name) = 'off'"
        return [name for (name,) in self._run((statement, " ".join(_DURABILITY)))]

    def prepare(self) -> None:
        deadline = time.monotonic() + self._timeout
        [(encoding, _)] = self._begin(
            ("SELECT current_setting('server_encoding'), pg_advisory_xact_lock($1)", _lock_id("", ""))
        )
        if encoding not in ("UTF8", "SQL_ASCII"):
            raise Unusable(f"{self._name} has the encoding {encoding}; it must be UTF8")
        # Not to_regclass, whose cache misses a table that another node created during the wait for the lock.
        tables = "SELECT relname FROM pg_class WHERE relname LIKE 'orbit%' AND pg_table_is_visible(oid)"
        found = {name for (name,) in self._run((tables,))}
        if "orbit_format" not in found:
            if "orbit_actors" in found:
                raise Unusable(f"{self._name} has the table orbit_actors, but not orbit_format; restore both")
            self._run(*((sql,) for sql in _SCHEMA.split(";") if sql.strip()))
        self._check_policies()
        check_format(self._name, self._run(("SELECT max(version) FROM orbit_format",))[0][0])
        self._run_commit(("COMMIT",), deadline=deadline)

    def read(self, actors: Sequence[str]) -> Sequence[Record]:
        return self._records(self._query(_READ, " ".join(actors)))

    def read_confirmed(self, actors: Sequence[str], deadline: float) -> Sequence[Record]:
        # One transaction, so that the server which has the rows is the one that waits. A standby rejects its mode.
        _, *rows = self._run_commit(
            *self._opening("read committed, read write"),
            (_READ, self._namespace, " ".join(actors)),
            ("SAVEPOINT touch",),
            (_TOUCH, self._namespace),
            ("ROLLBACK TO touch",),  # releases the lock before the wait
            ("COMMIT",),
            deadline=deadline,
        )
        if rows and len(rows[-1]) != 1:
            raise Locked(f"{self._name}: other transactions hold locks on all rows")
        if rows:
            self._horizons.add(rows.pop()[0])
        return [Record(actor, version, fence, data.encode(), due) for actor, version, fence, data, due, _ in rows]

    def _records(self, rows: Sequence[Any]) -> list[Record]:
        return [
            (Record if origin is None or self._horizons.include(origin) else Unconfirmed)(
                actor, version, fence, data.encode(), due
            )
            for actor, version, fence, data, due, origin in rows
        ]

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
        put = _PUT, self._namespace, json.dumps(rows, ensure_ascii=False)
        [(self._horizon,)] = self._run((_BEFORE_PUT,), put, is_write=True)
        if self._connection.completed != b"INSERT 0 %d" % len(rows):
            self.rollback()
            raise Rejected(f"{self._name}: a trigger has skipped the row")

    def commit(self, deadline: float) -> None:
        self._run_commit(("COMMIT",), deadline=deadline)
        self._horizons.add(self._horizon)

    def rollback(self) -> None:
        # A COMMIT would wait for the standby, because of the row locks.
        self._run(("ROLLBACK",))

    def due(self, until: int, after: Due, limit: int) -> Sequence[Due]:
        statement = f"SELECT due, actor {_FROM} AND due <= $2 AND (due, actor) > ($3, $4) ORDER BY due, actor LIMIT $5"
        return [Due(*row) for row in self._query(statement, until, *after, limit)]

    def scan(self, after: str, limit: int) -> Sequence[Record]:
        return self._records(self._query(f"{_SELECT} AND actor > $2 ORDER BY actor LIMIT $3", after, limit))

    def freeze(self) -> None:
        self._begin(mode="repeatable read, read only", pause=_SNAPSHOT_PAUSE)
        self._is_frozen = True

    def close(self) -> None:
        self._backends.close(self._connection)


def _lock_id(namespace: str, actor: str) -> int:
    return int.from_bytes(blake2b(f"{namespace} {actor}".encode(), digest_size=8).digest()) >> 1
