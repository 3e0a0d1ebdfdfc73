"""DB-API connections for a program's own SQL, with the connection strings, TLS and failover of the state store."""

from __future__ import annotations

import os
from typing import TYPE_CHECKING

from pg8000.dbapi import Connection  # type: ignore[import-untyped]

from orbit_net._cluster.postgres.connection import Connector, PostgresConnection
from orbit_net._cluster.postgres.settings import PostgresSettings

if TYPE_CHECKING:
    from collections.abc import Callable


class DbApiConnection(PostgresConnection, Connection):  # type: ignore[misc]
    """A connection that also has pg8000's cursors."""

    handle_COMMAND_COMPLETE = Connection.handle_COMMAND_COMPLETE  # noqa: N815 - it sets a cursor's rowcount


def connector(text: str, timeout: float) -> Callable[[], PostgresConnection]:
    """Return a function that connects to the primary. Raises :class:`ConfigurationError` for an invalid string."""
    return Connector(PostgresSettings.load(text, os.environ), timeout, DbApiConnection).connect
