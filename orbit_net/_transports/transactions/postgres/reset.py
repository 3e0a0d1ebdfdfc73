"""The statements that return a session to its state after connecting, whatever ``apply`` has done to it.

PREPARE TRANSACTION keeps a SET as a COMMIT does, and not even a ROLLBACK releases a session's advisory locks. The reset
follows either in the same message. So it costs no round trip, and a pooler cannot pass the session on before it.

RESET ALL also removes what ``connect()`` or a pooler has set, so that is set again. But PostgreSQL lists no custom
setting, such as ``app.region``: it can only be queried by its name. And a driver does not record its statements. So
:func:`watching` collects those that ``connect()`` executes, and each dotted name in them is queried.
"""

from __future__ import annotations

import re
import sys
from contextlib import contextmanager, suppress
from typing import TYPE_CHECKING, Any, Final

from orbit_net._transports.common.postgres.errors import NOT_PERMITTED, sqlstate
from orbit_net.errors import ConfigurationError

if TYPE_CHECKING:
    from collections.abc import Callable, Iterator, Sequence
    from types import FrameType

    Rows = Callable[[str], list[tuple[Any, ...]]]

UNLOCK: Final = "SELECT pg_catalog.pg_advisory_unlock_all()"
_MAY_UNLOCK: Final = "has_function_privilege('pg_advisory_unlock_all()', 'EXECUTE')"
_IDENTITY: Final = f"SELECT quote_ident(session_user), quote_ident(current_user), {_MAY_UNLOCK}"
_LISTED: Final = "SELECT name, setting FROM pg_settings WHERE source = 'session' AND NOT name ^@ 'transaction_'"
_SETTING_FUNCTIONS: Final = """
    SELECT prosrc FROM pg_proc
    WHERE pronamespace <> 'pg_catalog'::regnamespace AND prosrc ~* 'set_config|set[[:space:]][^=;]*[.]'
"""
"""The sources of the functions that ``connect()`` may have called to change a custom setting."""
_CUSTOM_NAME: Final = re.compile(r"[^\W\d][\w$]*(?:\.[^\W\d][\w$]*)+")
_NAME_LISTS: Final = ("search_path", "temp_tablespaces", "local_preload_libraries", "session_preload_libraries")
"""The settings for which SET would take a single string as a single name."""
_NAME: Final = re.compile(r'"((?:[^"]|"")*)"|([^,\s]+)')


@contextmanager
def watching(texts: list[str]) -> Iterator[None]:
    """Add the statements and the parameters that this thread passes to a driver's ``execute`` to ``texts``."""

    def on_event(frame: FrameType, event: str, _: object) -> None:
        if event == "call" and frame.f_code.co_name.startswith("execute"):
            with suppress(Exception):  # it would be raised in the program
                texts.extend(_texts_in(list(frame.f_locals.values())))

    former: Any = sys.getprofile()
    sys.setprofile(on_event)
    try:
        yield
    finally:
        if hasattr(former, "enable"):  # cProfile
            former.enable()
        else:
            sys.setprofile(former)


def _texts_in(value: Any) -> Iterator[str]:
    if isinstance(value, str):
        yield value
    elif isinstance(value, bytes):
        yield value.decode(errors="replace")
    elif isinstance(value, dict):
        yield from _texts_in(list(value.values()))
    elif isinstance(value, (list, tuple)):
        for item in value:
            yield from _texts_in(item)
    elif hasattr(type(value), "as_string"):  # a statement that psycopg composes
        yield value.as_string(None)


def statements(rows: Rows, executed: Sequence[str], always: dict[str, str]) -> str:
    """Return the reset to a session's current state.

    Args:
        rows: Runs a query in the session.
        executed: The texts from :func:`watching`.
        always: Settings to add.
    """
    [(login, role, may_unlock)] = rows(_IDENTITY)
    settings = _listed(rows, executed) | _custom(rows, executed) | always
    # The role comes last: it may lack the right to change a setting that the login has changed.
    parts = [f"SET SESSION AUTHORIZATION {login}", "RESET ALL"]
    parts += [_set(name, value) for name, value in settings.items()]
    parts += [f"SET ROLE {role}", "DISCARD SEQUENCES"]
    if may_unlock:
        parts.append(UNLOCK)
    return "; ".join(parts)


def _listed(rows: Rows, executed: Sequence[str]) -> dict[str, str]:
    try:
        return dict(rows(_LISTED))
    except Exception as error:
        if sqlstate(error) != NOT_PERMITTED:
            raise
    if executed:
        raise ConfigurationError(
            "the settings that connect() has made cannot be read: grant the role SELECT on pg_settings, or make them "
            "with ALTER ROLE"
        )
    return {}


def _custom(rows: Rows, executed: Sequence[str]) -> dict[str, str]:
    if not executed:
        return {}
    texts = list(executed)
    if rows("SELECT has_table_privilege('pg_catalog.pg_proc', 'SELECT')") == [(True,)]:
        texts += [source for (source,) in rows(_SETTING_FUNCTIONS)]
    names = sorted(set(_CUSTOM_NAME.findall(" ".join(texts).replace('"', ""))))
    array = ", ".join(map(_literal, names))
    # An extension's settings are listed, and some cannot be read or set.
    found = rows(
        f"SELECT name, current_setting(name, true) FROM unnest(ARRAY[{array}]::text[]) AS name "
        "WHERE lower(name) NOT IN (SELECT lower(name) FROM pg_settings)"
    )
    return {name: value for name, value in found if value is not None}


def _set(name: str, value: str) -> str:
    items = [value]
    if name in _NAME_LISTS:
        items = [quoted.replace('""', '"') or plain.lower() for quoted, plain in _NAME.findall(value)] or [""]
    return f'SET "{name}" = {", ".join(map(_literal, items))}'


def _literal(text: str) -> str:
    escaped = text.replace("\\", "\\\\").replace("'", "''")
    return f"E'{escaped}'"
