"""The rule that a table whose rows are hidden from the role is not taken for an empty one.

With row-level security and no policy for the role, a query returns no rows, and no error. Scripts that enable it on all
tables of a schema have that effect. A table with such a policy is accepted: it may rightly hide the rows of others.

A role that may not read ``pg_policy`` learns from a query's plan whether it has a policy. Planning locks the table, so
it is limited to those that were secured when the check was chosen. A table that is secured later counts as hidden until
the check is chosen again, which a new connection does.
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
_PLAN: Final = "- Plan:"
"""The start of a plan in YAML, which is a single row. Plans are not translated."""
_SCAN: Final = "Relation Name:"
"""Marks a plan that reads a table. Without a policy, it reads none."""


def check_of(*tables: str) -> list[str]:
    """Return the statements that find which of these tables have no policy for the role.

    Run them after a read, in the same transaction: the lock of that read keeps the result true for it. Then pass the
    rows to :func:`separate`.
    """
    return [_secured(tables) + _WITHOUT_POLICY]


def choose_check(rows: Callable[[str], Sequence[Any]], *tables: str) -> list[str]:
    """Return :func:`check_of` in a form that the role may run. ``rows`` runs a query on its connection.

    The first statement locks no table, and can also run alone. It then misses those whose plan is needed.
    """
    [(may_read,)] = rows(_MAY_READ_POLICIES)
    if may_read:
        return check_of(*tables)
    secured = [table for table in tables if rows(f"SELECT 1 FROM ({_secured([table])}) AS secured")]
    statements = [_secured(table for table in tables if table not in secured)]
    for table in secured:
        statements += f"EXPLAIN (FORMAT YAML) SELECT FROM {table}", _secured([table])
    return statements


def separate(rows: Iterable[Any]) -> tuple[list[Any], str | None]:
    """Return the rows that are not those of the check, and for a hidden table the cause and the remedy."""
    others, cause, has_policy = [], None, False
    for row in rows:
        if isinstance(row[0], str) and row[0].startswith(_PLAN):
            has_policy = _SCAN in row[0]  # for the table in the next row
        elif row[0] != "hidden":
            others.append(row)
        elif not has_policy:
            cause = cause or _remedy(*row[1:])
    return others, cause


def _secured(tables: Iterable[str]) -> str:
    names = (table.replace("\\", "\\\\").replace("'", "''") for table in tables)
    return _SECURED.format(tables=", ".join(f"to_regclass(E'{name}')" for name in names))


def _remedy(table: str, role: str) -> str:
    return (
        f"row-level security hides all rows of {table} from the role {role}. Have an administrator run: "
        f"CREATE POLICY orbit_net ON {table} TO {role} USING (true)"
    )
