"""Two-phase commit participants that persist their votes and states, and query coordinators when in doubt."""

from __future__ import annotations

from typing import TYPE_CHECKING, Any, Self

from orbit_net._base.aio.lifecycle import Openable
from orbit_net._base.public import set_module
from orbit_net._transports.transactions.participating.host import ParticipantHost
from orbit_net._transports.transactions.transaction_id import as_text

if TYPE_CHECKING:
    from collections.abc import Iterator, Sequence

    from orbit_net._transports.common.feature_settings import ParticipantConfig
    from orbit_net._transports.transactions.behaviour import Behaviour
    from orbit_net._transports.transactions.core.messages import TransactionOperation, TransactionState, TransactionVote
    from orbit_net._transports.transactions.storage.log import VoteLog
    from orbit_net._transports.transactions.transaction_id import TransactionId
    from orbit_net._transports.transactions.transport import TransactionMessageSender
    from orbit_net.errors import StorageError
    from orbit_net.model import AddressableReference, NodeId


@set_module("orbit_net.transactions")
class DurableParticipants(Openable):
    """The actors of one node that take part in two-phase commit, each with a :class:`Behaviour` and a durable state.

    An actor is locked from its yes vote until the decision. A conflicting transaction waits, or gets a retryable no
    vote if waiting could deadlock. Use it with ``async with``, which recovers the log.

    Args:
        node_id: This node's ID.
        sender: Used to query the coordinators of in-doubt transactions. Without it, they wait for a resend.
        log: The vote log, such as a :class:`DiskVoteLog`. Without one, no type can be registered.
        config: Timeouts and limits.
    """

    def __init__(
        self,
        node_id: NodeId,
        sender: TransactionMessageSender | None = None,
        *,
        log: VoteLog | None = None,
        config: ParticipantConfig | None = None,
    ) -> None:
        self._host = ParticipantHost(node_id, sender, log=log, config=config)

    @property
    def node_id(self) -> NodeId:
        """The ID of the participants' node."""
        return self._host.node_id

    @property
    def config(self) -> ParticipantConfig:
        """The participants' timeouts and limits."""
        return self._host.config

    def register(self, actor_type: str, behaviour: Behaviour) -> None:
        """Register the transaction logic (:class:`Behaviour`) of an actor type.

        Raises :class:`ConfigurationError` without a log, for a type that is already registered, or if ``apply`` is
        ``async def``.
        """
        self._host.register(actor_type, behaviour)

    # --- lifecycle -------------------------------------------------------------------------------

    async def open(self) -> Self:
        """Recover the participants' log, and ask the coordinators for the outcome of in-doubt transactions.

        If that raises :class:`StorageError`, the participants are left closed.
        """
        self._bind_loop()
        await self._host.open()
        return self

    async def aclose(self) -> None:
        """Stop processing two-phase commit requests, and close the participants' log."""
        await self._host.aclose()

    @property
    def serving(self) -> bool:
        """Whether the participants can process transactions: their log has been recovered and has not failed."""
        return self._host.driver.serving

    @property
    def failure(self) -> StorageError | None:
        """The log error that stopped the participants, or None."""
        return self._host.driver.failure

    # --- actors ----------------------------------------------------------------------------------

    def find(self, reference: AddressableReference) -> DurableParticipant | None:
        """Return the transaction participant for an actor, or None if its type is not registered."""
        # Actors exist implicitly, with their initial state until a commit changes it.
        return DurableParticipant(self._host, reference) if reference.addressable_type in self._host.types else None

    def knowing(self, transaction_id: TransactionId) -> Iterator[DurableParticipant]:
        """Yield the local participants that have prepared a transaction or still retain its outcome.

        Those that have committed come first: the first gives the node's status, on which an operator may abort.
        """
        for actor in self._host.actors_of(transaction_id):
            yield DurableParticipant(self._host, actor)

    def state(self, reference: AddressableReference) -> Any:
        """Return a copy of an actor's committed state.

        Raises :class:`TransactionRefused` if its type is not registered, if it belongs on another node, or if the node
        may have lost its log. Raises :class:`ConfigurationError` before the log has been opened.
        """
        return self._host.state(reference)

    async def read(self, actor: AddressableReference) -> str:
        """Return an actor's committed state as JSON, once it is durable."""
        return await self._host.read(actor)

    @property
    def in_doubt(self) -> int:
        """The number of transactions that wait for their coordinator's decision."""
        return self._host.core.in_doubt

    @property
    def in_doubt_transactions(self) -> list[TransactionId]:
        """The IDs of the transactions that wait for their coordinator's decision."""
        return self._host.core.in_doubt_transactions

    async def prepare(
        self, actor: AddressableReference, transaction_id: TransactionId, operations: Sequence[TransactionOperation]
    ) -> TransactionVote:
        """Prepare operations on an actor and return its vote, waiting for its lock. A yes vote is durable.

        If the caller is cancelled, the vote is sent to the coordinator as a separate message.
        """
        return await self._host.prepare(actor, transaction_id, operations)

    async def commit(self, actor: AddressableReference, transaction_id: TransactionId) -> None:
        """Commit a transaction on an actor, and return once that is durable."""
        await self._host.commit(actor, transaction_id)

    async def abort(self, actor: AddressableReference, transaction_id: TransactionId, reason: str) -> None:
        """Abort a transaction on an actor."""
        await self._host.abort(actor, transaction_id, reason)

    async def resolve(
        self, transaction_id: TransactionId | str, *, commit: bool, reason: str = "operator decision"
    ) -> None:
        """Force the outcome of an in-doubt transaction whose coordinator is lost (a heuristic decision).

        The coordinator is queried once more first. If it does not respond or does not know the outcome, all local
        actors commit or abort durably, and a warning is logged. Check the other nodes' participants with
        ``GetTransactionStatus`` beforehand, so that the outcomes agree. If the caller is cancelled, the transaction may
        or may not be resolved.

        Raises:
            TransactionRefused: The transaction is not in doubt, or the coordinator responded. Its decision, if it has
                one, has been applied.
            StorageError: The log has failed.
        """
        await self._host.resolve(transaction_id, commit=commit, reason=reason)

    async def status(self, actor: AddressableReference, transaction_id: TransactionId) -> TransactionState | None:
        """Return a transaction's durable state at one actor, or None if the actor has no record of it."""
        return await self._host.status(actor, transaction_id)

    def __repr__(self) -> str:
        types = ", ".join(sorted(self._host.types)) or "no type"
        return f"<DurableParticipants of {self.node_id} {self._host.driver.state}: {types}; {self.in_doubt} in doubt>"


@set_module("orbit_net.transactions")
class DurableParticipant:
    """One actor of :class:`DurableParticipants`, with the :class:`TransactionParticipant` interface.

    If the log has failed, the methods raise :class:`StorageError`, and the request may or may not have taken effect.
    """

    __slots__ = ("_host", "reference")

    def __init__(self, host: ParticipantHost, reference: AddressableReference) -> None:
        self._host = host
        self.reference = as_text(reference)

    @property
    def state(self) -> Any:
        """A copy of the actor's committed state."""
        return self._host.state(self.reference)

    async def read(self) -> str:
        """Return the actor's committed state as JSON."""
        return await self._host.read(self.reference)

    async def prepare(
        self, transaction_id: TransactionId, operations: Sequence[TransactionOperation], timeout: float
    ) -> TransactionVote:
        """Prepare a transaction's operations. The vote is yes if the actor can be locked and accepts all of them."""
        return await self._host.prepare_at_home(self.reference, transaction_id, operations, timeout)

    async def commit(self, transaction_id: TransactionId) -> None:
        """Commit a transaction: the state that it prepared becomes the actor's state.

        Raises :class:`TransactionRefused` if the transaction is not prepared or was aborted.
        """
        await self._host.commit(self.reference, transaction_id)

    async def abort(self, transaction_id: TransactionId, reason: str) -> None:
        """Abort a transaction and discard its prepared state.

        Raises :class:`TransactionRefused` if the transaction has committed.
        """
        await self._host.abort(self.reference, transaction_id, reason)

    async def get_transaction_state(self, transaction_id: TransactionId) -> TransactionState | None:
        """Return a transaction's state at this actor: PREPARED, COMMITTED or ABORTED.

        Returns None if the transaction is unknown, or older than the retained history.
        """
        return await self._host.status(self.reference, transaction_id)

    def __repr__(self) -> str:
        return f"<DurableParticipant {self.reference} of {self._host.node_id}>"


def host_of(participants: DurableParticipants) -> ParticipantHost:
    """Return the host that runs a node's built-in participants."""
    return participants._host  # noqa: SLF001 - of this module
