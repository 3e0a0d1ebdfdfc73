"""The statements that return a session to its state after connecting, whatever ``apply`` has done to it.

PREPARE TRANSACTION keeps a SET as a COMMIT does, and not even a ROLLBACK releases a session's advisory locks. The reset
follows either in the same message. So it costs no round trip, and a pooler cannot pass the session on before it.

RESET ALL also removes what ``connect()`` or a pooler has set, so that is set again. But PostgreSQL lists no custom
setting, such as ``app.region``: it can only be queried by its name. So a program whose ``connect()`` runs statements
has to name those in ``custom_settings``.
"""

from __future__ import annotations

import re
from typing import TYPE_CHECKING, Any, Final

from orbit_net._transports.common.postgres.errors import NOT_PERMITTED, sqlstate
from orbit_net.errors import ConfigurationError

if TYPE_CHECKING:
    from collections.abc import Callable, Sequence

    Rows = Callable[[str], list[tuple[Any, ...]]]

UNLOCK: Final = "SELECT pg_catalog.pg_advisory_unlock_all()"
_MAY_UNLOCK: Final = "has_function_privilege('pg_advisory_unlock_all()', 'EXECUTE')"
_IDENTITY: Final = f"SELECT quote_ident(session_user), quote_ident(current_user), {_MAY_UNLOCK}"
_LISTED: Final = "SELECT name, setting FROM pg_settings WHERE source = 'session' AND NOT name ^@ 'transaction_'"
_NAME_LISTS: Final = ("search_path", "temp_tablespaces", "local_preload_libraries", "session_preload_libraries")
"""The settings for which SET would take a single string as a single name."""
_NAME: Final = re.compile(r'"((?:[^"]|"")*)"|([^,\s]+)')


def refuse_unnamed(rows: Rows, pid: int | None) -> None:
    """Refuse a ``connect()`` that has run a statement in the new session ``pid``. ``rows`` runs in another session."""
    if pid and rows(f"SELECT 1 FROM pg_stat_get_activity(NULL) WHERE pid = {pid} AND query !~ '^(<.*>)?$'"):
        raise ConfigurationError(
            "connect() runs statements, and a custom setting that they make would be lost when the session is reset. "
            "Name each one in PostgresParticipant(..., custom_settings=['app.region']), or pass custom_settings=[]"
        )


def statements(rows: Rows, custom: Sequence[str] | None, always: dict[str, str]) -> str:
    """Return the reset to a session's current state.

    Args:
        rows: Runs a query in the session.
        custom: The names of the custom settings to keep. None if ``connect()`` runs no statement.
        always: Settings to add.
    """
    [(login, role, may_unlock)] = rows(_IDENTITY)
    settings = _listed(rows, is_needed=custom is not None) | _custom(rows, custom or ()) | always
    # The role comes last: it may lack the right to change a setting that the login has changed.
    parts = [f"SET SESSION AUTHORIZATION {login}", "RESET ALL"]
    parts += [_set(name, value) for name, value in settings.items()]
    parts += [f"SET ROLE {role}", "DISCARD SEQUENCES"]
    if may_unlock:
        parts.append(UNLOCK)
    return "; ".join(parts)


def _listed(rows: Rows, *, is_needed: bool) -> dict[str, str]:
    try:
        return dict(rows(_LISTED))
    except Exception as error:
        if sqlstate(error) != NOT_PERMITTED:
            raise
    if is_needed:
        raise ConfigurationError(
            "the settings that connect() has made cannot be read: grant the role SELECT on pg_settings, or make them "
            "with ALTER ROLE"
        )
    return {}


def _custom(rows: Rows, names: Sequence[str]) -> dict[str, str]:
    if not names:
        return {}
    array = ", ".join(map(_literal, names))
    found = rows(f"SELECT name, current_setting(name, true) FROM unnest(ARRAY[{array}]) AS name")
    return {name: value for name, value in found if value is not None}


def _set(name: str, value: str) -> str:
    items = [value]
    if name in _NAME_LISTS:
        items = [quoted.replace('""', '"') or plain.lower() for quoted, plain in _NAME.findall(value)] or [""]
    return f'SET "{name}" = {", ".join(map(_literal, items))}'


def _literal(text: str) -> str:
    escaped = text.replace("\\", "\\\\").replace("'", "''")
    return f"E'{escaped}'"
