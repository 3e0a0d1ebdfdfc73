"""The retry loop of ``attempts()``.

An attempt that will be retried suppresses its abort, and cannot see whether the loop then continues. A ``return`` in
the loop would pass for a commit. So, as for an exception that an asyncio task never hands over, the abort is logged
if the loop's iterator is discarded before the loop or the program has taken the outcome.

In an outage, an attempt may be *skipped*: it aborts before any Prepare (see :mod:`..sending.outages`). That hides a
refusal of a healthy participant. So attempts are also sent at growing intervals, and a skipped one is never the last.
"""

from __future__ import annotations

import logging
import weakref
from random import Random
from typing import TYPE_CHECKING, Final, Protocol, Self

import anyio
import anyio.lowlevel

from orbit_net._base.public import set_module
from orbit_net._transports.transactions.coordinating.open_transaction import RetryState, retry_state_of
from orbit_net.errors import ConfigurationError, TransactionAborted

if TYPE_CHECKING:
    from collections.abc import Awaitable, Callable
    from contextlib import AbstractAsyncContextManager
    from types import TracebackType

    from orbit_net._transports.transactions.coordinating.open_transaction import OpenTransaction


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

_log = logging.getLogger("orbit_net.transactions")


class _Begin(Protocol):
    def __call__(self, *, previous_attempts: int) -> AbstractAsyncContextManager[OpenTransaction]: ...


@set_module("orbit_net.transactions")
class Attempts:
    """An async iterator that yields a new transaction attempt after each retryable failure.

    See :meth:`~orbit_net.transactions.TransactionCoordinator.attempts`. ``number`` is the count of attempts so far.
    """

    def __init__(
        self,
        begin: _Begin,
        within: float,
        random: Random | None = None,
        *,
        has_fixed_operations: bool = False,
        wait_for_log: Callable[[], Awaitable[None]] | None = None,
    ) -> None:
        self.number = 0
        self._begin = begin
        self._within = within
        self._start = self._end = 0.0
        self._send_at = 0.0
        """From this time on, the next attempt cannot be skipped."""
        self._random = random
        self._last: TransactionAttempt | None = None
        self._has_fixed_operations = has_fixed_operations
        """Whether each attempt needs the same actors. A program's own loop may turn to others after some attempts."""
        self._wait_for_log = wait_for_log
        """Of a coordinator that may open in an outage of its log: waits until a transaction can begin."""

    def __aiter__(self) -> Self:
        return self

    async def __anext__(self) -> TransactionAttempt:
        if self._last is None:
            self._start = self._send_at = anyio.current_time()
            self._end = self._start + self._within
            await anyio.lowlevel.checkpoint()
            if self._wait_for_log is not None:
                with anyio.CancelScope(deadline=self._end):
                    await self._wait_for_log()
        elif self._last.again is None:
            raise ConfigurationError("a transaction attempt was not entered: use 'async with attempt as transaction'")
        elif not self._last.again:
            raise StopAsyncIteration
        else:
            await anyio.sleep(self.pause())
            await self._wait_out_outage(self._last)
        self._last = TransactionAttempt(self._begin(previous_attempts=self.number), self)
        self.number += 1
        return self._last

    async def _wait_out_outage(self, last: TransactionAttempt) -> None:
        """If an outage has aborted the last attempt, wait for its end. Another attempt could not commit any sooner."""
        obstacle = last._retry.skipped_for  # noqa: SLF001 - of this module
        if obstacle is not None and obstacle.wait and self._has_fixed_operations and self.number > _QUICK_ATTEMPTS:
            with anyio.CancelScope(deadline=min(self._send_at, anyio.current_time() + _MAX_OUTAGE_WAIT)):
                await obstacle.wait()

    def _skippable_until(self) -> float | None:
        """Return until when the attempt that starts now may be skipped. If it must be sent, plan the next such one."""
        now = anyio.current_time()
        if now < self._send_at:
            return self._end
        self._send_at = min(self._end, self._start + max(_FIRST_RESEND, (now - self._start) * _RESEND_GROWTH))
        return None

    def pause(self) -> float:
        """Return the backoff before the next attempt at a transaction, in seconds, with jitter."""
        self._random = self._random or Random()  # seeding is slow, and most transactions need one attempt
        return self._random.uniform(0.0, min(_INITIAL_BACKOFF * 2 ** min(self.number - 1, 16), _MAX_BACKOFF))

    @property
    def over(self) -> bool:
        """Whether the time limit for retrying the transaction has passed."""
        return anyio.current_time() >= self._end

    def __repr__(self) -> str:
        return f"<Attempts, {self.number} made>"


@set_module("orbit_net.transactions")
class TransactionAttempt:
    """One attempt at a transaction, for ``async with``. Afterwards, ``again`` is whether it will be retried."""

    def __init__(self, block: AbstractAsyncContextManager[OpenTransaction], owner: Attempts) -> None:
        self._again: bool | None = None
        self._block = block
        self._owner: Attempts | None = owner
        self._number = owner.number + 1
        self._retry = RetryState()
        self._unseen_abort: weakref.finalize[[str], Attempts] | None = None

    @property
    def again(self) -> bool | None:
        """Whether the attempt has aborted and will be retried. None before it is entered."""
        if self._unseen_abort is not None:
            self._unseen_abort.detach()
        return self._again

    @again.setter
    def again(self, again: bool | None) -> None:
        self._again = again

    async def __aenter__(self) -> OpenTransaction:
        self.again = False
        transaction = await self._block.__aenter__()
        assert self._owner is not None
        self._retry = retry_state_of(transaction)
        self._retry.skippable_until = self._owner._skippable_until()  # noqa: SLF001 - of this module
        return transaction

    async def __aexit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> bool:
        try:
            await self._block.__aexit__(kind, error, trace)
        except TransactionAborted as aborted:
            if not (aborted.retryable and self._retry_after(aborted)):
                raise
            return True
        return self._is_retryable(error) and self._retry_after(error)

    def _retry_after(self, error: BaseException | None) -> bool:
        """Have the loop continue after a retryable error, and return True, unless its time is over."""
        assert self._owner is not None
        if self._owner.over and self._retry.skipped_for is None:
            return False
        self._again = True
        self._unseen_abort = weakref.finalize(self._owner, _log_unseen_abort, str(error))
        self._retry.on_state_read = self._unseen_abort.detach
        self._owner = None  # without a reference cycle, a loop that is left is discarded immediately
        return True

    def _is_retryable(self, error: BaseException | None) -> bool:
        """Whether an error of the block comes from the transaction itself, and another attempt may succeed."""
        failed_read, self._retry.failed_read = self._retry.failed_read, None
        if isinstance(error, TransactionAborted):
            return error.retryable
        return failed_read is not None and error is failed_read and failed_read.retryable

    def __repr__(self) -> str:
        return f"<TransactionAttempt {self._number}>"


def _log_unseen_abort(reason: str) -> None:
    _log.error(
        "a transaction has aborted, and its attempts() loop was left before the retry, so nothing was committed. Use "
        "transact(), or move 'return' or 'break' after the loop. The abort: %s",
        reason,
    )
