"""The rule that a table whose rows are hidden from the role is not taken for an empty one.

With row-level security and no policy for the role, a query returns no rows, and no error. Scripts that enable it on all
tables of a schema have that effect. A table with such a policy is accepted: it may rightly hide the rows of others.
A role that may not read the policies cannot tell, so it accepts only tables without row-level security.
"""

from __future__ import annotations

from typing import Final

MAY_READ_POLICIES: Final = "SELECT has_table_privilege('pg_policy', 'SELECT')"
_HIDDEN: Final = f"""
    SELECT 'hidden' AS kind, name::text, quote_ident(current_user) AS role, ({MAY_READ_POLICIES}) AS is_certain
    FROM unnest(ARRAY[{{tables}}]) AS name WHERE row_security_active(name)
"""
_WITHOUT_POLICY: Final = """
    AND NOT EXISTS (
        SELECT FROM pg_policy, unnest(polroles) AS one
        WHERE polrelid = name AND polpermissive AND polcmd IN ('*', 'r')
            AND CASE one WHEN 0 THEN true ELSE pg_has_role(one, 'USAGE') END
    )
"""


def hidden_among(*tables: str, may_read_policies: bool) -> str:
    """Return a query with a row for each of these tables that has no policy for the role.

    A row has ``'hidden'``, and then the arguments of :func:`remedy`. Run it after a read, in the same transaction: the
    lock of that read keeps the result true for it.
    """
    names = (table.replace("\\", "\\\\").replace("'", "''") for table in tables)
    query = _HIDDEN.format(tables=", ".join(f"to_regclass(E'{name}')" for name in names))
    return query + _WITHOUT_POLICY if may_read_policies else query


def remedy(table: str, role: str, is_certain: bool) -> str:
    """Return the cause and the remedy for a row of :func:`hidden_among`."""
    if not is_certain:
        return (
            f"{table} has row-level security, and the role {role} cannot check its policies. Have an administrator "
            f"run: GRANT SELECT ON pg_policy TO {role}"
        )
    return (
        f"row-level security hides all rows of {table} from the role {role}. Have an administrator run: "
        f"CREATE POLICY orbit_net ON {table} TO {role} USING (true)"
    )
