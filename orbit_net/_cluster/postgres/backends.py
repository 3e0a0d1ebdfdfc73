"""Terminates PostgreSQL processes that outlive their connections, so that a pool has no more processes than its size.

PostgreSQL has one server process, a *backend*, for each connection. A backend can outlive its connection in two cases.
The network may drop the packets that close the connection. Or the backend may be waiting for a synchronous standby: no
timeout ends that wait, and the backend does not watch its socket meanwhile.

Behind a connection pooler, the client does not know its backend's process ID. So it marks the backend with a shared
advisory lock, whose key identifies the client's connection. After closing a connection, the client looks up that key in
``pg_locks``, and terminates any backend that still holds the lock.

Without a pooler, a backend holds the lock for its whole session, so even an idle backend is found. Behind a pooler, a
backend serves many clients in turn. It then holds the lock only during a transaction, and is found only if it is stuck
in one.
"""

from __future__ import annotations

import time
from contextlib import nullcontext
from secrets import randbits
from threading import Lock
from typing import TYPE_CHECKING, Final

from orbit_net._cluster.postgres.connection import describe, sqlstate
from orbit_net.errors import StorageError

if TYPE_CHECKING:
    from orbit_net._cluster.postgres.connection import Connector, PostgresConnection

LOCK_CLASS: Final = int.from_bytes(b"Orbc")
"""The first key of those locks. The second is the connection's ``tag``."""
_LEFT: Final = f"""
    FROM pg_locks AS held JOIN pg_stat_activity USING (pid),
        LATERAL (SELECT objid::text = ANY (string_to_array($1, ' ')) AS is_ours) AS whose
    WHERE locktype = 'advisory' AND classid = {LOCK_CLASS} AND objsubid = 2
        AND datname = current_database() AND usename = session_user
        AND (is_ours OR wait_event = 'SyncRep' AND xact_start < now() - $2::float8 * interval '2 seconds')
"""
"""The backends of these tags, and those that have waited for twice the timeout, which a killed process has left."""
_FIND: Final = f"SELECT is_ours, backend_xid IS NOT NULL {_LEFT}"
_TERMINATE: Final = f"SELECT pg_terminate_backend(pid) {_LEFT}"
_NOT_PERMITTED: Final = "42501"
_POLL: Final = 0.01


class Backends:
    """Opens connections, and hands one out only once the backends of the closed ones are gone. Thread-safe."""

    def __init__(self, name: str, connector: Connector, timeout: float) -> None:
        self._name = name
        self._connector = connector
        self._timeout = timeout
        self._closed: set[int] = set()
        """The tags of the connections whose backends may still exist."""
        self._replacing = Lock()
        """Held by the one connection that may exist in addition to those backends."""

    def connect(self) -> PostgresConnection:
        """Return a new connection. Raises :class:`StorageError`."""
        with self._replacing if self._closed else nullcontext():
            connection = self._connector.connect()
            connection.tag = randbits(31)
            try:
                self._terminate_closed(connection)
                if connection.is_direct:
                    connection.run((f"SELECT pg_advisory_lock_shared({LOCK_CLASS}, $1)", connection.tag))
            except Exception as error:  # noqa: BLE001 - the driver raises anything for a peer that breaks the protocol
                connection.close()
                kind, cause = describe(error)
                raise kind(f"the connection to {self._name} failed: {cause}") from None
            return connection

    def close(self, connection: PostgresConnection) -> None:
        """Close a connection. Never raises."""
        self._closed.add(connection.tag)
        connection.close()

    def _terminate_closed(self, connection: PostgresConnection) -> None:
        closed, deadline = self._closed.copy(), time.monotonic() + self._timeout
        values = " ".join(map(str, closed)), self._timeout
        while True:
            found = []
            try:
                if found := connection.run((_FIND, *values)):
                    connection.run((_TERMINATE, *values))
            except Exception as error:
                if sqlstate(error) != _NOT_PERMITTED:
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
        self._closed -= closed
