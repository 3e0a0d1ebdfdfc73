"""What a handle needs of a turn that calls other actors through invocations."""

from __future__ import annotations

from abc import abstractmethod
from typing import TYPE_CHECKING, Protocol

from orbit_net._actors.classes.turn import Turn

if TYPE_CHECKING:
    from orbit_net._actors.classes.header import Header
    from orbit_net.model import AddressableReference


class OpenTransaction(Protocol):
    """A transaction that calls join with its ``header``. ``calls`` counts those in progress."""

    header: Header
    calls: int

    def receive(self, response: str) -> str:
        """Take a participant's response, and return its result. Raises :class:`ValueError`."""

    def fail(self, reason: str, *, retry: bool) -> None:
        """Prevent the commit."""


class CallingTurn(Turn):
    """A turn that has arrived with ``header``, and may wait for its own calls."""

    __slots__ = ("failed", "header")

    header: Header
    failed: bool

    @property
    @abstractmethod
    def is_in_transaction(self) -> bool:
        """Whether it has begun or joined a transaction."""

    @abstractmethod
    def transaction_of_call(self) -> OpenTransaction | None:
        """Return the transaction that a call of another actor joins, if any."""

    @abstractmethod
    def derived_header(self, callee: AddressableReference, method: str) -> Header | None:
        """Return the keys of a nested call, if the turn has keys."""
