"""The rule that a database which its operator has set read-only is in an outage.

Operators *fence* a database or a server with ``default_transaction_read_only``, as for a cutover. That setting is only
a default. The state store and the shared log leave it in force, so the server rejects their writes.

The participant has to say READ WRITE, which overrides it, and so checks the setting itself. There the same setting on a
login or a connection is no fence: it only requires that writers say READ WRITE.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Any, Final

if TYPE_CHECKING:
    from collections.abc import Callable

FENCED: Final = "the database is read-only: default_transaction_read_only is on"

_IS_ON: Final = "set_config('default_transaction_read_only', NULL, true)::boolean"
"""The setting without any SET of this session, so that a reload shows. This is far cheaper than ``pg_settings``."""
_IS_ON_IN_VIEW: Final = "(SELECT reset_val::boolean FROM pg_settings WHERE name = 'default_transaction_read_only')"
"""The same, for a role that may not call ``set_config``."""
_MAY_SET: Final = "SELECT has_function_privilege('set_config(text, text, boolean)', 'EXECUTE')"
_IS_ON_DATABASE: Final = """EXISTS (
    SELECT FROM pg_db_role_setting JOIN pg_database ON pg_database.oid = setdatabase, unnest(setconfig) AS one
    WHERE datname = current_database() AND setrole = 0 AND one ~* '^default_transaction_read_only=(on|t|y|1)'
)"""
"""The database's own setting, which that of a login hides."""
_SOURCE: Final = """
    SELECT setting::boolean, source IN ('user', 'database user', 'client', 'session')
    FROM pg_settings WHERE name = 'default_transaction_read_only'
"""


def check_fence(rows: Callable[[str], list[tuple[Any, ...]]]) -> tuple[bool, str]:
    """Return whether a new connection is fenced, and SQL for whether a later transaction of it is.

    ``rows`` runs a query on the connection, in autocommit mode.
    """
    check = _IS_ON if rows(_MAY_SET) == [(True,)] else _IS_ON_IN_VIEW
    if rows(f"SELECT current_setting('default_transaction_read_only')::boolean OR {check}") == [(False,)]:
        return False, check
    [(is_on, is_own)] = rows(_SOURCE)
    if not is_own:
        return is_on, check
    if not is_on:  # the connection has exempted itself
        return False, "false"
    return rows(f"SELECT {_IS_ON_DATABASE}") == [(True,)], _IS_ON_DATABASE
