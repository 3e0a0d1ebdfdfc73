"""Runs an attempt on replicated actors alone as one request to the Raft group. It has no phases, and takes no lock."""

from __future__ import annotations

from typing import TYPE_CHECKING

from orbit_net._base.observe.topics import observed
from orbit_net._transports.common.replication import Verdict
from orbit_net._transports.transactions.core.drafts import check_drafts
from orbit_net._transports.transactions.phase_stats import ShortTransaction
from orbit_net._transports.transactions.replicated.requests import (
    commit_request,
    failure_of,
    raise_unless_committed,
    refusing_actor,
    states_in,
)
from orbit_net.errors import OrbitError, TransactionAborted, TransactionRefused

if TYPE_CHECKING:
    from collections.abc import Collection, Mapping, Sequence

    from orbit_net._transports.transactions.attempt import Attempt
    from orbit_net._transports.transactions.coordinating.engine import CoordinatorEngine
    from orbit_net._transports.transactions.core.drafts import Draft
    from orbit_net._transports.transactions.replicated.actors import ReplicatedActors
    from orbit_net.model import AddressableReference


class OneEntry:
    """The committer for ``actors``. Its transactions count towards the limit of ``engine``."""

    def __init__(self, engine: CoordinatorEngine, actors: ReplicatedActors) -> None:
        self._engine = engine
        self._actors = actors

    async def commit(self, drafts: Sequence[Draft], attempt: Attempt) -> Mapping[AddressableReference, str]:
        """Commit operations, and return the states that they have read."""
        engine, actors = self._engine, self._actors
        engine.check_serving()
        engine.make_room()
        check_drafts(drafts)
        attempt.is_committing = True
        events = None if observed.transactions is None else ShortTransaction(engine.node_id, drafts)
        engine.submitted += 1
        try:
            if not actors.is_usable:
                await actors.wait_usable([draft[0] for draft in drafts], attempt.wait_limit(attempt.timeout))
            outcome = await actors.group.submit(commit_request(drafts), attempt.key, attempt.timeout, attempt.send_by)
        except BaseException as error:
            failure = failure_of(error) if isinstance(error, OrbitError) else error
            if events is not None:
                events.fail(is_aborted=isinstance(failure, TransactionAborted))
            if failure is error:
                raise
            raise failure from error
        finally:
            engine.submitted -= 1
        if outcome.verdict is not Verdict.SUCCEEDED:
            if events is not None and outcome.verdict is Verdict.REPEATED:
                events.repeat()
            elif events is not None:
                events.fail(refusing_actor(outcome), is_aborted=True)
            raise_unless_committed(outcome)
        if events is not None:
            events.commit()
        return states_in(outcome.result, drafts)

    async def read(
        self, actors: Collection[AddressableReference], attempt: Attempt
    ) -> Mapping[AddressableReference, str]:
        """Return the states of any number of actors. That needs no entry."""
        self._engine.check_serving()
        attempt.is_committing = True
        try:
            return await self._actors.snapshot(actors, attempt.wait_limit(attempt.timeout))
        except TransactionRefused as error:
            raise TransactionAborted(str(error), retryable=error.retryable) from error
