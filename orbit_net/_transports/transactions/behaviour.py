"""The interfaces that two-phase commit participants implement, and a registry for them."""

from __future__ import annotations

from typing import TYPE_CHECKING, Any, Final, Protocol, runtime_checkable

from orbit_net._base.contracts import Method, implements, is_written
from orbit_net._base.public import set_module
from orbit_net._transports.transactions.transaction_id import name_of

if TYPE_CHECKING:
    from collections.abc import Iterator, Mapping, Sequence

    from orbit_net._transports.transactions.core.messages import TransactionOperation, TransactionState, TransactionVote
    from orbit_net._transports.transactions.transaction_id import TransactionId
    from orbit_net.model import AddressableReference

_PARTICIPANT: Final = (
    Method("prepare", ("transaction_id", "operations", "timeout"), is_plain=False, is_required=False),
    Method("commit", ("transaction_id",), is_plain=False, is_required=False),
    Method("abort", ("transaction_id", "reason"), is_plain=False, is_required=False),
    Method("get_transaction_state", ("transaction_id",), is_plain=False, is_required=False),
)


@set_module("orbit_net.transactions")
class TransactionParticipant(Protocol):
    """An actor that takes part in two-phase commit. Its methods must be idempotent for each transaction.

    A result must be durable before it is returned: after voting yes, the participant must be able to commit even after
    a crash. An exception other than :class:`TransactionRefused`, or a result of the wrong type, is logged.
    Any exception in ``prepare`` aborts the transaction. A method is cancelled when its request times out, so ``commit``
    must take less than the coordinator's ``request_timeout``.

    If no decision follows ``prepare``, the :class:`TransactionService` queries the coordinator, and calls ``commit`` or
    ``abort``. An ``abort`` may come without a ``prepare``, or during one, and is then repeated after it.
    """

    async def prepare(
        self, transaction_id: TransactionId, operations: Sequence[TransactionOperation], timeout: float, /
    ) -> TransactionVote:
        """Prepare the operations and vote. The coordinator waits ``timeout`` seconds for the vote."""

    async def commit(self, transaction_id: TransactionId, /) -> None:
        """Commit the transaction. Raise :class:`TransactionRefused` if it never can; other errors are retried."""

    async def abort(self, transaction_id: TransactionId, reason: str, /) -> None:
        """Roll the transaction back. Raise :class:`TransactionRefused` if it never can; other errors are retried."""

    async def get_transaction_state(self, transaction_id: TransactionId, /) -> TransactionState | None:
        """Return this participant's state of the transaction, or None if it does not know it."""


@set_module("orbit_net.transactions")
@runtime_checkable
class ReadableParticipant(TransactionParticipant, Protocol):
    """A two-phase commit participant whose state can be read in a transaction.

    When it prepares an operation of the type ``orbit.read``, it must include its state in its vote.
    """

    async def read(self) -> str:
        """Return the actor's committed state as JSON, for a read in a transaction."""


@set_module("orbit_net.transactions")
class Participants(Protocol):
    """The interface by which the transaction service finds the two-phase commit participants on its node."""

    def find(self, reference: AddressableReference, /) -> TransactionParticipant | None:
        """Return the transaction participant for an actor (its type, and its key as text), or None."""

    def knowing(self, transaction_id: TransactionId, /) -> Iterator[TransactionParticipant]:
        """Yield the local two-phase commit participants that may have taken part in a transaction."""

    @property
    def serving(self) -> bool:
        """Whether the node's two-phase commit participants are ready to process messages."""


@set_module("orbit_net.transactions")
class ParticipantRegistry:
    """A registry of user-defined two-phase commit participants, by actor type and key. Keys are compared as text."""

    def __init__(self) -> None:
        self._participants: dict[tuple[str, str], TransactionParticipant] = {}

    def add(self, reference: AddressableReference, participant: TransactionParticipant) -> None:
        """Register ``participant`` to receive the transaction messages for the actor ``reference``."""
        expected = "a TransactionParticipant. For a Behaviour, use TransactionNode.register()"
        implements("participant", participant, expected, _PARTICIPANT)
        self._participants[name_of(reference)] = participant

    def remove(self, reference: AddressableReference) -> None:
        """Unregister a participant, if it is registered."""
        self._participants.pop(name_of(reference), None)

    def find(self, reference: AddressableReference) -> TransactionParticipant | None:
        """Return the transaction participant that is registered for an actor, or None."""
        return self._participants.get(name_of(reference))

    def knowing(self, transaction_id: TransactionId) -> Iterator[TransactionParticipant]:
        """Yield the participants that may have taken part in a transaction.

        These are all registered participants, since the registry does not track their transactions.
        """
        yield from list(self._participants.values())

    @property
    def serving(self) -> bool:
        """Whether the participants can process transaction messages. Always true, as there is no log to recover."""
        return True

    def __repr__(self) -> str:
        return f"<ParticipantRegistry of {len(self._participants)}>"


def registered_by_name(participants: Participants) -> Mapping[tuple[str, str], TransactionParticipant]:
    """Return a live view of a :class:`ParticipantRegistry` by actor type and key. For any other class it is empty."""
    return participants._participants if type(participants) is ParticipantRegistry else {}  # noqa: SLF001 - of this module


@set_module("orbit_net.transactions")
class Behaviour(Protocol):
    """The transaction logic of one actor type, as pure functions of the actor's state.

    The state is a JSON value, which :class:`~orbit_net.transactions.DurableParticipants` stores.

    Example::

        class BankAccount:
            def initial(self, actor: AddressableReference) -> dict[str, int]:
                return {"balance": 0}

            def apply(self, state: dict[str, int], operation: TransactionOperation) -> dict[str, int]:
                change = operation.operation_data["amount"] * (1 if operation.operation_type == "credit" else -1)
                if state["balance"] + change < 0:
                    raise TransactionRefused("not enough money")
                return {"balance": state["balance"] + change}
    """

    def initial(self, actor: AddressableReference, /) -> Any:
        """Return the state of an actor that no transaction has changed yet."""

    def apply(self, state: Any, operation: TransactionOperation, /) -> Any:
        """Return the state after an operation, or raise :class:`TransactionRefused` to vote no.

        Return :data:`REMOVE` to remove the state. Any other exception is logged and also counts as a no vote. So does a
        state that JSON would change, as with a tuple in it, and returning None, unless ``state`` is None.
        """


def check_behaviour(behaviour: object) -> None:
    """Raise :class:`ConfigurationError` if ``behaviour`` could not take part in a transaction."""
    methods = (
        # An actor that is only read needs no apply(), and one with a stored state no initial().
        Method("apply", ("state", "operation"), is_required=is_written(getattr(behaviour, "apply", None))),
        Method("initial", ("actor",), is_required=False),
    )
    expected = (
        "a Behaviour. For a TransactionParticipant, use a ParticipantRegistry, and for a function that takes a cursor, "
        "PostgresParticipant(connect, function)"
    )
    implements("behaviour", behaviour, expected, methods)
