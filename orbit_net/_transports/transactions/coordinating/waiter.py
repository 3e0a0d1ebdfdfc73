"""The result of a commit, for the caller that waits for it."""

from __future__ import annotations

from contextvars import copy_context
from typing import TYPE_CHECKING

import anyio

from orbit_net._base.aio.backend import current_backend
from orbit_net._transports.transactions.core.messages import StateKind, TransactionState
from orbit_net.errors import OrbitError, TransactionAborted, TransactionError, TransactionInDoubt

if TYPE_CHECKING:
    from collections.abc import Mapping

    from orbit_net._transports.transactions.core.effects import News
    from orbit_net._transports.transactions.transaction_id import TransactionId
    from orbit_net.model import AddressableReference


class OutcomeWaiter:
    """The future of a caller that is committing a transaction. It has events for the decision and for completion.

    ``context`` has the caller's context variables, for the messages of its transaction.
    """

    __slots__ = (
        "_completion",
        "_limit",
        "context",
        "decided",
        "error",
        "finished",
        "identity",
        "refusal",
        "retryable",
        "state",
        "states",
    )

    def __init__(self, identity: TransactionId) -> None:
        self.identity = identity
        self.context = copy_context()
        self.decided = anyio.Event()
        self.finished = anyio.Event()
        self.state: TransactionState | None = None
        self.error: OrbitError | None = None
        self.retryable = False
        self.refusal: str | None = None
        self.states: Mapping[AddressableReference, str] = {}
        self._limit: anyio.CancelScope | None = None
        self._completion = 0.0

    async def wait(self, timeout: float, completion: float) -> None:
        """Wait for the decision and the completion: ``timeout`` seconds in all, and ``completion`` after the decision.

        Hot path: the decision only shortens the wait, and does not wake the caller.
        """
        self._completion = completion
        with anyio.move_on_after(completion if self.decided.is_set() else timeout) as self._limit:
            await self.finished.wait()
            if not self.decided.is_set():
                await self.decided.wait()

    def update_state(self, news: News) -> None:
        """Record the decision or the completion."""
        self.state = news.state
        self.retryable = news.retryable
        self.states = news.states or self.states
        if self._limit is not None and not (news.final or self.decided.is_set()):
            self._limit.deadline = min(self._limit.deadline, current_backend().clock() + self._completion)
        self.decided.set()
        if news.final:
            self.finished.set()

    def fail(self, error: OrbitError) -> None:
        """Wake the caller with an error, because no outcome will arrive."""
        self.error = error
        self.decided.set()
        self.finished.set()

    def result(self) -> TransactionState:
        """Return the final state of a committed transaction, or raise."""
        state = self.state
        if state is None:
            raise self.error or TransactionInDoubt(f"the outcome of {self.identity} is unknown")
        # A heuristic failure: some participants committed and one refused. It is neither success nor retryable.
        if state.kind is StateKind.FAILED:
            raise TransactionError(
                f"the transaction {self.identity} was not committed on every participant: it is {state}"
            )
        # COMMITTING is a success too: the decision is durable, and the remaining participants will get it.
        if not state.kind.commits:
            raise TransactionAborted(state.details or "no reason given", retryable=self.retryable, refusal=self.refusal)
        return state
