"""The rule that a table whose rows are hidden from the role is not taken for an empty one.

With row-level security and no policy for the role, a query returns no rows, and no error. Scripts that enable it on all
tables of a schema have that effect. A table with such a policy is accepted: it may rightly hide the rows of others.

A role that may not read ``pg_policy`` learns from a query's plan whether it has a policy. A plan cannot be part of
another query, so that role checks its policies once for each connection.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Any, Final

if TYPE_CHECKING:
    from collections.abc import Callable, Iterable, Sequence

_MAY_READ_POLICIES: Final = "SELECT has_table_privilege('pg_policy', 'SELECT')"
_SECURED: Final = """
    SELECT 'hidden' AS kind, name::text, quote_ident(current_user) AS role
    FROM unnest(ARRAY[{tables}]::regclass[]) AS name WHERE row_security_active(name)
"""
_WITHOUT_POLICY: Final = """
    AND NOT EXISTS (
        SELECT FROM pg_policy, unnest(polroles) AS one
        WHERE polrelid = name AND polpermissive AND polcmd IN ('*', 'r')
            AND CASE one WHEN 0 THEN true ELSE pg_has_role(one, 'USAGE') END
    )
"""
_NO_ROWS: Final = "One-Time Filter: false"
"""The line of a plan that reads nothing. Plans are not translated."""


def hidden_among(*tables: str) -> str:
    """Return a query with a row for each of these tables that has no policy for the role.

    A row has ``'hidden'``, and then the arguments of :func:`remedy`. Run it after a read, in the same transaction: the
    lock of that read keeps the result true for it.
    """
    return _secured(tables) + _WITHOUT_POLICY


def choose_query(rows: Callable[[str], Sequence[Any]], *tables: str) -> str:
    """Return :func:`hidden_among` in a form that the role may run. ``rows`` runs a query on its connection."""
    [(may_read,)] = rows(_MAY_READ_POLICIES)
    if may_read:
        return hidden_among(*tables)
    return _secured([table for table in tables if not _has_policy(rows, table)])


def _has_policy(rows: Callable[[str], Sequence[Any]], table: str) -> bool:
    if not rows(f"SELECT 1 FROM ({_secured([table])}) AS secured"):
        return False
    return not any(line.strip() == _NO_ROWS for (line,) in rows(f"EXPLAIN SELECT FROM {table}"))


def _secured(tables: Iterable[str]) -> str:
    names = (table.replace("\\", "\\\\").replace("'", "''") for table in tables)
    return _SECURED.format(tables=", ".join(f"to_regclass(E'{name}')" for name in names))


def remedy(table: str, role: str) -> str:
    """Return the cause and the remedy for a row of :func:`hidden_among`."""
    return (
        f"row-level security hides all rows of {table} from the role {role}. Have an administrator run: "
        f"CREATE POLICY orbit_net ON {table} TO {role} USING (true)"
    )
