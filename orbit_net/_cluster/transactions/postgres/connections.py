"""The connections of a participant: their set-up, their pools, and the detection of an outage. These calls block."""

from __future__ import annotations

from collections import deque
from contextlib import suppress
from typing import TYPE_CHECKING, Any, Final, TypeVar

from orbit_net._cluster.transactions.postgres import drivers
from orbit_net._cluster.transactions.postgres.format import CREATE, FORMAT, TABLE_LOCK
from orbit_net.errors import ConfigurationError, InvocationFailed

if TYPE_CHECKING:
    from collections.abc import Callable

Result = TypeVar("Result")

_CHECK: Final = """
    SELECT pg_is_in_recovery() AS is_standby, current_setting('max_prepared_transactions')::int AS slots,
        now() = statement_timestamp() AS is_autocommit, pg_backend_pid() AS pid, quote_ident(current_user) AS role
"""
_FIND_TABLE: Final = """
    SELECT relnamespace::regnamespace::text AS schema, obj_description(oid, 'pg_class') AS mark,
        has_table_privilege(oid, 'SELECT') AND has_table_privilege(oid, 'INSERT')
            AND has_table_privilege(oid, 'DELETE') AS is_permitted
    FROM pg_class WHERE oid = to_regclass('orbit_commits')
"""
_LOST: Final = ("08", "57P")
"""SQLSTATE classes: a failed connection, also behind a pooler, and a server that is stopping."""
_NOT_CREATED: Final = ("42501", "3F000")
"""SQLSTATE codes: no privilege, and no schema in the search path."""


class Outage(InvocationFailed):
    """The database is unreachable, and a statement may or may not have run. Peers do not get the ``cause``."""

    def __init__(self, cause: str = "", *, is_permanent: bool = False) -> None:
        super().__init__("the participant's database is unavailable")
        self.cause = cause
        self.is_permanent = is_permanent


class Connection:
    """A driver's connection in autocommit mode, so that the driver begins no transaction of its own.

    Attributes:
        table: The qualified name of ``orbit_commits``, since ``apply`` may change the search path.
        role: The quoted name of the role. Only the role that has prepared a transaction can finish it.
        isolation: The level that a transaction of the program would have on this connection.
    """

    def __init__(self, driver: Any) -> None:
        # The guard replaces methods, which the compiled connections of psycopg2 and sqlite3 do not allow.
        if not all(hasattr(driver, name) for name in ("cursor", "close", "autocommit", "__dict__")):
            with suppress(Exception):
                driver.close()
            kind = f"{type(driver).__module__}.{type(driver).__name__}".removeprefix("builtins.")
            raise ConfigurationError(
                f"connect() returned a {kind}; it must return a connection of pg8000.dbapi or psycopg"
            )
        self.guard = drivers.Guard(driver)
        self._cursor = self.guard.own_cursor()
        self.table = self.role = self.isolation = ""
        self.is_reusable = True

    def set_up(self, *, is_for_apply: bool) -> None:
        """Check the database, and create the table. Raises :class:`ConfigurationError` if a retry cannot help."""
        driver = self.guard.driver
        [(default_isolation,)] = self.rows("SHOW transaction_isolation")
        self.isolation = drivers.chosen_isolation(driver) or default_isolation
        if not driver.autocommit:
            driver.commit()  # connect() may have run SET
            driver.autocommit = True
        [(is_standby, slots, is_autocommit, pid, self.role)] = self.rows(_CHECK)
        if is_standby:
            raise Outage("the server is a standby")
        if not is_autocommit:  # it could prepare, but never commit
            raise ConfigurationError("connect() must return the driver's own connection: this one ignores autocommit")
        if not slots:
            raise ConfigurationError("max_prepared_transactions is 0: set it, such as to 100, and restart PostgreSQL")
        is_direct = pid == drivers.announced_pid(driver)
        if not is_direct and hasattr(driver, "prepare_threshold"):
            driver.prepare_threshold = None  # a pooler's next server connection would lack the prepared statement
        self.table = self._find_table()
        if is_for_apply and is_direct:
            # This also stops a write that is sent in one text with a ROLLBACK. A pooler would pass it on to others.
            self.execute("SET default_transaction_read_only = on")

    def _find_table(self) -> str:
        found = self.rows(_FIND_TABLE)
        if not found:  # IF NOT EXISTS alone needs the privilege to create it
            try:
                self.execute(f"SELECT pg_advisory_xact_lock({TABLE_LOCK}); {CREATE}")
            except Exception as error:
                if drivers.sqlstate(error) not in _NOT_CREATED:
                    raise
                raise ConfigurationError(
                    f"the role {self.role} cannot create the table orbit_commits: {drivers.describe(error)}. Have an "
                    f"administrator run: {CREATE}; GRANT SELECT, INSERT, DELETE ON orbit_commits TO {self.role}"
                ) from None
            found = self.rows(_FIND_TABLE)
        [(schema, mark, is_permitted)] = found
        if mark is not None and mark.startswith("orbit_net format") and mark != FORMAT:
            raise ConfigurationError(f"the table orbit_commits has {mark!r}, which needs a newer release of orbit_net")
        if not is_permitted:
            raise ConfigurationError(
                f"a privilege is missing: GRANT SELECT, INSERT, DELETE ON orbit_commits TO {self.role}"
            )
        return f"{schema}.orbit_commits"

    def execute(self, statements: str) -> None:
        """Run statements without parameters, in one round trip."""
        self._cursor.execute(statements)

    def rows(self, query: str) -> list[tuple[Any, ...]]:
        """Return the rows of one query without parameters."""
        self._cursor.execute(query)
        return [tuple(map(drivers.as_text, row)) for row in self._cursor.fetchall()]

    def close(self) -> None:
        """Close the connection. Never raises."""
        with suppress(Exception):
            self.guard.driver.close()


class Connections:
    """The idle connections of one participant. Thread-safe; the number of threads limits that of the connections."""

    def __init__(self, connect: Callable[[], Any]) -> None:
        self._connect = connect
        self._idle: dict[bool, deque[Connection]] = {False: deque(), True: deque()}
        """By whether they are for ``apply``. The last one is used first."""
        self._is_closed = False

    def run(self, step: Callable[[Connection], Result], *, is_for_apply: bool = False) -> Result:
        """Run an idempotent step on an idle connection, or on a new one if there is none or it has failed."""
        idle = self._idle[is_for_apply]
        try:
            connection = idle.pop()
        except IndexError:
            pass
        else:
            with suppress(Outage):
                return self._use(connection, idle, step)
        return self._use(self._open(is_for_apply=is_for_apply), idle, step)

    def _use(self, connection: Connection, idle: deque[Connection], step: Callable[[Connection], Result]) -> Result:
        try:
            return step(connection)
        except BaseException as error:
            if drivers.sqlstate(error).startswith(_LOST) or not _rolls_back(connection):
                connection.is_reusable = False
                self._drop_idle()  # each would delay one more request
                raise Outage(drivers.describe(error)) from None
            raise
        finally:
            if connection.is_reusable:
                idle.append(connection)
            else:
                connection.close()
            if self._is_closed:
                self._drop_idle()

    def _open(self, *, is_for_apply: bool) -> Connection:
        if self._is_closed:
            raise Outage("the node has closed")
        try:
            driver = self._connect()
        except Exception as error:  # noqa: BLE001 - of any driver
            raise Outage(drivers.describe(error), is_permanent=drivers.is_permanent(error)) from None
        connection = Connection(driver)
        try:
            connection.set_up(is_for_apply=is_for_apply)
        except Exception as error:
            connection.close()
            if isinstance(error, (ConfigurationError, Outage)):
                raise
            raise Outage(drivers.describe(error), is_permanent=drivers.is_permanent(error)) from None
        return connection

    def _drop_idle(self) -> None:
        for idle in self._idle.values():
            with suppress(IndexError):
                while True:
                    idle.pop().close()

    def close(self) -> None:
        """Close the idle connections. The others are closed when their steps end."""
        self._is_closed = True
        self._drop_idle()


def _rolls_back(connection: Connection) -> bool:
    """Roll back, and return whether the connection still works. Unlike the class of an error, any driver shows that."""
    try:
        connection.execute("ROLLBACK")
    except Exception:  # noqa: BLE001 - of any driver
        return False
    return True
