"""The SQL of the steps that wait for no row: decisions, and the queries for a transaction's state. These calls block.

One actor's part of a transaction is one prepared transaction, which inserts its own name into ``orbit_commits``. So the
database alone knows the state: prepared, committed, or neither.

A state that is only read may not have reached the synchronous standby. So it is reported as a vote or as a decision
only after a write of its own.

The statements of a step are one text without parameters, which takes one round trip with any driver. They contain only
numbers, quoted identifiers and the names of transactions, which need no escaping.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

from orbit_net._transports.common.postgres import row_security, standby
from orbit_net._transports.common.postgres.errors import NOT_PERMITTED, sqlstate
from orbit_net._transports.transactions.core.messages import StateKind
from orbit_net._transports.transactions.postgres.connections import Replace
from orbit_net._transports.transactions.postgres.format import common_prefix
from orbit_net._transports.transactions.postgres.session import Outage
from orbit_net.errors import InvocationFailed

if TYPE_CHECKING:
    from orbit_net._transports.transactions.postgres.session import Connection

_TABLE_WAIT: Final = 250
"""Milliseconds for the lock on ``orbit_commits``. A VACUUM FULL that has requested the table waits for the prepared
transactions, whose decisions need these connections. PostgreSQL cannot see that deadlock."""
_OWN: Final = f"SET LOCAL TRANSACTION ISOLATION LEVEL READ COMMITTED READ WRITE; SET LOCAL lock_timeout = {_TABLE_WAIT}"
"""The start of each text. A standby, to which a pooler may have switched, rejects READ WRITE."""
_PREPARED: Final = "FROM pg_prepared_xacts WHERE database = current_database()"
_UNDEFINED: Final = "42704"
"""The SQLSTATE for a name that is not prepared."""
_BUSY: Final = "55000"
"""The SQLSTATE for a prepared transaction that another connection is finishing."""


class ForeignRole(InvocationFailed):
    """Another role has prepared a transaction. Peers do not get the ``remedy``."""

    def __init__(self, remedy: str = "") -> None:
        super().__init__("the participant's database role may not finish the transaction")
        self.remedy = remedy


def wait_for_standby(connection: Connection) -> None:
    """If there is a synchronous standby, commit a write without effect. That waits until it has all before it."""
    name = "'sync/' || pg_backend_pid()"
    write = (
        f"INSERT INTO {connection.table} (name) SELECT {name} WHERE {standby.HAS_STANDBY}; "
        f"DELETE FROM {connection.table} WHERE name = {name}"
    )
    if not connection.execute_confirmed(f"{_OWN}; {connection.synchronous}; {write}"):
        raise Outage(standby.NOT_CONFIRMED)


def _is_prepared(connection: Connection, condition: str) -> bool:
    return bool(connection.rows(f"{_OWN}; SELECT 1 {_PREPARED} AND {condition}"))


def _has_committed(connection: Connection, condition: str) -> bool:
    query = f"SELECT 'found' FROM {connection.table} WHERE {condition} LIMIT 1"
    found, cause = row_security.separate(connection.rows(f"{_OWN}; {query}; {connection.find_hidden}"))
    if cause and not found:
        raise Replace(cause)  # its check may be blind to a new policy
    return bool(found)


def state(connection: Connection, name: str) -> StateKind | None:
    """Return PREPARED, COMMITTED or None. A single query could miss a transaction that commits after its snapshot."""
    if _is_prepared(connection, f"gid = '{name}'"):
        return StateKind.PREPARED
    return StateKind.COMMITTED if _has_committed(connection, f"name = '{name}'") else None


def state_of_any(connection: Connection, name: str) -> StateKind | None:
    """Return COMMITTED if any actor has committed the transaction of ``name``, or else PREPARED or None."""
    prefix = common_prefix(name)
    is_prepared = _is_prepared(connection, f"starts_with(gid, '{prefix}')")
    if _has_committed(connection, f"name BETWEEN '{prefix}' AND '{prefix}~'"):
        return StateKind.COMMITTED
    return StateKind.PREPARED if is_prepared else None


def finish(connection: Connection, name: str, *, commit: bool) -> bool:
    """Commit or roll back a prepared transaction, and return whether it has committed, now or earlier."""
    statement = f"{'COMMIT' if commit else 'ROLLBACK'} PREPARED '{name}'"
    try:
        is_confirmed = _execute_as_owner(connection, statement, name)
    except Exception as error:
        if sqlstate(error) not in (_UNDEFINED, _BUSY):
            raise
        found = state(connection, name)
        if found is StateKind.PREPARED:
            [(has_standby,)] = connection.rows(f"SELECT {standby.HAS_STANDBY}")
            hint = ", and may be waiting for the synchronous standby" if has_standby else ""
            raise InvocationFailed(f"another connection is preparing or finishing the transaction{hint}") from None
        wait_for_standby(connection)
        return found is StateKind.COMMITTED
    if not is_confirmed or connection.has_unsafe_pool.is_set():
        wait_for_standby(connection)
    return commit


def _execute_as_owner(connection: Connection, statement: str, name: str) -> bool:
    """Finish a transaction, if necessary as the role that has prepared it. Return whether the wait was completed."""
    if not connection.was_denied:
        try:
            return connection.execute_confirmed(statement)
        except Exception as error:
            if sqlstate(error) != NOT_PERMITTED:
                raise
        connection.was_denied = True
    owner = "quote_ident(owner), quote_ident(session_user), pg_has_role(session_user, owner, 'MEMBER')"
    found = connection.rows(f"SELECT {owner} {_PREPARED} AND gid = '{name}'")
    if not found or found[0][0] == connection.role:  # one that another process has finished fails as any unknown name
        return connection.execute_confirmed(statement)
    [(owner, login, is_member)] = found
    if not (is_member and connection.is_direct and _switch_role(connection, owner)):
        raise ForeignRole(_remedy(connection, statement, owner, login))
    try:
        return connection.execute_confirmed(statement)
    finally:
        connection.execute(f"SET ROLE {connection.role}")


def _switch_role(connection: Connection, role: str) -> bool:
    try:
        connection.execute(f"SET ROLE {role}")
    except Exception as error:
        if sqlstate(error) != NOT_PERMITTED:  # from PostgreSQL 16, a membership may lack the option SET
            raise
        return False
    return True


def _remedy(connection: Connection, statement: str, owner: str | None, login: str) -> str:
    if owner is None:
        return f"the role that has prepared it was dropped. Have a superuser run: {statement}"
    cause = f"only the role {owner}, which has prepared it, may finish it"
    if connection.is_direct:
        return f"{cause}, and {login} may not switch to that role. Have an administrator run: GRANT {owner} TO {login}"
    return (
        f"{cause}, and a role cannot be switched behind a pooler. Have an administrator connect directly, and run: "
        f"SET ROLE {owner}; and then: {statement}"
    )


def list_prepared(connection: Connection) -> dict[str, float]:
    """Return the age of each prepared transaction in seconds, by its name."""
    age = "extract(epoch FROM now() - prepared)::float8"
    return dict(connection.rows(f"{_OWN}; SELECT gid, {age} AS age {_PREPARED}"))


def own_blocker(connection: Connection, name: str, lock: int) -> str | None:
    """Return another prepared part of the same transaction for which the holder of an actor's lock waits, if any."""
    if not connection.may_list_locks:
        return None
    query = f"""
        WITH locks AS (SELECT * FROM pg_locks)
        SELECT gid FROM locks AS held JOIN locks AS awaited USING (pid)
            JOIN pg_prepared_xacts ON transaction = awaited.transactionid
        WHERE held.locktype = 'advisory' AND held.granted AND NOT awaited.granted
            AND (held.classid, held.objid, held.objsubid) = ({lock >> 32}::oid, {lock & 0xFFFFFFFF}::oid, 1)
            AND held.database = (SELECT oid FROM pg_database WHERE datname = current_database())
            AND starts_with(gid, '{common_prefix(name)}')
    """
    try:
        found = connection.rows(query)
    except Exception as error:
        if sqlstate(error) != NOT_PERMITTED:
            raise
        connection.may_list_locks = False  # such a wait then ends with the lock timeout
        return None
    return found[0][0] if found else None
