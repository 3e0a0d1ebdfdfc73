"""Runs a list of operations in one phase, if all its actors are on one host and none is locked.

The host then does at one instant what two-phase commit does under locks, so the result is as serializable. An
acknowledged commit is never missed: on each of its hosts it is either applied, or still holds its locks.

- A snapshot takes one request to its host, which writes nothing.
- Changes need the coordinator's own host, because a lost response would leave the outcome unknown. Their new states are
  one atomic batch in the vote log. No log has their ID, so this is not for a function or a block, which can
  query its transaction.

Whatever stands in the way, such as a lock, a failed check, message hooks or a host without this request, is not
reported from here. The operations then run in two phases, which wait for the obstacle or report it.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Protocol

import anyio

from orbit_net._base.observe.topics import observed
from orbit_net._transports.transactions.convert import TransactionOperationConverter
from orbit_net._transports.transactions.coordinating.failures import by_precedence
from orbit_net._transports.transactions.core.drafts import asks_for_states, check_drafts, operations_of
from orbit_net._transports.transactions.core.messages import Vote, VoteKind
from orbit_net._transports.transactions.core.read import READ
from orbit_net._transports.transactions.core.refusals import refusal_in
from orbit_net._transports.transactions.phase_stats import ShortTransaction
from orbit_net._transports.transactions.sending.batch_client import size_of_operations
from orbit_net._transports.transactions.sending.snapshots import request_snapshot
from orbit_net._transports.transactions.transaction_id import all_as_text, as_text
from orbit_net._transports.transactions.transport import BroadcastResult, Delivery
from orbit_net.errors import StorageError, TransactionAborted, TransactionInDoubt

if TYPE_CHECKING:
    from collections.abc import Collection, Mapping, Sequence

    from orbit_net._transports.transactions.attempt import Attempt
    from orbit_net._transports.transactions.coordinating.engine import CoordinatorEngine
    from orbit_net._transports.transactions.coordinating.two_phases import TwoPhases
    from orbit_net._transports.transactions.core.drafts import Draft
    from orbit_net._transports.transactions.core.messages import TransactionOperation, TransactionVote
    from orbit_net._transports.transactions.core.records import VoteRecord
    from orbit_net._transports.transactions.core_driver import CoreDriver
    from orbit_net._transports.transactions.transaction_id import TransactionId
    from orbit_net.model import AddressableReference


class OwnHost(Protocol):
    """The built-in participants of the coordinator's node."""

    types: Collection[str]
    driver: CoreDriver[VoteRecord]

    def latest_own_commit(self) -> TransactionId | None:
        """Return the last two-phase commit of this node's ID that these participants have applied, or None."""

    def commit_in_one_phase(
        self, transaction_id: TransactionId, operations: Mapping[AddressableReference, Sequence[TransactionOperation]]
    ) -> Mapping[AddressableReference, TransactionVote] | None:
        """Return each actor's vote, and commit if all are yes. None means that the transaction needs two phases."""


class OnePhase:
    """The committer for one host, which falls back to ``two_phases``. Without a ``host``, it takes only snapshots."""

    def __init__(self, engine: CoordinatorEngine, host: OwnHost | None, two_phases: TwoPhases) -> None:
        self._engine = engine
        self._host = host
        self._two_phases = two_phases
        self._is_own_host_reached = False

    def may_apply(self, drafts: Sequence[Draft]) -> bool:
        """Return whether :meth:`commit` is worth trying. This check is cheap."""
        types = () if self._host is None else self._host.types
        return bool(drafts) and (drafts[0][0].addressable_type in types or asks_for_states(drafts))

    async def commit(self, drafts: Sequence[Draft], attempt: Attempt) -> Mapping[AddressableReference, str]:
        """Commit operations, and return the states that they have read. Only a first attempt takes one phase."""
        if not attempt.number:
            attempt.is_committing = True
            if (states := await self._try(drafts, attempt.timeout)) is not None:
                return states
            attempt.is_committing = False
        return await self._two_phases.commit(drafts, attempt)

    async def _try(self, drafts: Sequence[Draft], timeout: float) -> Mapping[AddressableReference, str] | None:
        """Commit in one phase, or do nothing and return None."""
        engine = self._engine
        await engine.before_begin()
        engine.check_serving()
        actors = [draft[0] for draft in drafts]
        found = engine.route.sole_host(actors) if engine.may_bypass_core(all_as_text(actors)) else None
        if found is None:
            return None
        node, exchange = found
        engine.make_room()
        check_drafts(drafts)
        engine.submitted += 1
        try:
            if node == engine.node_id and (host := self._usable_host()) is not None:
                return await self._commit(host, drafts, exchange.largest, timeout)
            if not asks_for_states(drafts):
                return None
            # A silent host delays the transaction that follows no longer than a lost Prepare would.
            return await request_snapshot(exchange, engine.new_id(), actors, min(timeout, engine.config.resend_initial))
        finally:
            engine.submitted -= 1

    def _usable_host(self) -> OwnHost | None:
        """Return the own host, once a two-phase commit of this run has reached it.

        Until then, the node's address may lead to another process with the same ID, which has the real states.
        """
        host = self._host
        if host is None:
            return None
        if not self._is_own_host_reached:
            latest = host.latest_own_commit()
            self._is_own_host_reached = latest is not None and self._engine.has_issued(latest)
        return host if self._is_own_host_reached else None

    async def _commit(
        self, host: OwnHost, drafts: Sequence[Draft], max_size: int, timeout: float
    ) -> Mapping[AddressableReference, str] | None:
        # The behaviours get what a Prepare would carry: keys in text form, within a message's limit.
        operations = operations_of([(as_text(draft[0]), *draft[1:]) for draft in drafts])
        if size_of_operations(list(map(TransactionOperationConverter.to_proto, operations))) > max_size:
            return None
        by_actor: dict[AddressableReference, list[TransactionOperation]] = {}
        for operation in operations:
            by_actor.setdefault(operation.target_actor, []).append(operation)
        identity = self._engine.new_id()
        votes = host.commit_in_one_phase(identity, by_actor)
        if votes is None:
            return None
        reads = [actor for actor, kind, *_ in drafts if kind == READ]
        has_changes = len(reads) < len(drafts)
        is_observed = observed.transactions is not None and has_changes
        events = ShortTransaction(self._engine.node_id, drafts) if is_observed else None
        refusing = _refusing(identity, votes, operations)
        try:
            # A read or a refusal waits too, since it may rest on a commit that is not yet durable.
            failure = await _sync(host, timeout + self._engine.config.completion_timeout)
            if failure is not None and refusing is None and has_changes:
                raise TransactionInDoubt(f"the outcome of the transaction is unknown: {failure}")
            if failure is not None:
                raise TransactionAborted(failure)
            if refusing is not None:
                vote = votes[refusing]
                raise TransactionAborted(f"{refusing} voted {vote}", retryable=vote.retryable, refusal=refusal_in(vote))
        except BaseException:
            if events is not None:
                events.fail(refusing, is_aborted=refusing is not None)
            raise
        if events is not None:
            events.commit()
        return {actor: state for actor in reads if (state := votes[as_text(actor)].state) is not None}


async def _sync(host: OwnHost, timeout: float) -> str | None:
    """Wait until the host's records are durable, or return why they may not be."""
    with anyio.move_on_after(timeout):
        try:
            await host.driver.sync()
        except StorageError as error:
            return str(error)
        return None
    return f"a write of the participants' log timed out after {timeout:g} s"


def _refusing(
    identity: TransactionId,
    votes: Mapping[AddressableReference, TransactionVote],
    operations: Sequence[TransactionOperation],
) -> AddressableReference | None:
    """Return the actor whose no vote two-phase commit would report, if any."""
    if all(vote.kind is not VoteKind.NO for vote in votes.values()):
        return None
    result = BroadcastResult({actor: Delivery(None, Vote(identity, actor, vote)) for actor, vote in votes.items()})
    return next(actor for actor, _ in by_precedence(result, operations) if votes[actor].kind is VoteKind.NO)
