"""The SQL of a Prepare: one round trip before ``apply``, and one after it. These calls block.

- **Turns.** The transaction first takes the actor's advisory lock. Above READ COMMITTED, the statement that waits would
  fix a snapshot without the changes of the lock's last holder. There an earlier transaction waits, and hands it over.
- **Guards.** A COMMIT in ``apply`` evaluates a cursor ``WITH HOLD``, and so fails. Closing that cursor fails if the
  transaction has failed or ended, where PREPARE TRANSACTION alone would report no error. :mod:`.guard` stops the
  statements that follow a ROLLBACK.
- **Sessions.** :mod:`.triggers` chooses the role that prepares, and :mod:`.reset` undoes the rest of what ``apply``
  has done to the session.
- **Timeouts.** A ``statement_timeout`` ends a wait for a lock with the same error as a slow statement. So the wait for
  the actor ends just before it. ``apply`` may raise that timeout, so its own waits are not shortened at first. After a
  cancelled statement it runs once more, with waits that end in time to show a conflict.
- **Duplicates.** The result of ``apply`` cannot be read while it is prepared, but locks can: they show whether the
  result that this process has in memory is the right one.

With a synchronous standby, each decision costs a further write unless ``synchronous_commit`` is on and
``client_min_messages`` is ``warning`` or below.
"""

from __future__ import annotations

from math import ceil
from threading import Lock
from typing import TYPE_CHECKING, Final

from orbit_net._base.contracts import completed
from orbit_net._base.strict_json import write_json
from orbit_net._transports.common.postgres import read_only, standby
from orbit_net._transports.common.postgres.drivers import has_ended
from orbit_net._transports.common.postgres.errors import (
    CANCELLED,
    CONSTRAINT,
    FAILED_TRANSACTION,
    LOCK_NOT_AVAILABLE,
    LOST,
    NOT_SUPPORTED,
    READ_ONLY,
    cause_of,
    routine_of,
    sqlstate,
)
from orbit_net._transports.transactions.core.messages import TransactionVote
from orbit_net._transports.transactions.postgres import triggers
from orbit_net._transports.transactions.postgres.connections import Replace
from orbit_net._transports.transactions.postgres.decisions import state, wait_for_standby
from orbit_net._transports.transactions.postgres.format import result_lock
from orbit_net._transports.transactions.postgres.guard import ENDED, GuardedCursor, Misuse
from orbit_net._transports.transactions.postgres.participant import SOCKET_TIMEOUT
from orbit_net.errors import TransactionRefused

if TYPE_CHECKING:
    from collections.abc import Sequence
    from threading import Semaphore

    from orbit_net._transports.transactions.core.messages import TransactionOperation
    from orbit_net._transports.transactions.postgres.participant import Settings
    from orbit_net._transports.transactions.postgres.session import Connection

_GUARD: Final = "DECLARE orbit_guard CURSOR WITH HOLD FOR SELECT current_setting('apply() must not commit')"

CONFLICTS: Final = {
    "40001": "a serialization failure",
    "40P01": "a deadlock",
    LOCK_NOT_AVAILABLE: "a lock timeout",
    "53200": "the database is out of memory or at max_prepared_transactions",
}
"""The errors after which the same transaction may succeed."""
_IGNORED: Final = "apply() has ignored an SQL error, which ended the transaction: catch such errors in a savepoint"
_TRANSIENT: Final = (
    "PostgreSQL cannot prepare a transaction that uses NOTIFY, LISTEN, a temporary table or a held cursor"
)
_NOT_PREPARABLE: Final = {
    FAILED_TRANSACTION: _IGNORED,
    "34000": ENDED,
    NOT_SUPPORTED: _TRANSIENT,
}
_FOREIGN: Final = "PostgreSQL cannot prepare a transaction that uses a foreign table: give that database a participant"
_UNDEFINED: Final = "42704"
"""The SQLSTATE with which the guard's cursor fails."""
_BEFORE_STATEMENT_TIMEOUT: Final = 0.9
"""The share of a ``statement_timeout`` after which a wait for a lock ends, so that its error shows the conflict."""
_MIN_IDLE: Final = 20.0
"""Seconds after which the database rolls back a silent ``apply``, whose process may be frozen."""
_IDLE_MARGIN: Final = 10.0
"""With a longer timeout, that happens this many seconds before it, so that another attempt finds the locks free."""
_MAX_IDLE: Final = 86_400.0
"""Seconds, far above any use, and below the limit of PostgreSQL's timeouts."""


def conflict(code: str) -> TransactionVote:
    """Return the vote for one of :data:`CONFLICTS`."""
    return TransactionVote.no(f"{CONFLICTS[code]} (SQLSTATE {code})", retryable=True)


class Preparation:
    """One Prepare of one actor, which a thread runs while a task waits for it.

    Attributes:
        wait: Seconds for which the next attempt may wait for the actor's lock. With 0, it only tries the lock.
        is_last: Whether the next attempt votes no if the actor is in use.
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
        self.wait = 0.0
        self.is_last = self.has_lock = self.may_be_prepared = self.is_known = False
        self._has_applied = self._was_cancelled = False
        self.known_result: str | None = None
        self._choice = Lock()  # taken by the thread before it prepares, or by the task when it leaves before that

    def withdraw(self) -> bool:
        """Keep the thread from preparing, and return whether that was in time."""
        return self._choice.acquire(blocking=False)

    def run(self, settings: Settings, waiters: Semaphore, connection: Connection) -> TransactionVote | None:
        """Apply the operations, and prepare the database's transaction. Return None if the actor is in use.

        The thread waits for the actor only while it holds one of the ``waiters``.
        """
        try:
            return self._attempt(settings, waiters, connection)
        except Exception as error:
            # A migration has changed the columns of a statement that psycopg has prepared. A ROLLBACK discards that.
            is_stale = routine_of(error) == "RevalidateCachedQuery"
            may_have_waited = (
                sqlstate(error) == CANCELLED
                and connection.runs_program
                and not self.may_be_prepared
                and _capped(connection, settings.lock_timeout) < self._row_wait(connection, settings)
            )
            if not (is_stale or may_have_waited):
                raise
            self._was_cancelled |= may_have_waited
        connection.runs_program = False
        connection.rows_after_reset("SELECT 1")
        return self._attempt(settings, waiters, connection)

    def _attempt(self, settings: Settings, waiters: Semaphore, connection: Connection) -> TransactionVote | None:
        if self.is_known and (vote := self._repeated_vote(connection)):
            return vote
        if settings.has_socket:
            connection.guard.driver.socket.settimeout(min(max(self.timeout, SOCKET_TIMEOUT), _MAX_IDLE))
        try:
            self.has_lock = self._begin(connection, settings, waiters)
        except Exception as error:
            if not sqlstate(error):
                raise
            connection.is_reusable = connection.isolation == "read committed"  # otherwise it may hold the lock
            connection.execute("ROLLBACK")
            # A duplicate waits for its original's lock, or meets its row.
            vote = self._repeated_vote(connection) or _vote_after_wait(sqlstate(error))
            if vote is None:
                raise
            return vote
        if not self.has_lock:
            connection.execute("ROLLBACK")
            return (self._repeated_vote(connection) or conflict(LOCK_NOT_AVAILABLE)) if self.is_last else None
        connection.runs_program = True
        result = self._apply(settings, connection)
        self._prepare(connection, result)
        return TransactionVote.yes(result)

    def _row_wait(self, connection: Connection, settings: Settings) -> float:
        """Return the seconds for which ``apply`` may wait for a lock."""
        return _capped(connection, settings.lock_timeout) if self._was_cancelled else settings.lock_timeout

    def _begin(self, connection: Connection, settings: Settings, waiters: Semaphore) -> bool:
        """Begin the transaction, and return whether it has the actor's lock."""
        if self.wait and waiters.acquire(blocking=False):
            try:
                rows = connection.rows(self._opening(connection, settings, self.wait))
            finally:
                waiters.release()
        else:
            rows = connection.rows(self._opening(connection, settings, 0))
        if connection.isolation != "read committed":
            _, (is_handed_over,), *rows = rows
            if not is_handed_over:
                return False
        if not rows:
            return False
        [(is_fenced, is_unsafe)] = rows
        if is_fenced:
            raise Replace(read_only.FENCED)
        if is_unsafe:
            connection.has_unsafe_pool.set()
        return True

    def _opening(self, connection: Connection, settings: Settings, wait: float) -> str:
        """Return the statements up to ``apply``. The lock is taken last, so that it is held for as few as possible."""
        lock = self.lock
        actor_wait = _capped(connection, wait or settings.lock_timeout)
        row_wait = self._row_wait(connection, settings)
        begin = f"BEGIN ISOLATION LEVEL {connection.isolation} READ WRITE; {_limit(actor_wait)}"
        take = f"FROM pg_advisory_xact_lock({lock})" if wait else f"WHERE pg_try_advisory_xact_lock({lock})"
        if connection.isolation != "read committed":
            first = f"SELECT pg_advisory_lock({lock})" if wait else f"SELECT pg_try_advisory_lock({lock})"
            hand_over = f"SELECT CASE WHEN pg_try_advisory_xact_lock({lock}) THEN pg_advisory_unlock({lock}) END"
            begin = f"{begin}; {first}; COMMIT; {begin}; {hand_over}"
        idle = min(max(self.timeout - _IDLE_MARGIN, _MIN_IDLE), _MAX_IDLE)
        is_fenced = connection.fence_check
        is_unsafe = "false" if connection.is_direct else standby.IS_UNSAFE
        opening = (
            f"{begin}; SET LOCAL idle_in_transaction_session_timeout = {ceil(idle * 1_000)}; "
            f"{connection.before_apply}{_GUARD}; "
            f"INSERT INTO {connection.table} (name) SELECT '{self.name}' {take} RETURNING {is_fenced}, {is_unsafe}"
        )
        return f"{opening}; {_limit(row_wait)}" if actor_wait < row_wait else opening

    def _apply(self, settings: Settings, connection: Connection) -> str | None:
        """Call ``apply`` for each operation, and return the last result as JSON."""
        guard, last = connection.guard, None
        guard.is_applying, guard.misuse = True, ""
        operations = map(_unchanged, self.operations) if self._has_applied else self.operations
        self._has_applied = True
        try:
            for operation in operations:
                result = completed("apply", settings.apply(guard.cursor(), operation))
                if result is not None and not isinstance(result, GuardedCursor):  # as from a lambda with execute()
                    last = _json_of(result)
            guard.check()
        except Exception as error:
            if sqlstate(error) == FAILED_TRANSACTION:
                raise Misuse(_IGNORED) from None
            if sqlstate(error) in (_UNDEFINED, READ_ONLY) and has_ended(guard.driver):  # a guard has stopped it
                raise Misuse(ENDED) from None
            raise
        finally:
            guard.is_applying = False
        return last

    def _prepare(self, connection: Connection, result: str | None) -> None:
        self.may_be_prepared = self.may_be_prepared or self._choice.acquire(blocking=False)
        if not self.may_be_prepared:  # its Abort may have run, and then only a scan would release the locks
            raise TransactionRefused("the Prepare was cancelled")
        self.is_known, self.known_result = True, result  # if the response is lost, this runs on another connection
        try:
            is_confirmed = connection.execute_with_reset(self._closing(connection, result))
        except Exception as error:
            if sqlstate(error) == NOT_SUPPORTED and routine_of(error).startswith("pgfdw"):
                raise Misuse(_FOREIGN) from None
            if sqlstate(error) in _NOT_PREPARABLE:
                raise Misuse(_NOT_PREPARABLE[sqlstate(error)]) from None
            if triggers.is_wrong_role(error):
                raise Misuse(triggers.WRONG_ROLE) from None
            if self._has_only_reset_failed(connection, error):
                raise Replace(cause_of(error)) from None
            raise
        if not is_confirmed:
            connection.runs_program = False
            wait_for_standby(connection)

    def _has_only_reset_failed(self, connection: Connection, error: Exception) -> bool:
        """Return whether the transaction is prepared in spite of an error, so that a NO would leave its locks."""
        code = sqlstate(error)
        if not code or code.startswith((*LOST, CONSTRAINT)) or not has_ended(connection.guard.driver):
            return False
        return state(connection, self.name) is not None

    def _closing(self, connection: Connection, result: str | None) -> str:
        """Return the statements after ``apply``, which may have changed the role and any setting."""
        marks = ""
        if result is not None:
            any_result, this_result = result_lock(self.name), result_lock(self.name, result)
            marks = f"SELECT pg_advisory_xact_lock({any_result}), pg_advisory_xact_lock({this_result}); "
        prepare = f"PREPARE TRANSACTION '{self.name}'"
        return f"CLOSE orbit_guard; {connection.before_prepare}{connection.synchronous}; {marks}{prepare}"

    def _repeated_vote(self, connection: Connection) -> TransactionVote | None:
        """Return the vote for a duplicate, or None if this Prepare is not one."""
        if state(connection, self.name) is None:
            return None
        wait_for_standby(connection)
        if not _is_locked(connection, result_lock(self.name)):
            return TransactionVote.yes()
        if self.known_result is not None and _is_locked(connection, result_lock(self.name, self.known_result)):
            return TransactionVote.yes(self.known_result)
        return TransactionVote.no("the result of apply() was lost with the first vote", retryable=True)


def _capped(connection: Connection, seconds: float) -> float:
    """Return a wait for a lock that ends before the connection's ``statement_timeout``."""
    if connection.statement_timeout:
        return min(seconds, connection.statement_timeout * _BEFORE_STATEMENT_TIMEOUT)
    return seconds


def _limit(seconds: float) -> str:
    """Return the statement that limits each wait for a lock."""
    return f"SET LOCAL lock_timeout = {ceil(seconds * 1_000)}"


def _unchanged(operation: TransactionOperation) -> TransactionOperation:
    """Return an operation as it has arrived: an earlier run of ``apply`` may have edited its data."""
    names = operation.operation_id, operation.target_actor, operation.operation_type
    return operation.from_json(*names, operation.data_text, operation.compensation_text)


def _vote_after_wait(code: str) -> TransactionVote | None:
    """Return the vote for an error before ``apply``, if another transaction has caused it."""
    if code == CANCELLED:
        return TransactionVote.no(f"the wait for the actor was cancelled (SQLSTATE {code})", retryable=True)
    return conflict(code) if code in CONFLICTS else None


def _json_of(result: object) -> str:
    if isinstance(result, BaseException):
        raise Misuse(f"apply() returned a {type(result).__name__}: raise it instead")
    try:
        return write_json(result)
    except (TypeError, ValueError):
        raise Misuse(
            f"apply() returned a {type(result).__name__} that is not JSON: convert values such as a Decimal or a date"
        ) from None


def _is_locked(connection: Connection, lock: int) -> bool:
    [(is_free,)] = connection.rows(f"SELECT pg_try_advisory_xact_lock_shared({lock})")
    return not is_free
