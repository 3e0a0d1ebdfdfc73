"""The retry loop of ``transact()``.

In an outage, an attempt may be *skipped*: it aborts before any Prepare (see :mod:`..sending.outages`). That hides a
refusal of a healthy participant. So attempts are also sent at growing intervals, and a skipped one is never the last.
"""

from __future__ import annotations

from functools import partial
from inspect import isawaitable
from random import Random
from typing import TYPE_CHECKING, Final, TypeVar

import anyio
import anyio.lowlevel

from orbit_net._base.validation import Timeout, duration
from orbit_net._transports.common.repetition import FunctionRun
from orbit_net._transports.transactions.coordinating.open_transaction import Attempt, OpenTransaction
from orbit_net._transports.transactions.core.read import reading
from orbit_net._transports.transactions.transaction_id import random_uuid
from orbit_net.errors import ConfigurationError, OrbitError, TransactionAborted, TransactionRefused

if TYPE_CHECKING:
    from collections.abc import Awaitable, Callable, Collection, Iterator, Mapping, Sequence

    from orbit_net._transports.common.idempotency import IdempotencyKey
    from orbit_net._transports.transactions.coordinating.engine import CoordinatorEngine
    from orbit_net._transports.transactions.core.messages import TransactionOperation
    from orbit_net._transports.transactions.sending.outages import Obstacle
    from orbit_net.model import AddressableReference

T = TypeVar("T")

_WITHIN: Final = 30.0
"""The default time limit for starting another attempt, in seconds."""
_READ_GRACE: Final = 2.0
"""Seconds after that limit in which the last attempt of a snapshot can end by itself, and so name its cause."""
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
    """The attempts of one call. Each is a new transaction, with a higher priority for locks."""

    def __init__(self, engine: CoordinatorEngine, within: Timeout, vote_timeout: Timeout) -> None:
        limit = _WITHIN if within is None else duration("within", within)
        self._vote_timeout = None if vote_timeout is None else duration("vote_timeout", vote_timeout)
        self._timeout = self._vote_timeout or engine.config.timeout
        self._engine = engine
        self._random = engine.random
        self._count = 0
        self._start = anyio.current_time()
        self._end = self._start + limit
        self._send_at = self._start
        """From this time on, the next attempt cannot be skipped."""
        self._is_for_group: bool | None = None
        self._key: IdempotencyKey | None = None

    async def commit(self, operations: Sequence[TransactionOperation]) -> Mapping[AddressableReference, str]:
        """Commit operations, and return what the actors have sent with their votes."""
        return await self._repeat(partial(self._commit_once, operations))

    async def snapshot(
        self, actors: Collection[AddressableReference], *, is_replicated: bool
    ) -> Mapping[AddressableReference, str]:
        """Return the states of at least one actor. No outcome is at stake, so that ends soon after the call's time."""
        with anyio.CancelScope(deadline=self._end + _READ_GRACE):
            return await self.commit([reading(random_uuid(), actor) for actor in actors])
        reason = f"the snapshot timed out after {self._end - self._start:g} s: a host is silent, or an actor is locked"
        raise TransactionAborted(reason, retryable=True)

    async def _commit_once(
        self, operations: Sequence[TransactionOperation], attempt: Attempt
    ) -> Mapping[AddressableReference, str]:
        one_phase = self._engine.one_phase
        # A commit in one phase cannot abort once it waits for the disk, as ``vote_timeout`` asks.
        if not (self._count or self._is_for_group or self._vote_timeout) and one_phase.may_apply(operations):
            attempt.is_committing = True
            if (states := await one_phase.run(operations, self._timeout)) is not None:
                return states
            attempt.is_committing = False

        async def add_all(transaction: OpenTransaction) -> OpenTransaction:
            self._engine.add_operations(transaction.id, operations)
            return transaction

        return (await self._in_transaction(add_all, attempt)).states

    async def run(self, function: Callable[[OpenTransaction], Awaitable[T]], request: object) -> T:
        """Run a program's function in a transaction until that commits, and return its last result.

        ``request`` is what an idempotency key stands for.
        """

        async def call(transaction: OpenTransaction) -> T:
            with self._engine.while_active(transaction.id), FunctionRun(self._key):
                pending = function(transaction)
                if not isawaitable(pending):
                    raise ConfigurationError("transact() needs an 'async def' function that has no 'yield'")
                return await pending

        return await self._repeat(partial(self._in_transaction, call), is_function=True)

    async def _in_transaction(self, work: Callable[[OpenTransaction], Awaitable[T]], attempt: Attempt) -> T:
        async with self._engine.transaction(self._vote_timeout, self._count, attempt) as transaction:
            result = await work(transaction)
            if attempt.is_function:
                self._before_commit(attempt, result)
            attempt.is_committing = True
        return result

    def _before_commit(self, attempt: Attempt, result: object) -> None:
        """Receive the result of a program's function."""

    async def _repeat(self, once: Callable[[Attempt], Awaitable[T]], *, is_function: bool = False) -> T:
        if self._engine.wait_for_log is not None:
            with anyio.CancelScope(deadline=self._end):
                await self._engine.wait_for_log()
        while True:
            attempt = Attempt(
                is_function=is_function,
                skippable_until=self._skippable_until(),
                deadline=self._end,
                is_for_group=self._is_for_group,
                key=self._key,
            )
            try:
                return await once(attempt)
            except Exception as error:
                abort = _as_abort(error, attempt)
                is_over = anyio.current_time() >= self._end and attempt.skipped_for is None
                if abort is None or not abort.retryable or is_over:
                    if abort is None or abort is error:
                        raise
                    raise abort from error
            finally:
                abort, attempt.failed_reads = None, ()  # their tracebacks refer to this frame
            self._count += 1
            await anyio.sleep(self._backoff())
            if not is_function:  # a program's function may turn to other actors
                await self._wait_out(attempt.skipped_for)

    async def _wait_out(self, outage: Obstacle | None) -> None:
        """Wait for the end of an outage that has aborted the last attempt. Another could not commit any sooner."""
        if outage is not None and outage.wait and self._count > _QUICK_ATTEMPTS:
            with anyio.CancelScope(deadline=min(self._send_at, anyio.current_time() + _MAX_OUTAGE_WAIT)):
                await outage.wait()

    def _skippable_until(self) -> float | None:
        """Return until when the attempt that starts now may be skipped. If it must be sent, plan the next such one."""
        now = anyio.current_time()
        if now < self._send_at:
            return self._end
        self._send_at = min(self._end, self._start + max(_FIRST_RESEND, (now - self._start) * _RESEND_GROWTH))
        return None

    def _backoff(self) -> float:
        self._random = self._random or Random()  # seeding is slow, and most transactions need one attempt
        return self._random.uniform(0.0, min(_INITIAL_BACKOFF * 2 ** min(self._count - 1, 16), _MAX_BACKOFF))

    def __repr__(self) -> str:
        return f"<Attempts, {self._count} failed>"


def _as_abort(error: Exception, attempt: Attempt) -> TransactionAborted | None:
    """Return the abort that the error of a commit or of reads stands for, or None for any other error."""
    if attempt.is_committing:
        return error if isinstance(error, TransactionAborted) else None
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
