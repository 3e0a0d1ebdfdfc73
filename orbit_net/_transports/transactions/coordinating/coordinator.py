"""The two-phase commit coordinator as applications use it: begins, commits and aborts transactions.

What follows a fault of the coordinator:

- The votes are counted when all nodes have responded, or at the timeout.
- A finished commit is recorded within 2 s, so a later crash does not resend it.
- If the process is paused, its undecided transactions may abort as retryable when it wakes.
- A cancelled caller aborts an undecided transaction. A decision to commit stands, and still reaches every participant.
- A coordinator that closes sends Abort for its undecided transactions, and waits at most 1 s for that. If its log is in
  memory, it also sends its unfinished commits once more.
- A decision without an acknowledgement times out after ``resend_max``, which cancels the participant's ``commit`` or
  ``abort``. It is then resent. The timeout doubles with each resend, up to ``request_timeout``.
- A status query is not retried, because a participant that is in doubt repeats it anyway.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Any, Self, TypeVar, overload

from anyio.lowlevel import checkpoint

from orbit_net._base.aio.failing_loops import checkpoint_failures
from orbit_net._base.aio.lifecycle import Openable
from orbit_net._base.aio.slices import for_each
from orbit_net._base.public import set_module
from orbit_net._base.strict_json import read_json
from orbit_net._base.validation import duration
from orbit_net._transports.common.idempotency import NEEDS_KEY
from orbit_net._transports.transactions.coordinating.committers import Committers
from orbit_net._transports.transactions.coordinating.engine import CoordinatorEngine
from orbit_net._transports.transactions.coordinating.snapshots import distinct_actors
from orbit_net._transports.transactions.core.drafts import drafts_of
from orbit_net.errors import ConfigurationError, TransactionRefused

if TYPE_CHECKING:
    from collections.abc import Awaitable, Callable, Iterable, Mapping
    from contextlib import AbstractAsyncContextManager
    from random import Random

    from orbit_net._base.validation import Timeout
    from orbit_net._transports.common.feature_settings import TransactionConfig
    from orbit_net._transports.transactions.coordinating.one_phase import OwnHost
    from orbit_net._transports.transactions.coordinating.open_transaction import OpenTransaction
    from orbit_net._transports.transactions.core.drafts import OperationLike
    from orbit_net._transports.transactions.core.messages import (
        Acknowledge,
        TransactionOperation,
        TransactionState,
        Vote,
    )
    from orbit_net._transports.transactions.core.transaction import Transaction
    from orbit_net._transports.transactions.report import Report
    from orbit_net._transports.transactions.storage.log import DecisionLog
    from orbit_net._transports.transactions.transaction_id import TransactionId
    from orbit_net._transports.transactions.transport import TransactionMessageSender
    from orbit_net.errors import OrbitError
    from orbit_net.model import AddressableReference, NodeId

T = TypeVar("T")


@set_module("orbit_net.transactions")
class TransactionCoordinator(Openable):
    """Runs two-phase commit: applies operations on several actors atomically, even across crashes.

    Use it with ``async with``. Entering recovers the log and resends unfinished decisions. On exit, decided
    transactions stay in the log and all others are aborted.

    Args:
        node_id: This node's ID, which participants query when they are in doubt.
        sender: Sends messages to participants. Votes arrive in its responses or through :meth:`receive`.
        log: The decision log, such as a :class:`DiskLog`. Without one, beginning a transaction raises
            :class:`ConfigurationError`.
        config: Timeouts and limits.
        random: Source of transaction IDs and backoff jitter.

    Example::

        await coordinator.transact([(alice, "debit", {"amount": 100}), (bob, "credit", {"amount": 100})])
    """

    def __init__(
        self,
        node_id: NodeId,
        sender: TransactionMessageSender,
        *,
        log: DecisionLog | None = None,
        config: TransactionConfig | None = None,
        random: Random | None = None,
    ) -> None:
        self._engine = CoordinatorEngine(node_id, sender, log=log, config=config, random=random)
        self._committers = Committers(self._engine, None)

    @property
    def node_id(self) -> NodeId:
        """The ID of the coordinator's node."""
        return self._engine.node_id

    @property
    def config(self) -> TransactionConfig:
        """The coordinator's timeouts and limits."""
        return self._engine.config

    # --- lifecycle -------------------------------------------------------------------------------

    async def open(self) -> Self:
        """Recover the coordinator's log, and resend the commit decisions that are not yet acknowledged.

        If that raises :class:`StorageError`, the coordinator is left closed.
        """
        self._bind_loop()
        await self._engine.open()
        return self

    async def aclose(self) -> None:
        """Stop the coordinator and close its log. Callers that are still committing get :class:`TransactionInDoubt`.

        The participants of undecided transactions get an Abort, which takes at most a second.
        """
        await self._engine.aclose()

    @property
    def serving(self) -> bool:
        """Whether the coordinator can run transactions: its decision log is recovered, usable and reachable."""
        return self._engine.serving

    @property
    def failure(self) -> OrbitError | None:
        """The log error that stopped the coordinator, or None."""
        return self._engine.driver.failure

    @property
    def under_way(self) -> int:
        """The number of unfinished transactions, including decided ones that wait for an unreachable participant."""
        return self._engine.under_way

    @property
    def unfinished(self) -> tuple[Transaction, ...]:
        """The unfinished transactions, oldest first. They are live objects and must not be modified."""
        return self._engine.unfinished

    @property
    def refused_commits(self) -> list[TransactionId]:
        """The IDs of the transactions that were decided to commit, but which a participant refused, oldest first.

        Their state is FAILED, with the reasons. A participant that finds its vote again still commits.
        """
        return self._engine.refused_commits

    async def forget(self, transaction_id: TransactionId | str) -> None:
        """Durably remove a transaction from :attr:`refused_commits`. From then on it counts as committed.

        Call this only when each participant has committed, or has lost its vote for good. One that came back with its
        vote could be told to abort. If the caller is cancelled, the transaction may or may not be removed.

        Raises:
            TransactionRefused: The transaction is not a refused commit.
            TransactionInDoubt: The log has failed.
        """
        await self._engine.forget(transaction_id)

    # --- application interface -------------------------------------------------------------------

    async def begin_transaction(self, *, timeout: Timeout = None, previous_attempts: int = 0) -> TransactionId:
        """Start a transaction and return its ID. If the caller is cancelled, none is started.

        ``timeout`` limits the wait for votes; the default is that of the config. A transaction with more
        ``previous_attempts`` has priority for locks. Raises :class:`TransactionRefused` if ``config.max_transactions``
        transactions are already unfinished.
        """
        return await self._engine.begin(self._engine.new_attempt(timeout, previous_attempts))

    async def add_operation(self, transaction_id: TransactionId, operation: TransactionOperation) -> None:
        """Add an operation to a transaction. Nothing is sent until the commit. If cancelled, it is not added.

        Raises:
            TransactionRefused: The commit has started, the operation ID is a duplicate, ``max_operations`` is reached,
                or two different actor keys have the same text form.
        """
        await self._engine.add_operation(transaction_id, operation)

    async def commit_transaction(self, transaction_id: TransactionId) -> TransactionState:
        """Commit a transaction and wait until all participants have applied it.

        Returns COMMITTED, or COMMITTING if some take longer than ``completion_timeout``. In both cases the decision is
        durable and is resent until it is acknowledged. Cancellation aborts a transaction that is not yet decided.

        Raises:
            TransactionAborted: A participant voted no, was unreachable or timed out. Nothing takes effect, and the
                reachable participants have been notified.
            TransactionInDoubt: The log or the Raft group failed or stalled, or the coordinator stopped.
            TransactionError: A participant that voted yes reports that it cannot commit.
            TransactionRefused: The transaction has no operations, or its commit was already requested.
        """
        return await self._engine.commit_transaction(transaction_id)

    async def abort_transaction(self, transaction_id: TransactionId, reason: str = "aborted by caller") -> None:
        """Abort a transaction. Prepared participants are notified until they acknowledge.

        Raises :class:`TransactionRefused` if the decision is to commit, or the transaction has ended.
        """
        await self._engine.abort_transaction(transaction_id, reason)

    def transaction(
        self, *, timeout: Timeout = None, previous_attempts: int = 0
    ) -> AbstractAsyncContextManager[OpenTransaction]:
        """Return a context manager for a transaction that commits on normal exit and aborts on an exception.

        Raises like :meth:`commit_transaction`. An exception from the block propagates, unless the block's reads may not
        have been of one instant. It is then the cause of a ``retryable`` :class:`TransactionAborted`.
        """
        return self._engine.transaction(self._engine.new_attempt(timeout, previous_attempts))

    @overload
    async def transact(
        self,
        operations: Iterable[OperationLike],
        *,
        within: Timeout = None,
        vote_timeout: Timeout = None,
        idempotency_key: str | None = None,
        idempotency_ttl: Timeout = None,
    ) -> Mapping[AddressableReference, str]: ...

    @overload
    async def transact(
        self,
        operations: Callable[[OpenTransaction], Awaitable[T]],
        *,
        within: Timeout = None,
        vote_timeout: Timeout = None,
        idempotency_key: str | None = None,
        idempotency_ttl: Timeout = None,
        request: object = None,
    ) -> T: ...

    @checkpoint_failures
    async def transact(
        self,
        operations: Iterable[OperationLike] | Callable[[OpenTransaction], Awaitable[Any]],
        *,
        within: Timeout = None,
        vote_timeout: Timeout = None,
        idempotency_key: str | None = None,
        idempotency_ttl: Timeout = None,
        request: object = None,
    ) -> Any:
        """Commit operations as one transaction, retrying conflicts and outages. It returns only after a commit.

        If the operations depend on a read, pass an async function of an :class:`OpenTransaction`. It runs once for each
        attempt, so it should have no other effects: ``increment()``, ``propose()`` and another transaction's changes
        need an idempotency key there. Its own exceptions abort the transaction, and are retried only if its reads may
        not have been of one instant. It is cancelled if its transaction ends first, as at ``config.idle_timeout``.

        Raises like :meth:`commit_transaction`. After :class:`TransactionAborted` or :class:`TransactionRefused`, as
        above ``max_operations``, nothing has changed. If the caller is cancelled, the transaction may have committed.

        Args:
            operations: Tuples of an actor, an operation's type and its JSON data, which may be left out. An item may
                also be a :class:`TransactionOperation`. Or the function that adds the operations.
            within: The time after which no further attempt starts, by default 30 s.
            vote_timeout: The time for which each attempt waits for its votes, by default ``config.timeout``.
            idempotency_key: Makes the call commit once, on a node with a Raft group. A repetition on any member returns
                the first result, which for a function must be a JSON value. An abort does not use up the key. With
                other operations or another ``request``, a used key raises :class:`TransactionRefused`.
            idempotency_ttl: How long the group retains the key, by default 24 hours.
            request: Required for a function with a key: a JSON value that specifies what is asked, and for whom, such
                as ``["refund", user.id, order.id]``. The key answers only a call with an equal value.

        Returns:
            The function's result. For a list, the JSON text that each actor has sent with its vote, such as the result
            of a :class:`PostgresParticipant`'s ``apply``. A :class:`Behaviour` sends none.

        Example::

            await coordinator.transact([(alice, "change", -30), (bob, "change", 30)])


            async def move_all(transaction):
                balance = await transaction.read(alice)
                await transaction.add_operation(alice, "change", -balance)
                await transaction.add_operation(bob, "change", balance)
                return balance


            moved = await coordinator.transact(move_all)
        """
        if idempotency_ttl is not None and idempotency_key is None:
            raise ConfigurationError(NEEDS_KEY)
        if callable(operations):
            if request is not None and idempotency_key is None:
                raise ConfigurationError("request= has no effect without an idempotency_key")
            return await self._committers.run(
                operations, request, within, vote_timeout, idempotency_key, idempotency_ttl
            )
        if request is not None:
            raise ConfigurationError("request= is only for a function: a list of operations is its own request")
        drafts = drafts_of(operations, self._engine.config.max_operations)
        return await self._committers.commit(drafts, within, vote_timeout, idempotency_key, idempotency_ttl)

    async def read(self, transaction_id: TransactionId, actor: AddressableReference) -> Any:
        """Return an actor's committed state, and add it to the transaction's read set.

        If the state has changed by the prepare phase, the transaction aborts with a ``retryable`` error. Raises the
        sender's error if the actor is unreachable, :class:`TransactionRefused` if it cannot be read or the transaction
        has already changed it, and otherwise like :meth:`add_operation`.
        """
        return await self._engine.read(transaction_id, actor, self._engine.new_attempt())

    @checkpoint_failures
    async def snapshot(
        self, actors: Iterable[AddressableReference], *, within: Timeout = None
    ) -> dict[AddressableReference, Any]:
        """Return a consistent snapshot of several actors' states.

        Replicated actors alone are read without a write, and so are the actors of one host while none is locked.
        Otherwise it runs a read-only transaction, which costs as much as one that writes, and retries it after a
        conflict. Only replicated actors may exceed ``config.max_operations``.

        Raises like :meth:`commit_transaction`, at the latest about 2 s after ``within``, which is 30 s by default.
        """
        engine = self._engine
        wanted, is_replicated = await distinct_actors(actors, self.config.max_operations, engine.replicated_types)
        if not wanted:
            if within is not None:
                duration("within", within)
            await checkpoint()
            engine.check_serving()
            return {}
        texts = await self._committers.snapshot(wanted, within, is_replicated=is_replicated)
        states = {}

        def parse(actor: AddressableReference) -> None:
            text = texts.get(actor)
            if text is None:
                raise TransactionRefused(f"transactional read failed: the actor {actor} did not return its state")
            states[actor] = read_json(text)

        await for_each(wanted, parse)
        return states

    # --- interface to the service ----------------------------------------------------------------

    async def receive(self, message: Vote | Acknowledge, sender: NodeId) -> None:
        """Process a vote or acknowledgement from a participant on the node ``sender``.

        Raises :class:`TransactionRefused` if the message is not from a participant of its transaction, or is for
        another coordinator.
        """
        await self._engine.receive(message, sender)

    async def get_transaction_state(self, transaction_id: TransactionId) -> TransactionState:
        """Return the durable state of a transaction. ABORTED means that it has not committed, and never will.

        The state is UNKNOWN if the transaction may have committed, but the coordinator cannot tell:

        - It is no longer among the last 1,000 finished transactions. The built-in logs keep those across a restart.
        - The decision log has been lost or replaced since the transaction started.
        - The program has sent its Prepare itself.

        Raises :class:`TransactionRefused` for a transaction of another coordinator, and :class:`TransactionInDoubt` if
        the log has failed.
        """
        return await self._engine.get_transaction_state(transaction_id)

    def report(self, transaction_id: TransactionId) -> Report | None:
        """Return the state and participants of an unfinished or recently finished transaction, or None."""
        return self._engine.report(transaction_id)

    def __repr__(self) -> str:
        return f"<TransactionCoordinator {self.node_id} {self._engine.driver.state}, {self.under_way} transactions>"


class CoordinatorView(TransactionCoordinator):
    """The coordinator of a node, which has built the ``engine`` and has the participants of ``host``."""

    def __init__(self, engine: CoordinatorEngine, host: OwnHost | None = None) -> None:
        self._engine = engine
        self._committers = Committers(engine, host)


def engine_of(coordinator: TransactionCoordinator) -> CoordinatorEngine:
    """Return the engine that runs a coordinator's transactions."""
    return coordinator._engine  # noqa: SLF001 - of this module
