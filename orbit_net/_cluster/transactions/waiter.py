"""Who waits for the end of a transaction, and how it ends for them."""

from __future__ import annotations

from typing import TYPE_CHECKING

import anyio

from orbit_net._cluster.transactions.core.messages import StateKind, TransactionState
from orbit_net.errors import OrbitError, TransactionAborted, TransactionError, TransactionInDoubt

if TYPE_CHECKING:
    from collections.abc import Mapping

    from orbit_net._cluster.transactions.core.step import News
    from orbit_net._cluster.transactions.transaction_id import TransactionId
    from orbit_net.model import AddressableReference


class Waiter:
    """The owner of one transaction: :meth:`update_state` sets ``decided`` and ``finished``, :meth:`fail` sets both."""

    __slots__ = ("decided", "error", "finished", "identity", "retryable", "state", "states")

    def __init__(self, identity: TransactionId) -> None:
        self.identity = identity
        self.decided = anyio.Event()
        self.finished = anyio.Event()
        self.state: TransactionState | None = None
        self.error: OrbitError | None = None
        self.retryable = False
        self.states: Mapping[AddressableReference, str] = {}

    def update_state(self, news: News) -> None:
        """Take notice of the decision, or of the end."""
        self.state = news.state
        self.retryable = news.retryable
        self.states = news.states or self.states
        self.decided.set()
        if news.final:
            self.finished.set()

    def fail(self, error: OrbitError) -> None:
        """Nobody will tell any more."""
        self.error = error
        self.decided.set()
        self.finished.set()

    def result(self) -> TransactionState:
        """Return how it ended, or raise that it did not end well."""
        state = self.state
        if state is None:
            raise self.error or TransactionInDoubt(f"the end of {self.identity} is not known")
        # Some have committed and one never will: neither a success, nor an abort after which all may be tried again.
        if state.kind is StateKind.FAILED:
            raise TransactionError(f"{self.identity} is {state}")
        # COMMITTING is a success as well: it is decided, and those that are missing will be told.
        if not state.kind.commits:
            raise TransactionAborted(state.details or "no reason given", retryable=self.retryable)
        return state
