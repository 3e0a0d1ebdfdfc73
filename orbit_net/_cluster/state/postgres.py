"""The state store in PostgreSQL. Needs the extra ``postgres``.

The table ``orbit_actors`` has the records of all namespaces, and ``orbit_format`` has one row with the format.
"""

from __future__ import annotations

import json
import socket
import ssl
from contextlib import contextmanager, suppress
from functools import partial
from hashlib import blake2b
from typing import TYPE_CHECKING, Any, Final

from pg8000.native import Connection, DatabaseError  # type: ignore[import-untyped]

from orbit_net._cluster.state.backend import FORMAT, Unusable, check_format
from orbit_net._cluster.state.sql import SqlBackend
from orbit_net._cluster.state.store import Due, Record
from orbit_net.errors import StorageError

if TYPE_CHECKING:
    from collections.abc import Iterator, Mapping, Sequence

    from orbit_net._cluster.state.postgres_url import PostgresUrl
    from orbit_net._cluster.state.store import Write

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
    SET statement_timeout = {milliseconds};
    SET idle_in_transaction_session_timeout = {milliseconds};
    SET synchronous_commit = on;
    SET default_transaction_isolation = 'read committed';
    SET enable_seqscan = off;
    SET enable_bitmapscan = off;
    SET jit = off;
    SELECT pg_is_in_recovery()
"""
"""The timeouts release the locks of a paused node. A plan that was cached for a small table must use the index too."""
_FROM: Final = "FROM orbit_actors WHERE namespace = :namespace"
_SELECT: Final = f"SELECT actor, version, fence, data, due {_FROM}"
_EACH: Final = "SELECT found.* FROM unnest(string_to_array(:actors, ' ')) AS one, LATERAL ({}) AS found"
"""One index lookup per actor, in order. For ``actor = ANY(...)`` the planner may read the whole namespace instead."""
_READ: Final = _EACH.format(f"{_SELECT} AND actor = one LIMIT 1")
_LOCK: Final = _EACH.format(f"SELECT actor, version, fence {_FROM} AND actor = one FOR UPDATE")
_PUT: Final = """
    INSERT INTO orbit_actors
    SELECT :namespace, one->>0, (one->>1)::bigint, (one->>2)::bigint, one->>3, (one->>4)::bigint
    FROM jsonb_array_elements(:records) AS one
    ON CONFLICT (namespace, actor) DO UPDATE
    SET version = excluded.version, fence = excluded.fence, data = excluded.data, due = excluded.due
"""
_PERMANENT: Final = ("28", "3D", "3F", "42")
"""SQLSTATE classes: invalid authorization, unknown database, unknown schema, and missing privileges or tables."""
_SNAPSHOT_PAUSE: Final = 60_000
"""Milliseconds that the reader of a snapshot may pause."""


def postgres_backend(url: PostgresUrl, namespace: str, *, connections: int, timeout: float) -> SqlBackend:
    """Return the backend for one namespace of a database."""
    connect = partial(_Session, url, namespace, timeout)
    return SqlBackend(str(url), connect, connections=connections, writers=max(1, connections // 2), timeout=timeout)


class _Session:
    """A :class:`~orbit_net._cluster.state.sql.Session`."""

    def __init__(self, url: PostgresUrl, namespace: str, timeout: float) -> None:
        self._url = url
        self._namespace = namespace
        self._statements: dict[str, Any] = {}
        self._connection: Any = None
        try:
            context = url.ssl_context()
        except OSError as error:
            raise Unusable(f"cannot load the TLS files for {url}: {error}") from None
        with self._translated():
            self._socket = _connect(url, timeout)
        try:
            with self._translated():
                self._connection = Connection(
                    url.user,
                    host=url.host,
                    database=url.database,
                    password=url.password or "",
                    sock=self._socket,
                    ssl_context=context,
                    application_name="orbit_net",
                    startup_params={"client_encoding": "UTF8"},
                )
            if self._script(_SETTINGS.format(milliseconds=min(int(timeout * 1_000) + 1, 2**31 - 1)))[0][0]:
                raise StorageError(f"{url} is a standby, whose data may be outdated: connect to the primary")
        except BaseException:
            self.close()
            raise

    @contextmanager
    def _translated(self) -> Iterator[None]:
        try:
            yield
        except DatabaseError as error:
            # Only the primary message: the details can quote stored data.
            fields = error.args[0] if isinstance(error.args[0], dict) else {"M": error.args[0]}
            kind = Unusable if fields.get("C", "").startswith(_PERMANENT) else StorageError
            raise kind(f"{self._url}: {fields.get('M')}") from None
        except Exception as error:  # noqa: BLE001 - the driver raises anything for a peer that breaks the protocol
            cause = error.__cause__ or error
            kind = Unusable if isinstance(cause, ssl.SSLCertVerificationError) else StorageError
            raise kind(f"the connection to {self._url} failed: {cause}") from None

    def _script(self, statements: str) -> Any:
        with self._translated():
            return self._connection.run(statements)

    def _run(self, statement: str, **parameters: object) -> Any:
        with self._translated():
            if statement not in self._statements:
                self._statements[statement] = self._connection.prepare(statement)
            return self._statements[statement].run(namespace=self._namespace, **parameters)

    def prepare(self) -> None:
        if (encoding := self._connection.parameter_statuses.get("server_encoding")) not in ("UTF8", "SQL_ASCII"):
            raise Unusable(f"{self._url} has the encoding {encoding}; it must be UTF8")
        self._script(f"BEGIN; SELECT pg_advisory_xact_lock({self._lock_id('', '')})")
        # Not to_regclass, whose cache misses a table that another node created during the wait for the lock.
        if not self._script("SELECT 1 FROM pg_class WHERE relname = 'orbit_format' AND pg_table_is_visible(oid)"):
            self._script(_SCHEMA)
        check_format(str(self._url), self._script("SELECT max(version) FROM orbit_format")[0][0])
        self.commit()

    @staticmethod
    def _lock_id(namespace: str, actor: str) -> int:
        return int.from_bytes(blake2b(f"{namespace} {actor}".encode(), digest_size=8).digest()) >> 1

    def read(self, actors: Sequence[str]) -> Sequence[Record]:
        return _records(self._run(_READ, actors=" ".join(actors)))

    def lock(self, writes: Sequence[Write]) -> Mapping[str, tuple[int, int]]:
        # A missing row cannot be locked, so an advisory lock stands in for it. All locks are taken in one order.
        missing = sorted(self._lock_id(self._namespace, write.actor) for write in writes if not write.version)
        locks = f"SELECT count(pg_advisory_xact_lock(id)) FROM unnest(ARRAY{missing}::bigint[]) AS id"
        self._script(f"BEGIN; {locks}" if missing else "BEGIN")
        rows = self._run(_LOCK, actors=" ".join(sorted(write.actor for write in writes)))
        return {actor: (version, fence) for actor, version, fence in rows}

    def put(self, writes: Sequence[Write]) -> None:
        rows = [(one.actor, one.version + 1, one.fence, (one.data or b"").decode(), one.due) for one in writes]
        self._run(_PUT, records=json.dumps(rows, ensure_ascii=False))

    def commit(self) -> None:
        self._script("COMMIT")

    def due(self, until: int, after: Due, limit: int) -> Sequence[Due]:
        rows = self._run(
            f"SELECT due, actor {_FROM} AND due <= :until AND (due, actor) > (:due, :actor) "
            "ORDER BY due, actor LIMIT :limit",
            until=until,
            due=after.due,
            actor=after.actor,
            limit=limit,
        )
        return [Due(*row) for row in rows]

    def scan(self, after: str, limit: int) -> Sequence[Record]:
        statement = f"{_SELECT} AND actor > :after ORDER BY actor LIMIT :limit"
        return _records(self._run(statement, after=after, limit=limit))

    def freeze(self) -> None:
        self._script(
            "BEGIN ISOLATION LEVEL REPEATABLE READ READ ONLY; "
            f"SET LOCAL idle_in_transaction_session_timeout = {_SNAPSHOT_PAUSE}"
        )

    def close(self) -> None:
        with suppress(Exception):
            self._connection.close()
        self._socket.close()


def _connect(url: PostgresUrl, timeout: float) -> socket.socket:
    """Return a socket on which every operation times out."""
    if not url.host.startswith("/"):
        connected = socket.create_connection((url.host, url.port), timeout)
        connected.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        connected.setsockopt(socket.SOL_SOCKET, socket.SO_KEEPALIVE, 1)
        return connected
    connected = socket.socket(socket.AF_UNIX)
    try:
        connected.settimeout(timeout)
        connected.connect(f"{url.host}/.s.PGSQL.{url.port}")
    except OSError:
        connected.close()
        raise
    return connected


def _records(rows: Sequence[Any]) -> list[Record]:
    return [Record(actor, version, fence, data.encode(), due) for actor, version, fence, data, due in rows]
