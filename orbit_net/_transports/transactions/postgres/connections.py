"""The pools of a participant's connections, and the detection of an outage. These calls block.

A server or a role may allow fewer connections than the participant has threads. A vote could never be finished if the
connections for ``apply`` took all of them. So those are opened and kept only beside a connection for decisions, and a
decision that cannot open a further one waits for that. In turn, decisions give up their spare connections to ``apply``.
"""

from __future__ import annotations

import threading
from collections import deque
from contextlib import suppress
from time import monotonic
from typing import TYPE_CHECKING, Any, Final, TypeVar

from orbit_net._transports.common.postgres.backends import Abandoned
from orbit_net._transports.common.postgres.drivers import announced_pid
from orbit_net._transports.common.postgres.errors import (
    CANCELLED,
    LOCK_NOT_AVAILABLE,
    LOST,
    cause_of,
    is_at_connection_limit,
    is_permanent,
    sqlstate,
)
from orbit_net._transports.common.postgres.reuse import Condition, examine
from orbit_net._transports.transactions.postgres.participant import SOCKET_TIMEOUT
from orbit_net._transports.transactions.postgres.reset import refuse_unnamed
from orbit_net._transports.transactions.postgres.session import Connection, Crowded, Outage
from orbit_net.errors import ConfigurationError

if TYPE_CHECKING:
    from collections.abc import Callable

    from orbit_net._transports.transactions.postgres.participant import Settings

Result = TypeVar("Result")

_WAITS: Final = (LOCK_NOT_AVAILABLE, CANCELLED)
"""The errors of the participant's own statements that a new connection would get too."""
_DECISION_WAIT: Final = 1.0
"""Seconds that a decision waits for a connection which others use. Each of them needs it for a few round trips."""


class Replace(Outage):
    """A connection is lost, or what it has checked no longer holds. A new one works, or finds the cause."""


class Connections:
    """The idle connections of one participant. Thread-safe; the number of threads limits that of the connections."""

    def __init__(self, settings: Settings) -> None:
        self._settings = settings
        self._are_settings_known = settings.has_socket or settings.custom_settings is not None
        """Whether a reset is known to keep all that ``connect()`` sets."""
        self._idle: dict[bool, deque[Connection]] = {False: deque(), True: deque()}
        """By whether they are for ``apply``. The last one is used first."""
        self._for_decisions: set[Connection] = set()
        """The open ones, idle or not."""
        self._released = threading.Condition()
        """Notified when one of those becomes idle or is closed."""
        self._reserving = threading.Lock()
        self._abandoned = Abandoned(SOCKET_TIMEOUT)
        self._has_unsafe_pool = threading.Event()
        self._failure = Outage()
        """The last failure to connect."""
        self._is_closed = False

    def run(self, step: Callable[[Connection], Result], *, is_for_apply: bool = False) -> Result:
        """Run an idempotent step on an idle connection, or on a new one if there is none or it has failed.

        Raises :class:`Outage` for any error of the participant's own statements.
        """
        idle = self._idle[is_for_apply]
        try:
            connection = idle.pop()
        except IndexError:
            pass
        else:
            with suppress(Replace):
                return self._use(connection, idle, step)
        return self._use(self._open_for_apply() if is_for_apply else self._open_for_decision(), idle, step)

    def check(self) -> None:
        """Open the first connection for decisions. Raises :class:`ConfigurationError` or :class:`Outage`."""
        self.run(lambda connection: None)
        self._check_settings()

    def _check_settings(self) -> None:
        if self._are_settings_known:
            return
        fresh = Connection(self._connect(), self._has_unsafe_pool)
        try:
            self.run(lambda connection: refuse_unnamed(connection.rows, announced_pid(fresh.guard.driver)))
        finally:
            fresh.close()
        self._are_settings_known = True

    def _reserve(self, earlier: Outage) -> None:
        """Open the first connection for decisions, and leave it idle. Of several threads, only one does that."""
        with self._reserving:
            if not self._for_decisions:
                self._use(self._open(earlier, is_for_apply=False), self._idle[False], lambda connection: None)

    def _open_for_apply(self) -> Connection:
        earlier, idle = self._failure, self._idle[False]
        if not self._for_decisions:
            self._reserve(earlier)
        try:
            self._check_settings()
            return self._open(earlier, is_for_apply=True)
        except Outage:
            with self._released, suppress(IndexError):
                while len(self._for_decisions) > 1:  # they may have the last slots
                    self._discard(idle.popleft())
            raise

    def _open_for_decision(self) -> Connection:
        earlier, idle = self._failure, self._idle[False]
        try:
            if not self._for_decisions:
                self._reserve(earlier)
                with suppress(IndexError):
                    return idle.pop()
            return self._open(earlier, is_for_apply=False)
        except Outage:
            deadline = monotonic() + _DECISION_WAIT
            with self._released:
                while self._for_decisions:
                    with suppress(IndexError):
                        return idle.pop()
                    if not self._released.wait(deadline - monotonic()):
                        break
            raise

    def _use(self, connection: Connection, idle: deque[Connection], step: Callable[[Connection], Result]) -> Result:
        try:
            return step(connection)
        except BaseException as error:
            outage = self._clean_up(connection, error)
            if outage is None:
                raise
            raise outage from None
        finally:
            connection.runs_program = False
            if connection.is_reusable:
                idle.append(connection)
            else:
                self._discard(connection)
            if idle is self._idle[False]:
                with self._released:
                    self._released.notify_all()
            if self._is_closed or not self._for_decisions:
                self._drop_idle()

    def _clean_up(self, connection: Connection, error: BaseException) -> Outage | None:
        """Roll back after an error, and return the outage that it stands for, if any."""
        code = sqlstate(error)
        condition = Condition.LOST if code.startswith(LOST) else connection.guard.condition
        if condition is Condition.IN_STEP:
            condition = examine(connection.rows_after_reset, rolls_back=True)
        if condition is not Condition.IN_STEP or isinstance(error, Replace):
            connection.is_reusable = False
        if condition is Condition.LOST:
            self._drop_idle()  # each would delay one more request
            return Replace(error.cause if isinstance(error, Outage) else cause_of(error))
        if not code or connection.runs_program:
            return None
        if code in _WAITS:
            return Outage(f"another session may have locked the table orbit_commits: {cause_of(error)}")
        connection.is_reusable = False
        return Replace(cause_of(error))

    def _open(self, earlier: Outage, *, is_for_apply: bool) -> Connection:
        """Connect, unless another thread has failed to since the failure ``earlier``."""
        with self._abandoned.opening():
            if self._is_closed:
                raise Outage("the node has closed")
            if self._failure is not earlier:  # waiting threads would otherwise time out one after the other
                raise type(self._failure)(self._failure.cause)
            connection = Connection(self._connect(), self._has_unsafe_pool)
            try:
                connection.set_up(self._abandoned, self._settings.custom_settings, is_for_apply=is_for_apply)
            except Exception as error:
                connection.close()
                if isinstance(error, (ConfigurationError, Outage)):
                    raise
                raise Outage(cause_of(error), is_permanent=is_permanent(error)) from None
            if not is_for_apply:
                self._for_decisions.add(connection)
            return connection

    def _connect(self) -> Any:
        try:
            return self._settings.connect()
        except Exception as error:  # noqa: BLE001 - of any driver
            kind = Crowded if is_at_connection_limit(error) else Outage
            self._failure = kind(cause_of(error))
            raise kind(cause_of(error), is_permanent=is_permanent(error)) from None

    def _discard(self, connection: Connection) -> None:
        self._for_decisions.discard(connection)
        self._abandoned.add(connection.tag)
        connection.close()

    def _drop_idle(self) -> None:
        for idle in self._idle.values():
            with suppress(IndexError):
                while True:
                    self._discard(idle.pop())

    def close(self) -> None:
        """Close the idle connections. The others are closed when their steps end."""
        self._is_closed = True
        self._drop_idle()
