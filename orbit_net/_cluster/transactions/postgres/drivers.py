"""The differences between pg8000 and psycopg 3, and the cursor that ``apply`` gets on either."""

from __future__ import annotations

from functools import partial
from typing import TYPE_CHECKING, Any, Final, Self

from orbit_net._cluster.unusable import Unusable
from orbit_net.errors import ConfigurationError, OrbitError

if TYPE_CHECKING:
    from collections.abc import Callable, Iterator

ENDED: Final = "apply() has committed or rolled back: only the coordinator may end the transaction"
CLOSED: Final = "apply() must not close its connection, as a with block does: the participant owns it"
CONSTRAINT: Final = "23"
"""The SQLSTATE class of violated constraints."""
_PERMANENT: Final = ("28", "3D", "3F", "42")
"""SQLSTATE classes: invalid authorization, unknown database, unknown schema, and missing privileges."""
_PERMANENT_TEXTS: Final = (
    "authentication failed",
    "certificate verify failed",
    "does not exist",
    "no password supplied",
    "no pg_hba.conf entry",
    "no such database",
)
"""The same causes without a code: psycopg has none for a failure to connect, and PgBouncer has one for all errors."""
_NETWORK_ERRORS: Final = ("OperationalError", "InterfaceError")
"""The names that PEP 249 gives to the classes of a driver's own errors."""
_STATEMENTS: Final = frozenset({"callproc", "copy", "executemany", "stream"})
"""The methods of a cursor that send a statement, apart from ``execute``."""


class Misuse(ConfigurationError):
    """``apply`` has broken a rule. The text has no data, so the coordinator may get it."""


def sqlstate(error: BaseException) -> str:
    """Return the code of a server's error, also inside one of SQLAlchemy, or an empty string."""
    error = getattr(error, "orig", None) or error
    fields = error.args[0] if error.args else None
    code = fields.get("C") if isinstance(fields, dict) else getattr(error, "sqlstate", None)
    return code if isinstance(code, str) else ""


def constraint_of(error: BaseException) -> str:
    """Return the name of a violated constraint, or of the column for NOT NULL. The error's text may quote data."""
    error = getattr(error, "orig", None) or error
    if isinstance(fields := error.args[0], dict):
        return str(fields.get("n") or fields.get("c") or "")
    details = getattr(error, "diag", None)
    return str((details and (details.constraint_name or details.column_name)) or "")


def is_permanent(error: BaseException) -> bool:
    """Return whether a failure to connect needs a change of the program or of the database's configuration."""
    if any(text in describe(error) for text in _PERMANENT_TEXTS):
        return True
    if code := sqlstate(error):
        return code.startswith(_PERMANENT)
    if isinstance(error, (OrbitError, OSError)):
        return isinstance(error, Unusable)
    return not any(kind.__name__ in _NETWORK_ERRORS for kind in type(error).__mro__)


def describe(error: BaseException) -> str:
    """Return the cause of a failed connection. A text that could quote the connection string is left out."""
    error = getattr(error, "orig", None) or error
    fields = error.args[0] if error.args else None
    if code := sqlstate(error):
        text = fields.get("M", "") if isinstance(fields, dict) else str(error).partition("\n")[0]
        return f"{text} (SQLSTATE {code})"
    if isinstance(error, OrbitError):
        return str(error)
    if isinstance(error, OSError) and error.strerror:
        return error.strerror
    if error.__cause__ is not None:
        return describe(error.__cause__)
    if str(error).startswith(("connection failed:", "connection timeout", "consuming input failed:")):
        return str(error).partition("\n")[0]  # psycopg has parsed the string, and resolved its host
    if str(error).startswith(('missing "="', "invalid connection option", "invalid URI")):
        return "psycopg cannot parse the connection string, which starts with postgresql:// or has keyword=value pairs"
    return type(error).__name__


def as_text(value: object) -> object:
    """Decode a text that psycopg has left as bytes, as it does for the encoding SQL_ASCII."""
    return value.decode(errors="replace") if isinstance(value, bytes) else value


def announced_pid(driver: Any) -> int | None:
    """Return the process ID that the peer has announced, if it is known. A pooler makes one up."""
    if hasattr(driver, "info"):
        return int(driver.info.backend_pid)
    key = getattr(driver, "_backend_key_data", None)
    return int.from_bytes(key[:4]) if key else getattr(driver, "pid", None)


def chosen_isolation(driver: Any) -> str | None:
    """Return the isolation level that the program has set on a connection of psycopg, if any."""
    level = getattr(driver, "isolation_level", None)
    return None if level is None else str(level.name).lower().replace("_", " ")


def has_ended(driver: Any) -> bool:
    """Return whether the server has reported that no transaction is open."""
    if hasattr(driver, "info"):
        return bool(driver.info.transaction_status.name == "IDLE")
    return not getattr(driver, "_in_transaction", True)


class Guard:
    """Keeps the statements of ``apply`` from running after its transaction has ended, when each would commit.

    It replaces methods of one connection: ``cursor``, so that it also covers libraries that make their own cursors;
    psycopg's ``transaction``, which would begin and commit another transaction; and ``close``, whose use would look
    like an outage.
    """

    def __init__(self, driver: Any) -> None:
        if isinstance(getattr(driver.cursor, "__self__", None), Guard):
            raise ConfigurationError("connect() returned a connection that is in use: it must open a new one each time")
        self.driver = driver
        self.is_applying = self.was_closed = False
        self._plain_cursor: Callable[..., Any] = driver.cursor
        self._plain_close: Callable[[], None] = driver.close
        driver.cursor, driver.close = self.cursor, self._close
        if hasattr(driver, "transaction"):
            driver.transaction = partial(self.send, driver.transaction)

    def cursor(self, *args: Any, **options: Any) -> GuardedCursor:
        """Return a new cursor for the program."""
        return GuardedCursor(self._plain_cursor(*args, **options), self)

    def _close(self) -> None:
        if self.is_applying:
            self.was_closed = True  # no error yet: SQLAlchemy closes a connection that has failed
        else:
            self._plain_close()

    def own_cursor(self) -> Any:
        """Return a new cursor without the guard, whose rows are sequences."""
        if hasattr(self.driver, "row_factory"):
            return self._plain_cursor(row_factory=lambda cursor: tuple)
        return self._plain_cursor()

    def check(self) -> None:
        """Raise :class:`Misuse` unless the transaction of ``apply`` is open."""
        if not self.is_applying:
            raise Misuse("the cursor of apply() was used after that function had returned")
        if self.was_closed:
            raise Misuse(CLOSED)
        if has_ended(self.driver):
            raise Misuse(ENDED)

    def send(self, method: Callable[..., Any], *args: Any, **options: Any) -> Any:
        """Call a method of the driver that sends a statement, after :meth:`check`."""
        self.check()
        try:
            return method(*args, **options)
        except Exception as error:
            # Only pg8000 lacks the usual subclass, by which SQLAlchemy chooses its own.
            if type(error).__name__ == "DatabaseError" and sqlstate(error).startswith(CONSTRAINT):
                from pg8000.dbapi import IntegrityError  # type: ignore[import-untyped]  # noqa: PLC0415 - an extra

                raise IntegrityError(*error.args) from None
            raise


class GuardedCursor:
    """A driver's cursor, which asks its :class:`Guard` before each statement."""

    __slots__ = ("_cursor", "_guard")

    def __init__(self, cursor: Any, guard: Guard) -> None:
        object.__setattr__(self, "_cursor", cursor)
        object.__setattr__(self, "_guard", guard)

    @property
    def connection(self) -> Any:
        """The driver's connection."""
        return self._guard.driver

    def execute(self, *args: Any, **options: Any) -> Self:
        """Execute a statement, and return this cursor."""
        self._guard.send(self._cursor.execute, *args, **options)
        return self

    def __getattr__(self, name: str) -> Any:
        found = getattr(self._cursor, name)
        return partial(self._guard.send, found) if name in _STATEMENTS else found

    def __setattr__(self, name: str, value: object) -> None:
        setattr(self._cursor, name, value)

    def __iter__(self) -> Iterator[Any]:
        yield from self._cursor

    def __next__(self) -> Any:
        return next(self._cursor)

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self._cursor.close()
