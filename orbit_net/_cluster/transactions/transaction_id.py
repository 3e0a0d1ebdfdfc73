"""The identity of a transaction, and the form of an actor's name that a transaction carries."""

from __future__ import annotations

import re
import time
from dataclasses import dataclass, field
from typing import TYPE_CHECKING, Any, Final, Self
from uuid import UUID, uuid4

from orbit_net._base.public import set_module
from orbit_net._cluster.model.known_hash import Hashed
from orbit_net.errors import ConfigurationError
from orbit_net.model import AddressableReference, NodeId, NoKey, StringKey, key_from_text

if TYPE_CHECKING:
    from random import Random


_UUID: Final = re.compile(r"[0-9a-f]{8}-[0-9a-f]{4}-[0-9a-f]{4}-[0-9a-f]{4}-[0-9a-f]{12}")
_INT64: Final = 1 << 63
_UINT64: Final = 1 << 64


@set_module("orbit_net.transactions")
@dataclass(frozen=True, slots=True)
class TransactionId(Hashed):
    """One transaction: a UUID, the node that coordinates it, and when that node began it, in ms since 1970, for people.

    The coordinator is the one whom a participant in doubt asks. ``log_id`` says in which log it keeps its decisions:
    another one does not know this transaction, and that says nothing of its end. ``number`` rises from each transaction
    of one log to the next, and ``previous_attempts`` is how often its owner has tried the same before. All are 0 for
    coordinators of Orbit-RS, and in what their participants send back.
    """

    id: str
    coordinator: NodeId
    created_at: int
    log_id: int = field(default=0, compare=False)
    number: int = field(default=0, compare=False)
    previous_attempts: int = field(default=0, compare=False)
    context: tuple[tuple[str, str], ...] = field(default=(), compare=False, repr=False)
    """What observers of its owner say to those of its participants, and to their own after a restart."""

    def __post_init__(self) -> None:
        given: Any = self.id
        text = given.lower() if isinstance(given, str) else ""
        if _UUID.fullmatch(text) is None:
            raise ConfigurationError(f"TransactionId.id is {self.id!r}; it must be a UUID in its text form")
        object.__setattr__(self, "id", text)
        if not isinstance(self.coordinator, NodeId):
            raise ConfigurationError(f"TransactionId.coordinator is {self.coordinator!r}; it must be a NodeId")
        if type(self.created_at) is not int or not 0 <= self.created_at < _INT64:
            raise ConfigurationError(f"TransactionId.created_at is {self.created_at!r}; it must be ms from 0 to 2⁶³-1")
        for name in ("log_id", "number", "previous_attempts"):
            value = getattr(self, name)
            if type(value) is not int or not 0 <= value < _UINT64:
                raise ConfigurationError(f"TransactionId.{name} is {value!r}; it must be a number from 0 to 2⁶⁴-1")

    @classmethod
    def generate(
        cls,
        coordinator: NodeId,
        *,
        log_id: int = 0,
        number: int = 0,
        previous_attempts: int = 0,
        now_ms: int | None = None,
        random: Random | None = None,
    ) -> Self:
        """Return a new id of ``coordinator``; by the given clock and chance where a test wants to know it."""
        uuid = uuid4() if random is None else UUID(int=random.getrandbits(128), version=4)
        created_at = int(time.time() * 1_000) if now_ms is None else now_ms
        return cls(str(uuid), coordinator, created_at, log_id, number, previous_attempts)

    @classmethod
    def new(cls, coordinator: NodeId) -> Self:
        """Return :meth:`generate` of ``coordinator``, by the name that it has in Orbit-RS."""
        return cls.generate(coordinator)

    @property
    def place(self) -> int:
        """What is larger for each later transaction of one log; by the clock of coordinators that give no number."""
        return self.number if self.log_id else self.created_at

    @property
    def rank(self) -> tuple[int, str]:
        """What is smaller for an older transaction, of whatever coordinator: for one that was tried more often."""
        return -self.previous_attempts, self.id

    def __hash__(self) -> int:
        try:
            return self._hash
        except AttributeError:
            return self._hash_of(self.id)  # unique by itself

    def __str__(self) -> str:
        return f"{self.id}@{self.coordinator}"


def as_text(reference: AddressableReference) -> AddressableReference:
    """Return an actor's name as a transaction carries it: the kind of its key is lost, ``no-key`` aside.

    A number 42 and the text ``42`` are the same there, so participants are told apart in this form only.
    """
    key = reference.key
    # The wire writes "no-key" for an actor without one, so a key of that text comes back as none.
    if isinstance(key, NoKey) or (isinstance(key, StringKey) and key.key != "no-key"):
        return reference
    return AddressableReference(reference.addressable_type, key_from_text(str(key)))
