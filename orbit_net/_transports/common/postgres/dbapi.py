"""DB-API connections for a program's own SQL, with the connection strings, TLS and failover of the state store."""

from __future__ import annotations

import os
from contextlib import suppress
from threading import Lock
from typing import Any, Final
from weakref import WeakSet

from pg8000.dbapi import Connection  # type: ignore[import-untyped]

from orbit_net._transports.common.postgres.connection import Connector, PostgresConnection
from orbit_net._transports.common.postgres.keepalive import with_keepalive
from orbit_net._transports.common.postgres.settings import PostgresSettings
from orbit_net.errors import StorageError

_PROBE_TIMEOUT: Final = 5.0
"""Seconds for each host in the search for a new primary: the state store's default for two hosts."""


class DbApiConnection(PostgresConnection, Connection):  # type: ignore[misc]
    """A connection that also has pg8000's cursors."""

    handle_COMMAND_COMPLETE = Connection.handle_COMMAND_COMPLETE  # noqa: N815 - it sets a cursor's rowcount

    def execute_simple(self, statement: str) -> Any:
        """Execute a cursor's statement without parameters. A participant's guard sends one after any failed write."""
        with self._isolated():
            return super().execute_simple(statement)


class DbApiConnector:
    """Connects to the primary of a connection string. Raises :class:`ConfigurationError` for an invalid string."""

    def __init__(self, text: str, timeout: float) -> None:
        settings = with_keepalive(PostgresSettings.load(text, os.environ))
        self.has_several_hosts = len(settings.hosts) > 1
        self._connector = Connector(settings, timeout, DbApiConnection)
        self._opened: WeakSet[PostgresConnection] = WeakSet()
        self._lock = Lock()

    def connect(self) -> PostgresConnection:
        """Return a new connection. Raises :class:`StorageError`."""
        connection = self._connector.connect()
        with self._lock:
            self._opened.add(connection)
        return connection

    def follow_failover(self) -> None:
        """Look for the primary, and interrupt the connections to other hosts. Blocks, and never raises.

        A host that drops packets closes nothing, so each of its connections would wait for its whole timeout. The
        current host is tried first: one that is merely slow is not left.
        """
        with suppress(StorageError):
            probe = self._connector.connect(_PROBE_TIMEOUT)
            probe.close()
            with self._lock:
                former = [connection for connection in self._opened if connection.host != probe.host]
            for connection in former:
                connection.interrupt()
