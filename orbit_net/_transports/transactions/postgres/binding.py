"""Executes a statement with parameters on a connection of pg8000, and declares their types as psycopg does.

pg8000 declares none, so the server reads each parameter as the type that its place suggests. It then drops the offset
or the time of a ``datetime``, divides by ``Decimal(2)`` as by an integer, and takes bytes for their hexadecimal text.
So those types are always declared.

A number or a boolean is read exactly, or is rejected, unless the server takes it for text, or an integer for a float:
``greatest(9, 10)`` is then ``'9'``, and ``7 / abs(2)`` is 3.5. So its type is declared in those cases. If only text
fits there, as in a comparison with a text column, it stays text. A savepoint finds that out, once for each statement.
"""

from __future__ import annotations

import struct
from typing import TYPE_CHECKING, Any, Final

from pg8000 import converters  # type: ignore[import-untyped]
from pg8000.core import PARAMETER_DESCRIPTION, SYNC_MSG, Context  # type: ignore[import-untyped]
from pg8000.exceptions import DatabaseError, InterfaceError  # type: ignore[import-untyped]

from orbit_net._transports.common.postgres.errors import sqlstate
from orbit_net._transports.transactions.postgres.writing import UNTYPED, Writer

if TYPE_CHECKING:
    from collections.abc import Sequence

_UNNAMED: Final = b"\0"
_INTEGERS: Final = {converters.SMALLINT, converters.INTEGER, converters.BIGINT}
_SCALARS: Final = {converters.BOOLEAN, converters.FLOAT, *_INTEGERS}
_TEXTS: Final = {converters.TEXT, converters.VARCHAR, converters.CHAR}
_INVALID_STATEMENT: Final = "42"
"""The SQLSTATE class of a missing operator, function or cast."""
_MAX_KNOWN: Final = 256
"""Statements for which a connection remembers the result of the savepoint. Programs have few that need one."""


class Binder:
    """Replaces the method ``execute_unnamed`` of one connection. It needs two round trips, where pg8000 needs three."""

    def __init__(self, driver: Any) -> None:
        self._driver = driver
        self._writer = Writer(driver.py_types)
        self._inferred: tuple[int, ...] = ()
        self._accepted: dict[tuple[str, tuple[int, ...]], bool] = {}
        """Whether the server accepts a statement with these types."""
        # A cycle: the connection's cursors execute through the binder, which sends on that connection.
        driver.message_types[PARAMETER_DESCRIPTION] = self._on_description
        driver.execute_unnamed = self.execute

    def execute(self, statement: str, vals: Sequence[Any] = (), oids: Sequence[int] = (), stream: Any = None) -> Any:
        """Execute a statement, and return its context. ``oids`` are those of a cursor's ``setinputsizes()``."""
        converted = [self._writer.convert(value) for value in vals]
        declared = tuple(oids) or tuple(UNTYPED if oid in _SCALARS else oid for _, oid in converted)
        context = self._parse(statement, declared, stream)
        if not oids:
            wanted = self._wanted([oid for _, oid in converted])
            if wanted != declared:
                context = self._parse_again(statement, wanted, declared, stream)
        self._driver.send_BIND(_UNNAMED, [text for text, _ in converted])
        self._driver.send_EXECUTE()
        self._sync(context)
        return context

    def _wanted(self, oids: list[int]) -> tuple[int, ...]:
        """Return the types to declare, now that the server has reported those that it infers."""
        for index, (oid, inferred) in enumerate(zip(oids, self._inferred, strict=False)):
            is_misread = inferred in _TEXTS or (oid in _INTEGERS and inferred == converters.FLOAT)
            if oid in _SCALARS and not is_misread:
                oids[index] = UNTYPED
        return tuple(oids)

    def _parse_again(self, statement: str, wanted: tuple[int, ...], declared: tuple[int, ...], stream: Any) -> Any:
        is_accepted = self._accepted.pop((statement, wanted), None)  # an error discards it, as after a migration
        if is_accepted is None:
            is_accepted = self._try(statement, wanted)
        context = self._parse(statement, wanted if is_accepted else declared, stream)
        self._accepted[statement, wanted] = is_accepted
        if len(self._accepted) > _MAX_KNOWN:
            del self._accepted[next(iter(self._accepted))]
        return context

    def _try(self, statement: str, oids: tuple[int, ...]) -> bool:
        self._driver.execute_simple("SAVEPOINT orbit_types")
        try:
            self._parse(statement, oids, None)
        except DatabaseError as error:
            if not sqlstate(error).startswith(_INVALID_STATEMENT):
                raise
            self._driver.execute_simple("ROLLBACK TO orbit_types; RELEASE orbit_types")
            return False
        self._driver.execute_simple("RELEASE orbit_types")
        return True

    def _parse(self, statement: str, oids: tuple[int, ...], stream: Any) -> Any:
        context = Context(statement, stream=stream)
        self._driver.send_PARSE(_UNNAMED, statement, oids)
        self._driver.send_DESCRIBE_STATEMENT(_UNNAMED)
        self._sync(context)
        return context

    def _on_description(self, data: bytes, context: Any) -> None:
        self._inferred = struct.unpack_from(f"!{len(data) // 4}I", data, 2)

    def _sync(self, context: Any) -> None:
        """Send what is buffered, and handle the responses."""
        file = getattr(self._driver, "_sock", None)
        if file is None:
            raise InterfaceError("connection is closed")
        try:
            file.write(SYNC_MSG)
            file.flush()
        except OSError as error:
            raise InterfaceError("network error") from error  # as pg8000 reports it
        self._driver.handle_messages(context)


def install(driver: Any) -> None:
    """Make a connection of pg8000 execute its statements with parameters here."""
    Binder(driver.execute_unnamed.__self__)  # the program may have wrapped it
