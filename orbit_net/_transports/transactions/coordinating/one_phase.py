"""Runs a list of operations in one phase, if all its actors are on one host and none is locked.

The host then does at one instant what two-phase commit does under locks, so the result is as serializable. An
acknowledged commit is never missed: on each of its hosts it is either applied, or still holds its locks.

- A snapshot takes one request to its host, which writes nothing.
- Changes need the coordinator's own host, because a lost response would leave the outcome unknown. Their new states are
  one atomic batch in the vote log. No log has their ID, so this is only for transactions whose ID no program can learn:
  not for a function or a block, and not under an observer.

Whatever stands in the way, such as a lock, a failed check, message hooks or a host of an earlier release, is not
reported from here. The operations then run in two phases, which wait for the obstacle or report it.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Protocol

import anyio

from orbit_net._base.observe.topics import observed
from orbit_net._transports.transactions.convert import TransactionOperationConverter
from orbit_net._transports.transactions.coordinating.failures import by_precedence
from orbit_net._transports.transactions.core.messages import Vote, VoteKind
from orbit_net._transports.transactions.core.read import is_read, is_snapshot
from orbit_net._transports.transactions.core.refusals import refusal_in
from orbit_net._transports.transactions.core.transaction import check_operations
from orbit_net._transports.transactions.sending.batch_client import size_of_operations
from orbit_net._transports.transactions.sending.snapshots import request_snapshot
from orbit_net._transports.transactions.transaction_id import all_as_text, as_text
from orbit_net._transports.transactions.transport import BroadcastResult, Delivery
from orbit_net.errors import StorageError, TransactionAborted, TransactionInDoubt

if TYPE_CHECKING:
    from collections.abc import Collection, Mapping, Sequence

    from orbit_net._transports.transactions.coordinating.engine import CoordinatorEngine
    from orbit_net._transports.transactions.core.messages import TransactionOperation, TransactionVote
    from orbit_net._transports.transactions.core.records import VoteRecord
    from orbit_net._transports.transactions.core_driver import CoreDriver
    from orbit_net._transports.transactions.sending.route import Route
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
    """The transactions of ``engine`` that bypass its core. Without a ``host``, those are only snapshots."""

    def __init__(self, engine: CoordinatorEngine, route: Route) -> None:
        self.host: OwnHost | None = None
        self._engine = engine
        self._route = route
        self._is_own_host_reached = False

    def may_apply(self, operations: Sequence[TransactionOperation]) -> bool:
        """Return whether :meth:`run` is worth trying. This check is cheap."""
        if not operations:
            return False
        types = () if self.host is None or observed.transactions is not None else self.host.types
        return operations[0].target_actor.addressable_type in types or is_snapshot(operations)

    async def run(
        self, operations: Sequence[TransactionOperation], timeout: float
    ) -> Mapping[AddressableReference, str] | None:
        """Commit operations and return the states that they have read, or do nothing and return None.

        ``timeout`` is that of the votes. Raises like a commit in two phases.
        """
        engine = self._engine
        await engine.before_begin()
        engine.check_serving()
        actors = [each.target_actor for each in operations]
        found = self._route.sole_host(actors) if engine.may_bypass_core(all_as_text(actors)) else None
        if found is None:
            return None
        node, exchange = found
        engine.make_room()
        check_operations(operations)
        engine.submitted += 1
        try:
            if node == engine.node_id and (host := self._usable_host()) is not None:
                return await self._commit(host, operations, exchange.largest, timeout)
            if not is_snapshot(operations):
                return None
            # A silent host delays the transaction that follows no longer than a lost Prepare would.
            return await request_snapshot(exchange, engine.new_id(), actors, min(timeout, engine.config.resend_initial))
        finally:
            engine.submitted -= 1

    def _usable_host(self) -> OwnHost | None:
        """Return the own host, once a two-phase commit of this run has reached it.

        Until then, the node's address may lead to another process with the same ID, which has the real states.
        """
        host = self.host
        if host is None or observed.transactions is not None:
            return None
        if not self._is_own_host_reached:
            latest = host.latest_own_commit()
            self._is_own_host_reached = latest is not None and self._engine.has_issued(latest)
        return host if self._is_own_host_reached else None

    async def _commit(
        self, host: OwnHost, operations: Sequence[TransactionOperation], max_size: int, timeout: float
    ) -> Mapping[AddressableReference, str] | None:
        # The behaviours get what a Prepare would carry: copies, with keys in text form, and within a message's limit.
        encoded = list(map(TransactionOperationConverter.to_proto, operations))
        if size_of_operations(encoded) > max_size:
            return None
        by_actor: dict[AddressableReference, list[TransactionOperation]] = {}
        for operation in map(TransactionOperationConverter.from_proto, encoded):
            by_actor.setdefault(operation.target_actor, []).append(operation)
        identity = self._engine.new_id()
        votes = host.commit_in_one_phase(identity, by_actor)
        if votes is None:
            return None
        is_refused = any(vote.kind is VoteKind.NO for vote in votes.values())
        # A read or a refusal waits too, since it may rest on a commit that is not yet durable.
        failure = await _sync(host, timeout + self._engine.config.completion_timeout)
        if failure is not None:
            if is_refused or all(map(is_read, operations)):
                raise TransactionAborted(failure)
            raise TransactionInDoubt(f"the outcome of the transaction is unknown: {failure}")
        if is_refused:
            raise _abort(identity, votes, operations)
        reads = [each.target_actor for each in operations if is_read(each)]
        return {actor: state for actor in reads if (state := votes[as_text(actor)].state) is not None}

    def __repr__(self) -> str:
        return f"<OnePhase of {self._engine.node_id}>"


async def _sync(host: OwnHost, timeout: float) -> str | None:
    """Wait until the host's records are durable, or return why they may not be."""
    with anyio.move_on_after(timeout):
        try:
            await host.driver.sync()
        except StorageError as error:
            return str(error)
        return None
    return f"a write of the participants' log timed out after {timeout:g} s"


def _abort(
    identity: TransactionId,
    votes: Mapping[AddressableReference, TransactionVote],
    operations: Sequence[TransactionOperation],
) -> TransactionAborted:
    """Return the error for the no vote that two-phase commit would report."""
    result = BroadcastResult({actor: Delivery(None, Vote(identity, actor, vote)) for actor, vote in votes.items()})
    actor = next(actor for actor, _ in by_precedence(result, operations) if votes[actor].kind is VoteKind.NO)
    vote = votes[actor]
    return TransactionAborted(f"{actor} voted {vote}", retryable=vote.retryable, refusal=refusal_in(vote))
