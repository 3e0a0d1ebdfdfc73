"""The public description of a participant on PostgreSQL. :mod:`.database` runs it on a node."""

from __future__ import annotations

import re
from dataclasses import dataclass
from typing import TYPE_CHECKING, Any, Final

from orbit_net._base.contracts import plain
from orbit_net._base.extras import install_command
from orbit_net._base.public import set_module
from orbit_net._base.validation import duration, invalid_argument, several, whole
from orbit_net.errors import ConfigurationError

if TYPE_CHECKING:
    from collections.abc import Callable, Iterable
    from datetime import timedelta

    from orbit_net._transports.common.postgres.dbapi import DbApiConnector
    from orbit_net._transports.transactions.core.messages import TransactionOperation

SOCKET_TIMEOUT: Final = 30.0
"""Seconds for connecting by a string, and at least for each response: the default time for a vote."""
_MAX_LOCK_TIMEOUT: Final = 2_000_000.0
"""Seconds. PostgreSQL has its timeouts as milliseconds in 31 bits."""
_CUSTOM_NAME: Final = re.compile(r"[\w$]+(\.[\w$]+)+")


@dataclass(frozen=True, slots=True, repr=False)
class Settings:
    """The checked arguments of a :class:`PostgresParticipant`.

    For a connection string, ``has_socket`` is true. If that has several hosts, there is also ``follow_failover``.
    """

    connect: Callable[[], Any]
    apply: Callable[[Any, TransactionOperation], object]
    connections: int
    lock_timeout: float
    custom_settings: tuple[str, ...] | None = None
    has_socket: bool = False
    follow_failover: Callable[[], None] | None = None


@set_module("orbit_net.transactions")
class PostgresParticipant:
    """Lets the actors of a type keep their data in a PostgreSQL database. Pass it to :meth:`TransactionNode.register`.

    The operations on one actor run in one database transaction, which is prepared and then committed or rolled back.
    Transactions on the same actor take turns, also across processes. The node finishes those that an earlier process
    has left prepared, and closes the connections. The database needs ``max_prepared_transactions``, and gets the table
    ``orbit_commits``.

    Args:
        connect: A connection string as for ``state.postgres``, which needs the extra ``postgres``. Or a function that
            opens a new DB-API connection of pg8000 or psycopg 3, which then belongs to the participant.
        apply: A plain function that gets a cursor and one operation. It runs in a thread, and may run again after a
            rollback. To vote no, it raises :class:`TransactionRefused`. It must not commit or roll back. Its last
            result other than None reaches the caller as JSON, in ``transaction.states``.
        connections: Maximum concurrent calls of ``apply``. Decisions have up to four more connections.
        lock_timeout: Limit for each wait for an actor or a row, in seconds. The abort is retryable.
        custom_settings: The names of the custom settings that a function ``connect`` makes, such as ``app.region``.
            They are made again after each transaction. Required, but may be empty, if that function runs statements.

    Example::

        def book(cursor, operation):
            account = str(operation.target_actor.key)
            cursor.execute("INSERT INTO entries VALUES (%s, %s)", [account, operation.operation_data])

        node.register("Account", PostgresParticipant("postgresql://app@db/bank", book))
    """

    def __init__(
        self,
        connect: Callable[[], Any] | str,
        apply: Callable[[Any, TransactionOperation], object],
        *,
        connections: int = 10,
        lock_timeout: float | timedelta = 2.0,
        custom_settings: Iterable[str] | None = None,
    ) -> None:
        follow_failover = None
        if isinstance(connect, str):
            connector = _connector(connect)
            opener: Callable[[], Any] = connector.connect
            follow_failover = connector.follow_failover if connector.has_several_hosts else None
        else:
            opener = connect
        if not callable(opener):
            raise invalid_argument("connect", connect, "a connection string, or a function that connects", secret=True)
        if not callable(apply):
            raise invalid_argument("apply", apply, "a function of a cursor and an operation", secret=True)
        plain("connect", opener)
        plain("apply", apply)
        whole("connections", connections, 1)
        seconds = min(duration("lock_timeout", lock_timeout), _MAX_LOCK_TIMEOUT)
        custom = None if custom_settings is None else _custom_names(custom_settings)
        self._settings = Settings(
            opener, apply, connections, seconds, custom, isinstance(connect, str), follow_failover
        )

    def __repr__(self) -> str:
        return f"<PostgresParticipant with {self._settings.connections} connections>"


def settings_of(participant: PostgresParticipant) -> Settings:
    """Return a participant's arguments."""
    return participant._settings  # noqa: SLF001 - of this module


def _custom_names(given: Iterable[str]) -> tuple[str, ...]:
    names: tuple[Any, ...] = tuple(several(given))
    if not all(isinstance(name, str) and _CUSTOM_NAME.fullmatch(name) for name in names):
        raise invalid_argument("custom_settings", given, "a list of names with a dot, such as ['app.region']")
    return names


def _connector(text: str) -> DbApiConnector:
    if not text.strip():  # an unset variable must not select libpq's default database
        raise invalid_argument("connect", text, "a PostgreSQL connection string, such as postgresql://app@db/bank")
    try:
        from orbit_net._transports.common.postgres.dbapi import DbApiConnector  # noqa: PLC0415 - an extra
    except ModuleNotFoundError as error:
        raise ConfigurationError(f"a connection string needs {error.name}: {install_command('postgres')}") from None
    try:
        return DbApiConnector(text, SOCKET_TIMEOUT)
    except ConfigurationError as error:
        raise ConfigurationError(f"the connection string of a PostgresParticipant is invalid: {error}") from None
