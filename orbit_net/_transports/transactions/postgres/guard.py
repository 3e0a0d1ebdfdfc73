"""The cursor that ``apply`` gets, and the rules that it enforces on either driver."""

from __future__ import annotations

import re
from functools import partial
from importlib import import_module
from typing import TYPE_CHECKING, Any, Final, Self

from orbit_net._transports.common.postgres.drivers import has_ended, is_psycopg, rows_of
from orbit_net._transports.common.postgres.errors import CONSTRAINT, sqlstate
from orbit_net._transports.common.postgres.reuse import Condition, examine
from orbit_net.errors import ConfigurationError

if TYPE_CHECKING:
    from collections.abc import Callable, Iterator

ENDED: Final = "apply() has committed or rolled back: only the coordinator may end the transaction"
CLOSED: Final = "apply() must not close its connection, as a with block does: the participant owns it"
_OUT_OF_STEP: Final = (
    "apply() has ignored an error of pg8000, as for a value that it cannot convert, which has broken the connection: "
    "check or convert the value first"
)
_STATEMENTS: Final = frozenset({"callproc", "copy", "executemany", "stream"})
"""The methods of a cursor that send a statement, apart from ``execute``."""
_ENDING_WORD: Final = re.compile("rollback|abort|commit", re.IGNORECASE)
_NOT_CODE: Final = re.compile(
    r"""--[^\n]*|/\*.*?\*/|\bE'(?:[^'\\]|\\.|'')*'|'[^']*'|"[^"]*"|(?<![\w$])(\$(?!\d)\w*\$).*?\1""",
    re.IGNORECASE | re.DOTALL,
)
"""Comments, strings and quoted names."""
_ENDING: Final = re.compile(
    r"(?:^|;)\s*(?:rollback|abort|commit)\b(?!\s+(?:(?:work|transaction)\s+)?to\b)", re.IGNORECASE
)


class Misuse(ConfigurationError):
    """``apply`` has broken a rule. The text has no data, so the coordinator may get it."""


def _ends_transaction(statements: Any) -> bool:
    """Return whether a text has a statement that ends the transaction. The server would go on with the next one."""
    if isinstance(statements, bytes):
        statements = statements.decode(errors="replace")
    if not isinstance(statements, str) or not _ENDING_WORD.search(statements):
        return False
    return bool(_ENDING.search(_NOT_CODE.sub(" ", statements)))


class Guard:
    """Keeps the statements of ``apply`` from running after its transaction has ended, when each would commit.

    It replaces methods of one connection: ``cursor``, so that it also covers libraries that make their own cursors;
    psycopg's ``transaction``, which would begin and commit another transaction; and ``close``, whose use would look
    like an outage.

    Attributes:
        misuse: The rule that the current ``apply`` has tried to break, if any. It may have caught the error.
        condition: The connection's condition after the last error of ``apply`` that pg8000 has raised by itself.
    """

    def __init__(self, driver: Any) -> None:
        if isinstance(getattr(driver.cursor, "__self__", None), Guard):
            raise ConfigurationError("connect() returned a connection that is in use: it must open a new one each time")
        self.driver = driver
        self.is_applying = False
        self.misuse = ""
        self.condition = Condition.IN_STEP
        self._plain_cursor: Callable[..., Any] = driver.cursor
        self._plain_close: Callable[[], None] = driver.close
        # A cycle: the program reaches the connection from a cursor, so its methods must lead back to the guard.
        driver.cursor = self.cursor
        driver.close = self._close
        if hasattr(driver, "transaction"):
            driver.transaction = partial(self.send, driver.transaction)

    def cursor(self, *args: Any, **options: Any) -> GuardedCursor:
        """Return a new cursor for the program."""
        return GuardedCursor(self._plain_cursor(*args, **options), self)

    def _close(self) -> None:
        if self.is_applying:
            self.misuse = CLOSED  # no error yet: SQLAlchemy closes a connection that has failed
        else:
            self._plain_close()

    def own_cursor(self) -> Any:
        """Return a new cursor without the guard, whose rows are sequences."""
        if hasattr(self.driver, "row_factory"):
            cursor = self._plain_cursor(row_factory=lambda cursor: tuple)
            if hasattr(cursor, "pgresult"):
                return cursor
            # A program's wrapper of the cursor has only the methods that the program needs.
            return import_module("psycopg").Cursor(self.driver, row_factory=lambda cursor: tuple)
        return self._plain_cursor()

    def check(self) -> None:
        """Raise :class:`Misuse` unless the transaction of ``apply`` is open."""
        if not self.is_applying:
            raise Misuse("the cursor of apply() was used after that function had returned")
        if self.misuse:
            raise Misuse(self.misuse)
        if self.condition is not Condition.IN_STEP:
            raise Misuse(_OUT_OF_STEP)
        if has_ended(self.driver):
            raise Misuse(ENDED)

    def _text_of(self, statement: Any) -> Any:
        """Return the text of a statement that psycopg composes, and anything else as it is."""
        return statement.as_string(self.driver) if hasattr(statement, "as_string") else statement

    def send(self, method: Callable[..., Any], *args: Any, **options: Any) -> Any:
        """Call a method of the driver that sends a statement, after :meth:`check`."""
        if args and _ends_transaction(self._text_of(args[0])):
            self.misuse = ENDED
        self.check()
        try:
            return method(*args, **options)
        except Exception as error:
            if not sqlstate(error) and not is_psycopg(self.driver):
                self.condition = examine(partial(rows_of, self.own_cursor()), rolls_back=False)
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
