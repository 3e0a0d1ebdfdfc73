"""The retry loop of ``transact()`` and ``snapshot()``.

In an outage, an attempt may be *skipped*: it aborts before any Prepare (see :mod:`..sending.outages`). That hides a
refusal of a healthy participant. So attempts are also sent at growing intervals, and a skipped one is never the last.

With an idempotency key, an attempt whose outcome is unknown is repeated too, once the key shows that it has not
committed. Until then, the call can end only with that attempt's error.
"""

from __future__ import annotations

from random import Random
from typing import TYPE_CHECKING, Any, Final, TypeVar

import anyio

from orbit_net._base.aio.backend import current_backend
from orbit_net._base.validation import Timeout, duration
from orbit_net._transports.transactions.attempt import Attempt
from orbit_net._transports.transactions.replicated.keys import settle
from orbit_net._transports.transactions.replicated.requests import Repeated, raise_unless_committed
from orbit_net.errors import ConfigurationError, OrbitError, TransactionAborted, TransactionInDoubt, TransactionRefused

if TYPE_CHECKING:
    from collections.abc import Awaitable, Callable, Iterator

    from orbit_net._transports.common.idempotency import IdempotencyKey
    from orbit_net._transports.transactions.coordinating.engine import CoordinatorEngine

T = TypeVar("T")

_WITHIN: Final = 30.0
"""The default time limit for starting another attempt, in seconds."""
_INITIAL_BACKOFF: Final = 0.01
_MAX_BACKOFF: Final = 0.5
_QUICK_ATTEMPTS: Final = 6
"""Attempts during which the backoff grows. Only later ones wait for the end of an outage."""
_MAX_OUTAGE_WAIT: Final = 2.0
"""Seconds for that wait. It spares eight of nine attempts."""
_FIRST_RESEND: Final = 0.25
"""Seconds after which a repeated attempt is sent even in an outage: about the end of the quick attempts."""
_RESEND_GROWTH: Final = 4
"""The factor by which a call's age grows between two such attempts. In 30 s, a healthy participant votes six times."""


class Attempts:
    """The attempts of one call, from ``start`` to ``end``. Each is a new transaction with a higher lock priority."""

    _doubt: TransactionInDoubt | None = None
    """Set while an attempt may yet commit."""

    def __init__(self, engine: CoordinatorEngine, within: Timeout, vote_timeout: Timeout) -> None:
        self._engine = engine
        self._timeout = engine.config.timeout if vote_timeout is None else duration("vote_timeout", vote_timeout)
        self.start = current_backend().clock()
        self.end = self.start + (_WITHIN if within is None else duration("within", within))

    async def repeat(self, once: Callable[[Any, Attempt], Awaitable[T]], work: Any, key: IdempotencyKey | None) -> T:
        """Await ``once(work, attempt)`` until it returns, or until its error is final."""
        if self._engine.wait_for_log is not None:
            with anyio.CancelScope(deadline=self.end):
                await self._engine.wait_for_log()
        attempt = Attempt(self._timeout, 0, self.end, key)
        started_at = self.start
        send_at = self._next_send(started_at)
        while True:
            try:
                if self._doubt is not None:
                    started_at = await self._end_doubt(attempt, started_at)
                return await once(work, attempt)
            except Exception as error:  # noqa: BLE001 - it is raised unless a further attempt may help
                self._raise_if_final(error, attempt)
            finally:
                attempt.failed_reads = ()  # their tracebacks refer to this frame
            await self._pause(attempt, send_at)
            attempt = Attempt(self._timeout, attempt.number + 1, self.end, key)
            now = anyio.current_time()
            if self._doubt is None:
                started_at = now
            if now < send_at:
                attempt.skippable_until = self.end
            else:
                send_at = self._next_send(now)

    def _raise_if_final(self, error: Exception, attempt: Attempt) -> None:
        if attempt.key is not None and attempt.is_committing and isinstance(error, TransactionInDoubt):
            self._doubt = error
        final = error if attempt.is_committing else _abort_for_reads(error, attempt) or error
        is_abort = isinstance(final, TransactionAborted) and (attempt.is_committing or final is not error)
        may_pass = error is self._doubt or (is_abort and getattr(final, "retryable", False))
        if may_pass and (anyio.current_time() < self.end or attempt.skipped_for is not None):
            return
        if self._doubt is not None and not isinstance(error, Repeated):
            final = self._doubt
        self._doubt = None
        try:
            if final is error:
                raise error
            raise final from error
        finally:
            del error, final  # their tracebacks refer to this frame

    async def _end_doubt(self, attempt: Attempt, sent_at: float) -> float:
        """Return the time at which the key has shown that the attempt of ``sent_at`` has not committed, or raise."""
        assert self._engine.group is not None
        attempt.is_committing = True
        receipt = await settle(self._engine.group.actors, attempt, sent_at)
        self._doubt = None
        if receipt is not None:
            raise_unless_committed(receipt)
        attempt.is_committing = False
        return anyio.current_time()

    def _next_send(self, now: float) -> float:
        """Return from when an attempt cannot be skipped, after one that is sent ``now``."""
        return min(self.end, self.start + max(_FIRST_RESEND, (now - self.start) * _RESEND_GROWTH))

    async def _pause(self, failed: Attempt, send_at: float) -> None:
        """Back off, and wait for the end of an outage that has aborted an attempt. Another could commit no sooner."""
        limit = min(_INITIAL_BACKOFF * 2 ** min(failed.number, 16), _MAX_BACKOFF)
        await anyio.sleep((self._engine.random or Random()).uniform(0.0, limit))
        outage = None if failed.is_function else failed.skipped_for  # a program's function may turn to other actors
        if outage is not None and outage.wait and failed.number >= _QUICK_ATTEMPTS:
            with anyio.CancelScope(deadline=min(send_at, anyio.current_time() + _MAX_OUTAGE_WAIT)):
                await outage.wait()


def _abort_for_reads(error: Exception, attempt: Attempt) -> TransactionAborted | None:
    """Return the abort that the errors of reads stand for, or None for any other error."""
    causes = list(_leaves(error))  # a function may read in a task group
    reads = [read for read in attempt.failed_reads if read in causes and not _is_misuse(read)]
    if any(cause not in reads for cause in causes):
        return None
    return TransactionAborted(f"a read has failed: {reads[0]}", retryable=all(read.retryable for read in reads))


def _is_misuse(error: OrbitError) -> bool:
    return isinstance(error, (ConfigurationError, TransactionRefused)) and not error.retryable


def _leaves(error: BaseException) -> Iterator[BaseException]:
    if isinstance(error, BaseExceptionGroup):
        for inner in error.exceptions:
            yield from _leaves(inner)
    else:
        yield error
