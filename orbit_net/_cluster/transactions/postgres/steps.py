"""The SQL of each step of two-phase commit. These calls block.

One actor's part of a transaction is one prepared transaction, which inserts its own name into ``orbit_commits``. So the
database alone knows the state: prepared, committed, or neither.

- **Turns.** The transaction first takes the actor's advisory lock. Above READ COMMITTED, the statement that waits would
  fix a snapshot without the changes of the lock's last holder. There an earlier transaction waits, and hands it over.
- **Guards.** A COMMIT in ``apply`` evaluates a cursor ``WITH HOLD``, and so fails. Closing that cursor fails if the
  transaction has failed or ended, where PREPARE TRANSACTION alone would report no error. :mod:`.drivers` stops the
  statements that follow a ROLLBACK.
- **Duplicates.** A vote or a commit that is only read from the database may not have reached the synchronous standby.
  So it is reported after a write of its own. The result of ``apply`` cannot be read while it is prepared, but locks
  can: they show whether the result that this process has in memory is the right one.

The statements of a step are one text without parameters, which takes one round trip with any driver. They contain only
numbers, quoted identifiers and the names of transactions, which need no escaping.
"""

from __future__ import annotations

from math import ceil
from threading import Lock
from typing import TYPE_CHECKING, Final

from orbit_net._base.contracts import completed
from orbit_net._base.strict_json import write_json
from orbit_net._cluster.transactions.core.messages import StateKind, TransactionVote
from orbit_net._cluster.transactions.postgres.drivers import ENDED, GuardedCursor, Misuse, has_ended, sqlstate
from orbit_net._cluster.transactions.postgres.format import common_prefix, result_lock
from orbit_net._cluster.transactions.postgres.participant import SOCKET_TIMEOUT
from orbit_net.errors import InvocationFailed, TransactionRefused

if TYPE_CHECKING:
    from collections.abc import Sequence

    from orbit_net._cluster.transactions.core.messages import TransactionOperation
    from orbit_net._cluster.transactions.postgres.connections import Connection
    from orbit_net._cluster.transactions.postgres.participant import Settings

_GUARD: Final = "DECLARE orbit_guard CURSOR WITH HOLD FOR SELECT current_setting('apply() must not commit')"
_PREPARED: Final = "FROM pg_prepared_xacts WHERE database = current_database()"

_IGNORED: Final = "apply() has ignored an SQL error, which ended the transaction: catch such errors in a savepoint"
_NOT_PREPARABLE: Final = {
    "25P02": _IGNORED,
    "34000": ENDED,
    "0A000": "PostgreSQL cannot prepare a transaction that uses NOTIFY, LISTEN, a temporary table or a held cursor",
}
_UNDEFINED: Final = "42704"
"""The SQLSTATE for a name that is not prepared."""
_READ_ONLY: Final = "25006"
"""The SQLSTATE for a write in a read-only transaction, which each one after that of ``apply`` is."""
_BUSY: Final = "55000"
"""The SQLSTATE for a prepared transaction that another connection is finishing."""
_MIN_IDLE: Final = 20.0
"""Seconds after which the database rolls back a silent ``apply``, whose process may be frozen."""
_IDLE_MARGIN: Final = 10.0
"""With a longer timeout, that happens this many seconds before it, so that another attempt finds the locks free."""
_MAX_IDLE: Final = 86_400.0
"""Seconds, far above any use, and below the limit of PostgreSQL's timeouts."""


class Preparation:
    """One Prepare of one actor, which a thread runs while a task waits for it.

    Attributes:
        has_lock: Whether the thread has taken the actor's lock.
        may_be_prepared: Whether it has come as far as PREPARE TRANSACTION.
        is_known: Whether this process has seen that the transaction is prepared, or has tried to prepare it.
        known_result: The result that it had then, if this process has computed it.
    """

    def __init__(self, name: str, lock: int, operations: Sequence[TransactionOperation], timeout: float) -> None:
        self.name = name
        self.lock = lock
        self.operations = operations
        self.timeout = timeout
        self.has_lock = self.may_be_prepared = self.is_known = False
        self.known_result: str | None = None
        self._choice = Lock()  # taken by the thread before it prepares, or by the task when it leaves before that

    def withdraw(self) -> bool:
        """Keep the thread from preparing, and return whether that was in time."""
        return self._choice.acquire(blocking=False)

    def run(self, settings: Settings, connection: Connection) -> TransactionVote:
        """Apply the operations, and prepare the database's transaction."""
        if self.is_known and (vote := self._repeated_vote(connection)):
            return vote
        if settings.has_socket:
            connection.guard.driver.socket.settimeout(min(max(self.timeout, SOCKET_TIMEOUT), _MAX_IDLE))
        try:
            connection.execute(self._begin(connection, settings.lock_timeout))
        except Exception:
            # A duplicate waits for its original's lock, or meets its row.
            connection.is_reusable = connection.isolation == "read committed"  # otherwise it may hold the lock
            connection.execute("ROLLBACK")
            if vote := self._repeated_vote(connection):
                return vote
            raise
        self.has_lock = True
        result = self._apply(settings, connection)
        self.may_be_prepared = self.may_be_prepared or self._choice.acquire(blocking=False)
        if not self.may_be_prepared:  # its Abort may have run, and then only a scan would release the locks
            raise TransactionRefused("the Prepare was cancelled")
        self.is_known, self.known_result = True, result  # if the response is lost, this runs on another connection
        try:
            connection.execute(self._prepare(connection, result))
        except Exception as error:
            if sqlstate(error) in _NOT_PREPARABLE:
                raise Misuse(_NOT_PREPARABLE[sqlstate(error)]) from None
            raise
        return TransactionVote.yes(result)

    def _begin(self, connection: Connection, lock_timeout: float) -> str:
        idle = min(max(self.timeout - _IDLE_MARGIN, _MIN_IDLE), _MAX_IDLE)
        begin = (
            f"BEGIN ISOLATION LEVEL {connection.isolation} READ WRITE; "
            f"SET LOCAL lock_timeout = {ceil(lock_timeout * 1_000)}"
        )
        record = f"INSERT INTO {connection.table} (name) SELECT '{self.name}' FROM pg_advisory_xact_lock({self.lock})"
        if connection.isolation != "read committed":
            hand_over = f"SELECT pg_advisory_xact_lock({self.lock}), pg_advisory_unlock({self.lock})"
            begin = f"{begin}; SELECT pg_advisory_lock({self.lock}); COMMIT; {begin}; {hand_over}"
        return f"{begin}; SET LOCAL idle_in_transaction_session_timeout = {ceil(idle * 1_000)}; {record}; {_GUARD}"

    def _apply(self, settings: Settings, connection: Connection) -> str | None:
        """Call ``apply`` for each operation, and return the last result as JSON."""
        guard, last = connection.guard, None
        guard.is_applying, guard.was_closed = True, False
        try:
            for operation in self.operations:
                result = completed("apply", settings.apply(guard.cursor(), operation))
                if result is not None and not isinstance(result, GuardedCursor):  # as from a lambda with execute()
                    last = _json_of(result)
            guard.check()
        except Exception as error:
            if sqlstate(error) == "25P02":
                raise Misuse(_IGNORED) from None
            if sqlstate(error) in (_UNDEFINED, _READ_ONLY) and has_ended(guard.driver):  # a guard has stopped it
                raise Misuse(ENDED) from None
            raise
        finally:
            guard.is_applying = False
        return last

    def _prepare(self, connection: Connection, result: str | None) -> str:
        marks = ""
        if result is not None:
            any_result, this_result = result_lock(self.name), result_lock(self.name, result)
            marks = f"SELECT pg_advisory_xact_lock({any_result}), pg_advisory_xact_lock({this_result}); "
        # Not SET LOCAL: a role that apply() has set for the session would return, and fail the next Prepare.
        return f"CLOSE orbit_guard; SET ROLE {connection.role}; {marks}PREPARE TRANSACTION '{self.name}'"

    def _repeated_vote(self, connection: Connection) -> TransactionVote | None:
        """Return the vote for a duplicate, or None if this Prepare is not one."""
        if state(connection, self.name) is None:
            return None
        _wait_for_standby(connection)
        if not _is_locked(connection, result_lock(self.name)):
            return TransactionVote.yes()
        if self.known_result is not None and _is_locked(connection, result_lock(self.name, self.known_result)):
            return TransactionVote.yes(self.known_result)
        return TransactionVote.no("the result of apply() was lost with the first vote", retryable=True)


def _json_of(result: object) -> str:
    try:
        return write_json(result)
    except (TypeError, ValueError):
        raise Misuse(
            f"apply() returned a {type(result).__name__} that is not JSON: convert values such as a Decimal or a date"
        ) from None


def _is_locked(connection: Connection, lock: int) -> bool:
    [(is_free,)] = connection.rows(f"SELECT pg_try_advisory_xact_lock_shared({lock})")
    return not is_free


def _wait_for_standby(connection: Connection) -> None:
    """Commit a write without effect. Like any other, it waits until the synchronous standby has all before it."""
    name = "'sync/' || pg_backend_pid()"
    connection.execute(
        f"BEGIN ISOLATION LEVEL READ COMMITTED READ WRITE; INSERT INTO {connection.table} (name) VALUES ({name}); "
        f"DELETE FROM {connection.table} WHERE name = {name}; COMMIT"
    )


def state(connection: Connection, name: str) -> StateKind | None:
    """Return PREPARED, COMMITTED or None. A single query could miss a transaction that commits after its snapshot."""
    if connection.rows(f"SELECT 1 {_PREPARED} AND gid = '{name}'"):
        return StateKind.PREPARED
    is_committed = connection.rows(f"SELECT 1 FROM {connection.table} WHERE name = '{name}'")
    return StateKind.COMMITTED if is_committed else None


def state_of_any(connection: Connection, name: str) -> StateKind | None:
    """Return COMMITTED if any actor has committed the transaction of ``name``, or else PREPARED or None."""
    prefix = common_prefix(name)
    is_prepared = connection.rows(f"SELECT 1 {_PREPARED} AND starts_with(gid, '{prefix}')")
    if connection.rows(f"SELECT 1 FROM {connection.table} WHERE name BETWEEN '{prefix}' AND '{prefix}~' LIMIT 1"):
        return StateKind.COMMITTED
    return StateKind.PREPARED if is_prepared else None


def finish(connection: Connection, name: str, *, commit: bool) -> bool:
    """Commit or roll back a prepared transaction, and return whether it has committed, now or earlier."""
    try:
        connection.execute(f"{'COMMIT' if commit else 'ROLLBACK'} PREPARED '{name}'")
    except Exception as error:
        if sqlstate(error) not in (_UNDEFINED, _BUSY):
            raise
        found = state(connection, name)
        if found is StateKind.PREPARED:
            raise InvocationFailed("another connection is preparing or finishing the transaction") from None
        if found is StateKind.COMMITTED:
            _wait_for_standby(connection)
        return found is StateKind.COMMITTED
    return commit


def list_prepared(connection: Connection) -> dict[str, float]:
    """Return the age of each prepared transaction in seconds, by its name."""
    return dict(connection.rows(f"SELECT gid, extract(epoch FROM now() - prepared)::float8 AS age {_PREPARED}"))


def own_blocker(connection: Connection, name: str, lock: int) -> str | None:
    """Return another prepared part of the same transaction for which the holder of an actor's lock waits, if any."""
    found = connection.rows(
        f"""
        WITH locks AS (SELECT * FROM pg_locks)
        SELECT gid FROM locks AS held JOIN locks AS awaited USING (pid)
            JOIN pg_prepared_xacts ON transaction = awaited.transactionid
        WHERE held.locktype = 'advisory' AND held.granted AND NOT awaited.granted
            AND (held.classid, held.objid, held.objsubid) = ({lock >> 32}::oid, {lock & 0xFFFFFFFF}::oid, 1)
            AND held.database = (SELECT oid FROM pg_database WHERE datname = current_database())
            AND starts_with(gid, '{common_prefix(name)}')
        """
    )
    return found[0][0] if found else None
