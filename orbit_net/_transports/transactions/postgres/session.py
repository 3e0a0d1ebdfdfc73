"""One connection of a participant: the checks when it opens, and its own statements. These calls block."""

from __future__ import annotations

from contextlib import suppress
from typing import TYPE_CHECKING, Any, Final

from orbit_net._transports.common.postgres import backends, drivers, read_only, row_security, standby
from orbit_net._transports.common.postgres.errors import NOT_PERMITTED, cause_of, sqlstate
from orbit_net._transports.transactions.core.refusals import DatabaseDown
from orbit_net._transports.transactions.postgres import reset, triggers
from orbit_net._transports.transactions.postgres.format import CREATE, FORMAT, TABLE_LOCK
from orbit_net._transports.transactions.postgres.guard import Guard
from orbit_net.errors import ConfigurationError

if TYPE_CHECKING:
    from collections.abc import Sequence
    from threading import Event

_CHECK: Final = f"""
    SELECT pg_is_in_recovery() AS is_standby, current_setting('max_prepared_transactions')::int AS slots,
        now() = statement_timestamp() AS is_autocommit, pg_backend_pid() AS pid, quote_ident(current_user) AS role,
        {standby.LEVEL} AS level, {standby.IS_UNSAFE} AS is_unsafe,
        extract(epoch FROM current_setting('statement_timeout')::interval)::float8 AS statement_timeout
"""
_FIND_TABLE: Final = """
    SELECT relnamespace::regnamespace::text AS schema, obj_description(oid, 'pg_class') AS mark,
        has_table_privilege(oid, 'SELECT') AND has_table_privilege(oid, 'INSERT')
            AND has_table_privilege(oid, 'DELETE') AS is_permitted
    FROM pg_class WHERE oid = to_regclass('orbit_commits')
"""
_NOT_CREATED: Final = (NOT_PERMITTED, "3F000")
"""SQLSTATE codes: no privilege, and no schema in the search path."""


class Outage(DatabaseDown):
    """The database cannot be used for now, and a statement may or may not have run. Peers do not get the ``cause``."""

    def __init__(self, cause: str = "", *, is_permanent: bool = False) -> None:
        super().__init__("the participant's database is unavailable")
        self.cause = cause
        self.is_permanent = is_permanent


class Crowded(Outage):
    """The database is up, but has no free connection."""


class Connection:
    """A driver's connection in autocommit mode, so that the driver begins no transaction of its own.

    Attributes:
        table: The qualified name of ``orbit_commits``, since ``apply`` may change the search path.
        role: The quoted name of the role. Only the role that has prepared a transaction can finish it.
        before_apply: The statements that the driver needs in each transaction, each with its semicolon.
        before_prepare: The same for those that precede PREPARE TRANSACTION.
        isolation: The level that a transaction of the program would have on this connection.
        statement_timeout: That setting in seconds, or 0.
        synchronous: The statements that make the current transaction wait for the standby.
        fence_check: SQL for whether an operator has set the database read-only.
        find_hidden: The statements that check whether row-level security hides the rows of the table.
        is_direct: Whether the peer is the backend itself. A pooler would pass a session's settings on to others.
        has_unsafe_pool: Set for all connections of the participant once a server connection of its pooler has shown
            settings with which COMMIT PREPARED may not wait for the standby.
        was_denied: Whether it has met a transaction of another role. It then looks each owner up first, because
            PostgreSQL logs an error for each denial.
        runs_program: Whether an error may be caused by the program's SQL, and not only by the participant's own.
    """

    def __init__(self, driver: Any, has_unsafe_pool: Event) -> None:
        # The guard replaces methods, which the compiled connections of psycopg2 and sqlite3 do not allow.
        if not all(hasattr(driver, name) for name in ("cursor", "close", "autocommit", "__dict__")):
            with suppress(Exception):
                driver.close()
            kind = f"{type(driver).__module__}.{type(driver).__name__}".removeprefix("builtins.")
            raise ConfigurationError(
                f"connect() returned a {kind}; it must return a connection of pg8000.dbapi or psycopg"
            )
        self.guard = Guard(driver)
        self.tag = backends.new_tag()
        self.has_unsafe_pool = has_unsafe_pool
        self.table = self.role = self.isolation = self.synchronous = self.fence_check = ""
        self.find_hidden = self.before_apply = self.before_prepare = self._reset = ""
        self.statement_timeout = 0.0
        self.is_direct = self.was_denied = self.runs_program = False
        self.is_reusable = self.may_list_locks = True
        self._cursor = self.guard.own_cursor()
        self._notices: standby.Notices

    def set_up(
        self, abandoned: backends.Abandoned, custom_settings: Sequence[str] | None, *, is_for_apply: bool
    ) -> None:
        """Check the database, and create the table. Raises :class:`ConfigurationError` if a retry cannot help."""
        driver = self.guard.driver
        if getattr(driver, "prepare_threshold", None) == 0:
            driver.prepare_threshold = 1  # only after one run does psycopg know that it cannot prepare a text
        [(default_isolation,)] = self.rows("SHOW transaction_isolation")
        self.isolation = drivers.chosen_isolation(driver) or default_isolation
        if not driver.autocommit:
            driver.commit()  # connect() may have run SET
            driver.autocommit = True
        level = self._check_server()
        self.synchronous = standby.overrides(level, "LOCAL")
        self._notices = drivers.notices_of(driver)
        if not self.is_direct and hasattr(driver, "prepare_threshold"):
            driver.prepare_threshold = None  # a pooler's next server connection would lack the prepared statement
        abandoned.terminate(self.rows, backends.BY_COMMENT if self.is_direct else backends.BY_COMMENT_IN_POOLER)
        is_exempt = getattr(driver, "read_only", None) is False  # psycopg then says READ WRITE itself
        is_fenced, self.fence_check = (False, "false") if is_exempt else read_only.check_fence(self.rows)
        if is_for_apply and is_fenced:  # decisions go on, so that the database can be drained
            raise Outage(read_only.FENCED)
        self.table = self._find_table(is_fenced=is_fenced)
        if is_for_apply:
            self._set_up_for_apply(custom_settings)
        elif self.is_direct:
            self.execute(standby.overrides(level, "SESSION"))  # COMMIT PREPARED can follow no SET LOCAL

    def _set_up_for_apply(self, custom_settings: Sequence[str] | None) -> None:
        driver = self.guard.driver
        if not drivers.is_psycopg(driver):
            from orbit_net._transports.transactions.postgres import binding, reading  # noqa: PLC0415 - need pg8000

            reading.install(driver)
            binding.install(driver)
            self.before_apply = "SET LOCAL DateStyle = ISO; "  # this keeps the order of day and month for input
        self.before_prepare = triggers.before_prepare(self.rows, self.role, is_direct=self.is_direct)
        # This also stops a write that follows a ROLLBACK which the guard has not seen.
        always = {"default_transaction_read_only": "on"} if self.is_direct else {}
        self._reset = reset.statements(self.rows, custom_settings, always)
        if not self.is_direct and reset.UNLOCK in self._reset:
            # If PREPARE TRANSACTION fails, the pooler passes the session on without a reset.
            self.before_prepare += f"{reset.UNLOCK}; "
        self.execute(self._reset)

    def _check_server(self) -> str:
        """Check that the server can prepare and commit, and return the value of ``synchronous_commit`` to use."""
        [row] = self.rows(_CHECK)
        is_standby, slots, is_autocommit, pid, self.role, level, is_unsafe, statement_timeout = row
        self.statement_timeout = float(statement_timeout)  # the program may load it as a Decimal
        if is_standby:
            raise Outage(standby.IS_STANDBY)
        if not is_autocommit:  # it could prepare, but never commit
            raise ConfigurationError("connect() must return the driver's own connection: this one ignores autocommit")
        if not slots:
            raise ConfigurationError("max_prepared_transactions is 0: set it, such as to 100, and restart PostgreSQL")
        self.is_direct = pid == drivers.announced_pid(self.guard.driver)
        if is_unsafe and not self.is_direct:
            self.has_unsafe_pool.set()
        return str(level)

    def _find_table(self, *, is_fenced: bool) -> str:
        found = self.rows(_FIND_TABLE)
        if not found:  # IF NOT EXISTS alone needs the privilege to create it
            if is_fenced:
                raise Outage(read_only.FENCED)
            self._create_table()
            found = self.rows(_FIND_TABLE)
        [(schema, mark, is_permitted)] = found
        if mark is not None and mark.startswith("orbit_net format") and mark != FORMAT:
            raise ConfigurationError(f"the table orbit_commits has {mark!r}, which needs a newer release of orbit_net")
        if not is_permitted:
            raise ConfigurationError(
                f"a privilege is missing: GRANT SELECT, INSERT, DELETE ON orbit_commits TO {self.role}"
            )
        table = f"{schema}.orbit_commits"
        check = row_security.choose_check(self.rows, table)
        self.find_hidden = "; ".join(check)
        # Opening must not lock the table: a VACUUM FULL may be waiting for the votes that this connection finishes.
        _, cause = row_security.separate(self.rows(check[0]))
        if cause:
            raise ConfigurationError(cause)
        return table

    def _create_table(self) -> None:
        try:
            self.execute(f"SET LOCAL TRANSACTION READ WRITE; SELECT pg_advisory_xact_lock({TABLE_LOCK}); {CREATE}")
        except Exception as error:
            if sqlstate(error) not in _NOT_CREATED:
                raise
            raise ConfigurationError(
                f"the role {self.role} cannot create the table orbit_commits: {cause_of(error)}. Have an "
                f"administrator run: {CREATE}; GRANT SELECT, INSERT, DELETE ON orbit_commits TO {self.role}"
            ) from None

    def execute(self, statements: str) -> None:
        """Run statements without parameters, in one round trip."""
        self._cursor.execute(backends.commented(statements, self.tag))

    def execute_confirmed(self, statements: str) -> bool:
        """Run statements that end in a wait for the standby. Return False if that wait was cancelled."""
        self._notices.clear()
        self._cursor.execute(backends.commented(statements, self.tag))
        return not standby.was_cancelled(self._notices)

    def execute_with_reset(self, statements: str) -> bool:
        """Like :meth:`execute_confirmed`, and reset the session in the same round trip."""
        driver = self.guard.driver
        threshold = getattr(driver, "prepare_threshold", None)
        if threshold is None:
            return self.execute_confirmed(f"{statements}; {self._reset}")
        driver.prepare_threshold = None  # psycopg need not count this text, nor react to its DISCARD
        try:
            return self.execute_confirmed(f"{statements}; {self._reset}")
        finally:
            driver.prepare_threshold = threshold

    def rows_after_reset(self, query: str) -> list[tuple[Any, ...]]:
        """Roll back, reset the session, and return the last row of a query, all in one round trip."""
        statements = f"{self._reset}; {query}" if self._reset else query
        # In a failed transaction, pg8000 accepts only a text whose first word is ROLLBACK.
        return drivers.rows_of(self._cursor, f"ROLLBACK; {backends.commented(statements, self.tag)}")[-1:]

    def rows(self, statements: str) -> list[tuple[Any, ...]]:
        """Run statements without parameters in one round trip, and return the rows of all. One must be a query."""
        return drivers.rows_of(self._cursor, backends.commented(statements, self.tag))

    def close(self) -> None:
        """Close the connection. Never raises."""
        with suppress(Exception):
            self.guard.driver.close()
