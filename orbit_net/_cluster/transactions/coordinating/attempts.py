"""The retry loop of ``attempts()``."""

from __future__ import annotations

from random import Random
from typing import TYPE_CHECKING, Final, Protocol, Self

import anyio
import anyio.lowlevel

from orbit_net._base.public import set_module
from orbit_net.errors import ConfigurationError, TransactionAborted

if TYPE_CHECKING:
    from contextlib import AbstractAsyncContextManager
    from types import TracebackType

    from orbit_net._cluster.transactions.coordinating.open_transaction import OpenTransaction


_INITIAL_BACKOFF: Final = 0.01
_MAX_BACKOFF: Final = 0.5


class _Begin(Protocol):
    def __call__(self, *, previous_attempts: int) -> AbstractAsyncContextManager[OpenTransaction]: ...


@set_module("orbit_net.transactions")
class Attempts:
    """An async iterator that yields a new transaction attempt after each retryable failure.

    See :meth:`~orbit_net.transactions.TransactionCoordinator.attempts`. ``number`` is the count of attempts so far.
    """

    def __init__(self, begin: _Begin, within: float, random: Random | None = None) -> None:
        self.number = 0
        self._begin = begin
        self._within = within
        self._end = 0.0
        self._random = random or Random()
        self._last: TransactionAttempt | None = None

    def __aiter__(self) -> Self:
        return self

    async def __anext__(self) -> TransactionAttempt:
        if self._last is None:
            self._end = anyio.current_time() + self._within
            await anyio.lowlevel.checkpoint()
        elif self._last.again is None:
            raise ConfigurationError("a transaction attempt was not entered: use 'async with attempt as transaction'")
        elif not self._last.again:
            raise StopAsyncIteration
        else:
            await anyio.sleep(self.pause())
        self._last = TransactionAttempt(self._begin(previous_attempts=self.number), self)
        self.number += 1
        return self._last

    def pause(self) -> float:
        """Return the backoff before the next attempt at a transaction, in seconds, with jitter."""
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
        self.again: bool | None = None
        self._block = block
        self._owner = owner
        self._transaction: OpenTransaction | None = None

    async def __aenter__(self) -> OpenTransaction:
        self.again = False
        self._transaction = await self._block.__aenter__()
        return self._transaction

    async def __aexit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> bool:
        try:
            await self._block.__aexit__(kind, error, trace)
        except TransactionAborted as aborted:
            error = aborted
            self.again = aborted.retryable and not self._owner.over
            if not self.again:
                raise
        else:
            self.again = self._is_retryable(error) and not self._owner.over
        return self.again

    def _is_retryable(self, error: BaseException | None) -> bool:
        """Whether an error of the block comes from the transaction itself, and another attempt may succeed."""
        assert self._transaction is not None
        failed_read, self._transaction._failed_read = self._transaction._failed_read, None  # noqa: SLF001 - same package
        if isinstance(error, TransactionAborted):
            return error.retryable
        return failed_read is not None and error is failed_read and failed_read.retryable

    def __repr__(self) -> str:
        return f"<TransactionAttempt {self._owner.number}>"
