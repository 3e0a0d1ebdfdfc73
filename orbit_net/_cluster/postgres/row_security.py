"""The rule that a table whose rows are hidden from the role is not taken for an empty one.

With row-level security and no policy for the role, a query returns no rows, and no error. Scripts that enable it on all
tables of a schema have that effect. A table with such a policy is accepted: it may rightly hide the rows of others.
"""

from __future__ import annotations

from typing import Final

_HIDDEN: Final = """
    SELECT 'hidden' AS kind, name::text, quote_ident(current_user) AS role
    FROM unnest(ARRAY[{tables}]) AS name
    WHERE row_security_active(name) AND NOT EXISTS (
        SELECT FROM pg_policy, unnest(polroles) AS one
        WHERE polrelid = name AND polpermissive AND polcmd IN ('*', 'r')
            AND CASE one WHEN 0 THEN true ELSE pg_has_role(one, 'USAGE') END
    )
"""


def hidden_among(*tables: str) -> str:
    """Return a query with the row ``('hidden', table, role)`` for each of these tables that has no policy for the role.

    Run it after a read, in the same transaction: the lock of that read keeps the result true for it.
    """
    names = (table.replace("\\", "\\\\").replace("'", "''") for table in tables)
    return _HIDDEN.format(tables=", ".join(f"to_regclass(E'{name}')" for name in names))


def remedy(table: str, role: str) -> str:
    """Return the cause and the remedy for a row of :func:`hidden_among`."""
    return (
        f"row-level security hides all rows of {table} from the role {role}. Have an administrator run: "
        f"CREATE POLICY orbit_net ON {table} TO {role} USING (true)"
    )
