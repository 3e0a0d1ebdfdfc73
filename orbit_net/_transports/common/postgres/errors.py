"""The errors of PostgreSQL and its drivers: their codes, which of them are outages, and their texts without secrets."""

from __future__ import annotations

import ssl
from typing import Final

from orbit_net._transports.common.unusable import Unusable
from orbit_net.errors import OrbitError, StorageError

CONSTRAINT: Final = "23"
"""The SQLSTATE class of violated constraints."""
NOT_SUPPORTED: Final = "0A000"
READ_ONLY: Final = "25006"
FAILED_TRANSACTION: Final = "25P02"
NOT_PERMITTED: Final = "42501"
LOCK_NOT_AVAILABLE: Final = "55P03"
CANCELLED: Final = "57014"
"""The SQLSTATE for a statement that has exceeded ``statement_timeout``, or was cancelled."""
LOST: Final = ("08", "57P")
"""SQLSTATE classes: a failed connection, also behind a pooler, and a server that is stopping."""
OF_THE_SERVER: Final = ("08", "25", "40003", "53", "57", "58")
"""SQLSTATEs that no row causes: the connection, read-only mode, an unknown outcome, resources, the operator, I/O."""
_PERMANENT: Final = ("28", "3D", "3F", "42")
"""SQLSTATE classes: invalid authorization, unknown database, unknown schema, and missing privileges or tables."""
_PERMANENT_IN_POOLER: Final = ("authentication failed", "no such ", "unsupported startup parameter", "SSL required")
"""PgBouncer reports every error as SQLSTATE 08P01, so only the text identifies these."""
_TOO_MANY_CONNECTIONS: Final = "53300"
_LIMIT_TEXTS: Final = ("too many c", "remaining connection slots")
_PERMANENT_TEXTS: Final = (
    "authentication failed",
    "certificate verify failed",
    "does not exist",
    "no password supplied",
    "no pg_hba.conf entry",
    "no such database",
)
"""Such causes on a program's own connection, where psycopg has no code for a failure to connect."""
_NETWORK_ERRORS: Final = ("OperationalError", "InterfaceError")
"""The names that PEP 249 gives to the classes of a driver's own errors."""
_END_OF_STREAM: Final = "network error"
"""pg8000's text for a connection that the server has closed."""


def _unwrapped(error: BaseException) -> BaseException:
    """Return the driver's error inside one of SQLAlchemy."""
    return getattr(error, "orig", None) or error


def _field(error: BaseException, key: str, attribute: str) -> str:
    """Return a field of a server's error by its key in pg8000 or its attribute in psycopg, or an empty string."""
    error = _unwrapped(error)
    fields = error.args[0] if error.args else None
    value = fields.get(key) if isinstance(fields, dict) else getattr(getattr(error, "diag", None), attribute, None)
    return value if isinstance(value, str) else ""


def sqlstate(error: BaseException) -> str:
    """Return the code of an error that the server sent, or an empty string."""
    code = getattr(_unwrapped(error), "sqlstate", None)
    return code if isinstance(code, str) else _field(error, "C", "sqlstate")


def routine_of(error: BaseException) -> str:
    """Return the server's function that has raised an error. Unlike the text, its name is not translated."""
    return _field(error, "R", "source_function")


def constraint_of(error: BaseException) -> str:
    """Return the name of a violated constraint, or of the column for NOT NULL. The error's text may quote data."""
    return _field(error, "n", "constraint_name") or _field(error, "c", "column_name")


def _server_text(error: BaseException) -> str:
    """Return only the primary message and the code: the details can quote stored data."""
    text = _field(error, "M", "message_primary") or str(_unwrapped(error)).partition("\n")[0]
    return f"{text} (SQLSTATE {sqlstate(error)})"


def describe(error: BaseException) -> tuple[type[StorageError], str]:
    """Return the class and the cause to report for an error of the server, or of one of this package's connections."""
    if code := sqlstate(error):
        text = _server_text(error)
        is_rejected_by_pooler = code == "08P01" and any(part in text for part in _PERMANENT_IN_POOLER)
        return Unusable if code.startswith(_PERMANENT) or is_rejected_by_pooler else StorageError, text
    cause = error.__cause__ or error
    if isinstance(cause, ssl.SSLError) and "unknown ca" in str(cause):
        return StorageError, f"the server does not trust the CA of the client certificate (sslcert): {cause}"
    kind = Unusable if isinstance(cause, (Unusable, ssl.SSLCertVerificationError)) else StorageError
    return kind, "closed by the server" if str(cause) == _END_OF_STREAM else str(cause) or type(cause).__name__


def cause_of(error: BaseException) -> str:
    """Return why a program's own connection has failed. A text that could quote its connection string is left out."""
    error = _unwrapped(error)
    if sqlstate(error):
        return _server_text(error)
    if isinstance(error, OrbitError):
        return str(error)
    if isinstance(error, OSError) and error.strerror:
        return error.strerror
    if error.__cause__ is not None:
        return cause_of(error.__cause__)
    if str(error) == _END_OF_STREAM:
        return "closed by the server"
    if str(error).startswith(("connection failed:", "connection timeout", "consuming input failed:")):
        return str(error).partition("\n")[0]  # psycopg has parsed the string, and resolved its host
    if str(error).startswith(('missing "="', "invalid connection option", "invalid URI")):
        return "psycopg cannot parse the connection string, which starts with postgresql:// or has keyword=value pairs"
    return type(error).__name__


def is_at_connection_limit(error: BaseException) -> bool:
    """Return whether a server, a database or a role has no free connection. psycopg reports no code for that."""
    return sqlstate(error) == _TOO_MANY_CONNECTIONS or any(text in cause_of(error) for text in _LIMIT_TEXTS)


def is_permanent(error: BaseException) -> bool:
    """Return whether a program's failure to connect needs a change of that program or of the database."""
    if any(text in cause_of(error) for text in _PERMANENT_TEXTS):
        return True
    if code := sqlstate(error):
        return code.startswith(_PERMANENT)
    if isinstance(error, (OrbitError, OSError)):
        return isinstance(error, Unusable)
    return not is_of_network(error)


def is_of_network(error: BaseException) -> bool:
    """Return whether a driver has raised an error for its connection, and not for a value or a wrong call."""
    return isinstance(error, OSError) or any(kind.__name__ in _NETWORK_ERRORS for kind in type(error).__mro__)
