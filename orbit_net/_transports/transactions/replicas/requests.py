"""Blocking requests to the database of a shared log. Needs the extra ``postgres``."""

from __future__ import annotations

import os
from typing import TYPE_CHECKING, Any, Final

from orbit_net._transports.common.postgres import row_security, standby
from orbit_net._transports.common.postgres.backends import Backends
from orbit_net._transports.common.postgres.connection import Connector
from orbit_net._transports.common.postgres.errors import NOT_PERMITTED, READ_ONLY, describe, sqlstate
from orbit_net._transports.common.postgres.keepalive import with_keepalive
from orbit_net._transports.common.postgres.settings import PostgresSettings
from orbit_net._transports.common.postgres.transaction import SETTINGS
from orbit_net._transports.common.unusable import Unusable
from orbit_net._transports.transactions.replicas.rounds import NotWritten
from orbit_net.errors import ConfigurationError, StorageError

if TYPE_CHECKING:
    from collections.abc import Sequence

    from orbit_net._transports.common.postgres.connection import PostgresConnection, Statement

_TIMEOUT: Final = 5.0
"""Seconds for a connection attempt or a request."""


def backends_of(url: str) -> tuple[str, Backends]:
    """Return the name of a database for messages, and the source of its connections."""
    try:
        settings = with_keepalive(PostgresSettings.load(url, os.environ))
    except ConfigurationError as error:
        raise ConfigurationError(f"shared_log is invalid: {error}") from None
    return str(settings), Backends(str(settings), Connector(settings, _TIMEOUT), _TIMEOUT)


def transact(connection: PostgresConnection, name: str, statements: Sequence[Statement], privileges: str) -> list[Any]:
    """Run statements as one transaction in one round trip, and return their rows.

    Raises :class:`StorageError`, after which the connection must be closed. ``name`` is that of the database, and
    ``privileges`` the remedy for a denied statement.
    """
    limit = int(_TIMEOUT * 1_000)
    connection.notices.clear()
    settings = SETTINGS, limit, limit, limit // 2, connection.tag
    kind = StorageError
    try:
        (is_standby, _), *rows = connection.run_whole(
            ("BEGIN ISOLATION LEVEL READ COMMITTED",), settings, *statements, ("COMMIT",)
        )
    except Exception as error:  # noqa: BLE001 - the driver raises anything for a peer that breaks the protocol
        kind, cause = describe(error)
        if sqlstate(error) == NOT_PERMITTED:
            cause += f". {privileges}"
        elif sqlstate(error) == READ_ONLY:
            kind = NotWritten
    else:
        rows, hidden = row_security.separate(rows)
        if is_standby:
            cause = standby.IS_STANDBY
        elif standby.was_cancelled(connection.notices):
            cause = standby.NOT_CONFIRMED
        elif hidden:
            kind, cause = Unusable, hidden
        else:
            return rows
    raise kind(f"a request to the shared log in {name} failed: {cause}")
