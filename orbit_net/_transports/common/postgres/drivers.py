"""The differences between the DB-API connections of pg8000 and psycopg 3. It imports neither."""

from __future__ import annotations

from collections import deque
from typing import TYPE_CHECKING, Any, Final

if TYPE_CHECKING:
    from orbit_net._transports.common.postgres.standby import Notices

_KEPT_NOTICES: Final = 100
"""As many as pg8000 keeps."""


def is_psycopg(driver: Any) -> bool:
    """Return whether a connection is of psycopg, and not of pg8000."""
    return hasattr(driver, "info")


def rows_of(cursor: Any, statements: str) -> list[tuple[Any, ...]]:
    """Run statements without parameters in one round trip, and return the rows of all. One must be a query."""
    cursor.execute(statements)
    if not hasattr(cursor, "pgresult"):
        return list(map(tuple, cursor.fetchall()))
    rows = []
    while True:
        if cursor.pgresult.nfields:
            rows += [tuple(map(_as_text, row)) for row in cursor.fetchall()]
        if not cursor.nextset():
            return rows


def _as_text(value: object) -> object:
    """Decode a text that psycopg has left as bytes, as it does for the encoding SQL_ASCII."""
    return value.decode(errors="replace") if isinstance(value, bytes) else value


def notices_of(driver: Any) -> Notices:
    """Return the connection's latest notices, in pg8000's form. Those of psycopg have only the routine's name."""
    if not is_psycopg(driver):
        return driver.notices  # type: ignore[no-any-return]
    notices: Notices = deque(maxlen=_KEPT_NOTICES)
    driver.add_notice_handler(lambda notice: notices.append({b"R": (notice.source_function or "").encode()}))
    return notices


def announced_pid(driver: Any) -> int | None:
    """Return the process ID that the peer has announced, if it is known. A pooler makes one up."""
    if is_psycopg(driver):
        return int(driver.info.backend_pid)
    key = getattr(driver, "_backend_key_data", None)
    return int.from_bytes(key[:4]) if key else getattr(driver, "pid", None)


def chosen_isolation(driver: Any) -> str | None:
    """Return the isolation level that the program has set on a connection of psycopg, if any."""
    level = getattr(driver, "isolation_level", None)
    return None if level is None else str(level.name).lower().replace("_", " ")


def has_ended(driver: Any) -> bool:
    """Return whether the server has reported that no transaction is open."""
    if is_psycopg(driver):
        return bool(driver.info.transaction_status.name == "IDLE")
    return not getattr(driver, "_in_transaction", True)
