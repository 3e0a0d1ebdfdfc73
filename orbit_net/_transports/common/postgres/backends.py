"""Terminates PostgreSQL processes that outlive their connections, so that a pool has no more processes than its size.

PostgreSQL has one server process, a *backend*, for each connection. A backend can outlive its connection in two cases.
The network may drop the packets that close the connection. Or the backend may be waiting for a synchronous standby: no
timeout ends that wait, and the backend does not watch its socket meanwhile.

Behind a connection pooler, the client does not know its backend's process ID. So it marks the backend with a *tag*, a
random number that identifies the client's connection. After closing a connection, the client terminates any backend
that still has its tag. There are two kinds of marks:

- The state store and the shared log take a shared advisory lock. Without a pooler, a backend holds it for its whole
  session, so even an idle backend is found. Behind a pooler, a backend serves many clients in turn. It then holds the
  lock only during a transaction, and is found only if it is stuck in one.
- The participant adds a comment to its statements. A lock would pass from the backend to the prepared transaction,
  and COMMIT PREPARED can follow no statement that takes one. Behind a pooler, an idle backend is left alone.
"""

from __future__ import annotations

import time
from contextlib import contextmanager
from secrets import randbits
from threading import Lock
from typing import TYPE_CHECKING, Any, Final

from orbit_net._transports.common.postgres.errors import NOT_PERMITTED, describe, sqlstate
from orbit_net.errors import StorageError

if TYPE_CHECKING:
    from collections.abc import Callable, Iterator, Sequence

    from orbit_net._transports.common.postgres.connection import Connector, PostgresConnection

LOCK_CLASS: Final = int.from_bytes(b"Orbc")
"""The first key of those locks. The second is the tag."""
_COMMENT: Final = "-- orbit_net connection "
_VISIBLE_BYTES: Final = 1_023
"""The length at which ``pg_stat_activity`` truncates a query, with the default ``track_activity_query_size``."""

BY_LOCK: Final = f"""
    SELECT pid, objid::bigint AS tag FROM pg_locks
    WHERE locktype = 'advisory' AND classid = {LOCK_CLASS} AND objsubid = 2
"""
_TAG_PATTERN: Final = f"(?:^{_COMMENT}|{_COMMENT}(?=[0-9]+$))([0-9]{{1,10}})"
"""Matches the comment only at the start or the end of a query. Elsewhere it may be a program's data."""
BY_COMMENT: Final = f"SELECT pid, substring(query FROM '{_TAG_PATTERN}')::bigint AS tag FROM pg_stat_activity"
BY_COMMENT_IN_POOLER: Final = f"{BY_COMMENT} WHERE state <> 'idle'"
_LEFT: Final = """
    FROM ({marked}) AS marked JOIN pg_stat_activity USING (pid),
        LATERAL (SELECT tag = ANY ('{{{tags}}}'::bigint[]) AS is_ours) AS whose
    WHERE tag IS NOT NULL AND datname = current_database() AND usename = session_user
        AND (is_ours OR wait_event = 'SyncRep' AND xact_start < now() - {timeout} * interval '2 seconds')
"""
"""The backends of these tags, and those that have waited for twice the timeout, which a killed process has left."""
_AS_LOGIN: Final = "SET LOCAL ROLE NONE"
"""Backends belong to the login. A role to which it has switched may neither watch nor terminate them."""
_IS_WRITING: Final = "backend_xid IS NOT NULL OR wait_event IS NOT DISTINCT FROM 'SyncRep'"
_POLL: Final = 0.01


def new_tag() -> int:
    """Return the tag for a new connection."""
    return randbits(31)


def commented(statements: str, tag: int) -> str:
    """Return statements with their connection's comment. It comes last, unless PostgreSQL would cut it off there."""
    text = f"{statements} {_COMMENT}{tag}"
    return text if len(text.encode()) <= _VISIBLE_BYTES else f"{_COMMENT}{tag}\n{statements}"


class Abandoned:
    """The tags of the closed connections of one pool, whose backends may still exist. Thread-safe."""

    def __init__(self, timeout: float) -> None:
        self._timeout = timeout
        self._tags: set[int] = set()
        self._replacing = Lock()

    def add(self, tag: int) -> None:
        """Record that a connection is being closed."""
        self._tags.add(tag)

    @contextmanager
    def opening(self) -> Iterator[None]:
        """Enclose a connect and its :meth:`terminate`. Only one connection is opened beside abandoned backends."""
        with self._replacing:
            if self._tags:
                yield
                return
        yield

    def terminate(self, rows: Callable[[str], Sequence[Any]], marked: str) -> None:
        """End the backends through a new connection, and wait until they have exited. Raises its errors.

        ``rows`` runs statements as one transaction, and ``marked`` is a query for each backend's ``pid`` and ``tag``.
        """
        tags, deadline = self._tags.copy(), time.monotonic() + self._timeout
        left = _LEFT.format(marked=marked, tags=",".join(map(str, tags)), timeout=self._timeout)
        while True:
            found: Sequence[Any] = ()
            try:
                if found := rows(f"{_AS_LOGIN}; SELECT is_ours, {_IS_WRITING} {left}"):
                    rows(f"{_AS_LOGIN}; SELECT pg_terminate_backend(pid) {left}")
            except Exception as error:
                if sqlstate(error) != NOT_PERMITTED:
                    raise
                if not any(is_ours and is_writing for is_ours, is_writing in found):
                    break  # idle ones last until the server's TCP keepalive, which is too long to wait for
                raise StorageError(
                    "the backend of an earlier connection is still writing, and pg_terminate_backend is not permitted"
                ) from None
            if not any(is_ours for is_ours, _ in found):
                break
            if time.monotonic() >= deadline:
                raise StorageError("the backend of an earlier connection has not exited after pg_terminate_backend")
            time.sleep(_POLL)
        self._tags -= tags


class Backends:
    """Opens connections with a lock as their mark, once the backends of the closed ones are gone. Thread-safe."""

    def __init__(self, name: str, connector: Connector, timeout: float) -> None:
        self._name = name
        self._connector = connector
        self._abandoned = Abandoned(timeout)

    def connect(self) -> PostgresConnection:
        """Return a new connection. Raises :class:`StorageError`."""
        with self._abandoned.opening():
            connection = self._connector.connect()
            connection.tag = new_tag()
            try:
                self._abandoned.terminate(connection.run_text, BY_LOCK)
                if connection.is_direct:
                    connection.run((f"SELECT pg_advisory_lock_shared({LOCK_CLASS}, $1)", connection.tag))
            except Exception as error:  # noqa: BLE001 - the driver raises anything for a peer that breaks the protocol
                connection.close()
                kind, cause = describe(error)
                raise kind(f"the connection to {self._name} failed: {cause}") from None
            return connection

    def close(self, connection: PostgresConnection) -> None:
        """Close a connection. Never raises."""
        self._abandoned.add(connection.tag)
        connection.close()
