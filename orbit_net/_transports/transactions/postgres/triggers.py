"""The rule that deferred triggers run as the role that ``apply`` has set, or the vote is NO.

A transaction is prepared as the connection's role, so that any process can finish it. But preparing fires the deferred
triggers, which before PostgreSQL 18 run as the role that is current then. So in a database that has such triggers:

- A direct connection prepares as the role of ``apply``, exactly as a COMMIT would.
- No connection of a pooler could finish that transaction, so there the triggers are fired first. That also ends the
  deferral for the rows that they write. So the vote is NO if they write to a table with deferrable constraints. Without
  ``track_counts``, which shows that, they may write nothing.

Each vote that has set a role scans ``pg_trigger``. That needs ``plpgsql``. If either is revoked, a direct connection
always prepares as the role of ``apply``, and one of a pooler refuses that role wherever there may be such triggers.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Any, Final

from orbit_net._transports.common.postgres.errors import cause_of

if TYPE_CHECKING:
    from collections.abc import Callable

WRONG_ROLE: Final = (
    "behind a pooler and before PostgreSQL 18, the deferred triggers of this transaction cannot run as the role that "
    "apply() has set: end apply() with SET CONSTRAINTS ALL IMMEDIATE and RESET ROLE, or connect directly"
)
_MARK: Final = "orbit_net cannot keep the role"
"""Identifies the error with which the statements refuse."""
_FACTS: Final = """
    SELECT quote_literal(current_user), current_setting('server_version_num')::int < 180000,
        CASE WHEN to_regproc('plpgsql_inline_handler') IS NOT NULL
            THEN has_language_privilege('public', 'plpgsql', 'USAGE') END,
        has_table_privilege('public', 'pg_catalog.pg_trigger', 'SELECT')
"""
_HAS_TRIGGERS: Final = "EXISTS (SELECT FROM pg_catalog.pg_trigger WHERE tgdeferrable AND NOT tgisinternal)"
"""Leaves out the triggers of foreign keys, which always run as the owner of their table."""
_DEFERRABLE_WRITES: Final = (
    "(SELECT sum(pg_stat_get_xact_tuples_inserted(tgrelid) + pg_stat_get_xact_tuples_updated(tgrelid) "
    "+ pg_stat_get_xact_tuples_deleted(tgrelid)) FROM pg_catalog.pg_trigger WHERE tgdeferrable)"
)
"""A counter that grows with each write to a table with deferrable constraints, also if that is rolled back."""
_DIRECT: Final = (
    "DO {quote} DECLARE r text := current_user; BEGIN SET ROLE {role}; "
    f"IF r <> {{literal}} THEN IF {_HAS_TRIGGERS} THEN EXECUTE 'SET LOCAL ROLE ' || quote_ident(r); "
    "END IF; END IF; END {quote}; "
)
_IN_POOLER: Final = (
    "SET LOCAL statement_timeout = 0; "  # it does not apply to the triggers of a COMMIT either
    f"DO {{quote}} DECLARE n numeric; BEGIN IF current_user <> {{literal}} THEN IF {_HAS_TRIGGERS} THEN "
    f"n := {_DEFERRABLE_WRITES}; "
    "BEGIN IF NOT current_setting('track_counts')::bool THEN SET LOCAL transaction_read_only = on; END IF; "
    "SET CONSTRAINTS ALL IMMEDIATE; "
    f"EXCEPTION WHEN read_only_sql_transaction THEN RAISE '{_MARK}'; "
    f"WHEN OTHERS THEN IF n = {_DEFERRABLE_WRITES} THEN RAISE; END IF; END; "
    f"IF n <> {_DEFERRABLE_WRITES} THEN RAISE '{_MARK}'; END IF; "
    "END IF; END IF; END {quote}; SET ROLE {role}; "
)


def before_prepare(rows: Callable[[str], list[tuple[Any, ...]]], role: str, *, is_direct: bool) -> str:
    """Return the statements that choose the role for PREPARE TRANSACTION, each with its semicolon.

    ``rows`` runs a query on a new connection, and ``role`` is the quoted name of its role.
    """
    [(literal, is_role_needed, has_language, may_list)] = rows(_FACTS)
    if not is_role_needed:
        return f"SET ROLE {role}; "
    if has_language and may_list:
        template = _DIRECT if is_direct else _IN_POOLER
        quote = f"${'o' * len(role)}$"  # too long to occur in the role's name
        return template.format(literal=literal, role=role, quote=quote)
    if is_direct:
        return ""
    has_triggers = _HAS_TRIGGERS if may_list else "true"
    return f"SELECT current_setting('{_MARK}') WHERE current_user <> {literal} AND {has_triggers}; SET ROLE {role}; "


def is_wrong_role(error: BaseException) -> bool:
    """Return whether those statements have refused the transaction."""
    return _MARK in cause_of(error)
