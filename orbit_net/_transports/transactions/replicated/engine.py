"""Drives a coordinator that is a member of a Raft group: submits its decisions, and reports them to participants."""

from __future__ import annotations

from contextlib import suppress
from functools import partial
from typing import TYPE_CHECKING, Final

import anyio

from orbit_net._base.aio.backend import LoneSignal, current_backend
from orbit_net._base.aio.failing_loops import checkpoint_failures
from orbit_net._base.observe.topics import observed
from orbit_net._transports.common.replication import Outcome, Verdict
from orbit_net._transports.transactions.coordinating.engine import CoordinatorEngine
from orbit_net._transports.transactions.core.coordinator import FORGOTTEN
from orbit_net._transports.transactions.core.messages import StateKind, TransactionState
from orbit_net._transports.transactions.core.read import is_read
from orbit_net._transports.transactions.core.records import Decided
from orbit_net._transports.transactions.core.transaction import Phase
from orbit_net._transports.transactions.replicated.actors import row_of, unavailable
from orbit_net._transports.transactions.replicated.core import GroupCore, Proposal
from orbit_net._transports.transactions.replicated.requests import (
    Decision,
    Failure,
    commit_request,
    error_of,
    read_commit_row,
    states_in,
)
from orbit_net._transports.transactions.replicated.rows import COMMIT, epoch_row
from orbit_net._transports.transactions.storage.encoding import decode_record, encode_record
from orbit_net._transports.transactions.transaction_id import is_decided_by_group, is_of_other_group, reference_of
from orbit_net.errors import (
    OrbitError,
    OutcomeUnknown,
    TransactionAborted,
    TransactionInDoubt,
    TransactionRefused,
)

if TYPE_CHECKING:
    from orbit_net._transports.transactions.coordinating.open_transaction import Attempt
    from orbit_net._transports.transactions.coordinating.waiter import OutcomeWaiter
    from orbit_net._transports.transactions.core.effects import News
    from orbit_net._transports.transactions.core.read_set import ReadSet
    from orbit_net._transports.transactions.core.transaction import Transaction
    from orbit_net._transports.transactions.replicated.actors import ReplicatedActors
    from orbit_net._transports.transactions.transaction_id import TransactionId
    from orbit_net.model import AddressableReference

_QUERY_TIMEOUT: Final = 4.0
"""Seconds for the group's response to a query: more than an election, and less than a participant waits."""
_PAUSE: Final = 0.1
"""Seconds before a request is repeated that the group could not take."""
_FINISH_DELAY: Final = 1.0
"""Seconds for which finished commits are collected, so that one entry deletes their rows."""
_MAX_FINISHED: Final = 10_000
"""Commits in one such entry, which then has half the size that an entry may have."""

_COMMITTED: Final = TransactionState(StateKind.COMMITTING)
_ABORTED: Final = TransactionState(StateKind.ABORTED, "the Raft group has aborted it without its coordinator")
_LOST: Final = TransactionState(StateKind.UNKNOWN, "the Raft group has been replaced, and may have lost the outcome")


class GroupEngine(CoordinatorEngine):
    """A coordinator whose transactions may have replicated actors or a key. The others run as without a group."""

    _core: GroupCore
    _core_class = GroupCore

    def join(self, actors: ReplicatedActors) -> None:
        """Use a group. Call this before the start."""
        self.actors = actors
        self._group = actors.group
        self.replicated_types = actors.types
        self._core.replicated_types = actors.types
        self._core.submit = self._start_recording
        self._has_finished = LoneSignal()

    # --- application interface -------------------------------------------------------------------

    async def _deciding_group(self, attempt: Attempt) -> int | None:
        # The ID has to show it, and so a transaction whose operations are not known yet must assume it.
        if not (self.actors.types if attempt.is_for_group is None else attempt.is_for_group):
            return None
        if self._group.cluster_id is None:
            self.check_serving()
            try:
                await self.actors.wait_usable((), attempt.wait_limit(self.config.timeout))
            except TransactionAborted:
                attempt.is_committing = True
                raise
        return self._group.cluster_id

    def _hosted_actors(self, transaction: Transaction) -> list[AddressableReference]:
        return [actor for actor in transaction.participants.values() if actor.addressable_type not in self.actors.types]

    async def _read_text(
        self, transaction_id: TransactionId, actor: AddressableReference, reads: ReadSet, timeout: float
    ) -> str:
        if actor.addressable_type not in self.actors.types:
            return await super()._read_text(transaction_id, actor, reads, timeout)
        try:
            await self.actors.catch_up([actor], timeout)
        except TransactionAborted as error:  # the transaction is still open
            raise TransactionRefused(f"cannot read {actor}: {error}", retryable=error.retryable) from error
        reads.note_row(row_of(actor), self._group.table)
        return self.actors.text(actor)

    async def _commit(self, transaction_id: TransactionId, attempt: Attempt) -> OutcomeWaiter:
        self.check_serving()
        transaction = self._core.transactions.get(transaction_id)
        if transaction is None or transaction.phase is not Phase.ACTIVE or not is_decided_by_group(transaction.id):
            return await super()._commit(transaction_id, attempt)
        if not self.actors.is_usable:
            await self._wait_for_group(transaction, attempt)
        proposal = Proposal(self._group.table.get(epoch_row(str(self.node_id))), attempt.key, attempt.result)
        if transaction.phase is Phase.ACTIVE:
            self._core.proposals[transaction_id] = proposal
        waiter = await super()._commit(transaction_id, attempt)
        if proposal.error is not None:
            raise proposal.error
        if not (proposal.is_submitted or waiter.retryable or waiter.error):
            await self._check_reads(proposal, attempt.wait_limit(transaction.timeout))
        return waiter

    async def _wait_for_group(self, transaction: Transaction, attempt: Attempt) -> None:
        """Wait before any Prepare, so that no actor is locked during an outage of the group."""
        try:
            await self.actors.wait_usable(transaction.participants, attempt.wait_limit(transaction.timeout))
        except BaseException as error:
            reason = str(error) if isinstance(error, TransactionAborted) else "the caller was cancelled"
            self._abort_if_undecided(transaction.id, reason)
            raise

    async def _check_reads(self, proposal: Proposal, timeout: float) -> None:
        """Raise a retryable abort if a hosted actor may have refused operations that rest on a stale read."""
        if reads := [each for each in proposal.operations if is_read(each) and each.operation_data is not None]:
            await self.actors.catch_up((), timeout)
            try:
                self.actors.check_unchanged(reads)
            except TransactionRefused as error:
                raise TransactionAborted(str(error), retryable=error.retryable) from None

    # --- recording -------------------------------------------------------------------------------

    def _start_recording(self, transaction: Transaction, proposal: Proposal) -> None:
        proposal.is_submitted = True
        record = partial(self._record, transaction, proposal)
        conclude = partial(self._conclude, transaction, proposal)
        self._context_of(transaction.id).copy().run(self.driver.ask, (), record, conclude)

    async def _record(self, transaction: Transaction, proposal: Proposal) -> Outcome | OrbitError:
        """Return the group's outcome, or why there is none."""
        identity, decision = transaction.id, None
        if transaction.participants:
            record = encode_record(Decided(identity, tuple(transaction.participants.values()))).decode()
            decision = Decision(identity.id, str(self.node_id), proposal.epoch, record)
        states = {} if proposal.key is None else transaction.states
        request = commit_request(proposal.operations, decision, proposal.value, states)
        try:
            return await self._group.submit(request, proposal.key, transaction.timeout)
        except OutcomeUnknown as error:
            if decision is None:
                return in_doubt(error)
        except OrbitError as error:
            return unavailable(error)
        while True:  # the hosted actors are locked until the outcome is known
            with suppress(OrbitError):
                if await self._resolve(identity):
                    _, result = read_commit_row(self._group.table[COMMIT + identity.id])
                    return Outcome(Verdict.SUCCEEDED, result, 0)
                return TransactionAborted("its commit did not reach the Raft group", retryable=True)
            await anyio.sleep(_PAUSE)

    def _conclude(self, transaction: Transaction, proposal: Proposal, outcome: Outcome | OrbitError) -> None:
        now = current_backend().clock()
        if isinstance(outcome, TransactionInDoubt):
            if observed.transactions is not None:
                self._emit("end", transaction.id, "unknown")
            self._core.drop(transaction)
            if (waiter := self._waiters.get(transaction.id)) is not None:
                waiter.fail(outcome)
            return
        if isinstance(outcome, Outcome):
            error = error_of(outcome)
            if observed.transactions is not None:
                self._emit_votes(transaction, outcome)
            if error is None:
                actors = (*transaction.participants.values(), *transaction.replicated.values())
                transaction.states.update(states_in(outcome.result, actors))
                self.driver.do(self._core.recorded(transaction, now))
                return
        else:
            error = outcome
        proposal.error = error
        self.driver.do(self._core.not_recorded(transaction, str(error), now))

    def _emit_votes(self, transaction: Transaction, outcome: Outcome) -> None:
        """Emit the phases of the replicated actors, which all have the same entry."""
        from orbit_net._transports.transactions.phase_stats import emit_phase  # noqa: PLC0415 - loaded only when observed

        emit = partial(emit_phase, "participant", identity=transaction.id, node=self.node_id)
        if outcome.verdict is Verdict.SUCCEEDED:
            for actor in transaction.replicated:
                emit("vote", participants=[actor], outcome="yes")
                emit("commit", participants=[actor], outcome="done")
        elif outcome.verdict is Verdict.FAILED and (name := Failure(*outcome.result).actor) is not None:
            emit("vote", participants=[reference_of(*name)], outcome="no")

    # --- queries ---------------------------------------------------------------------------------

    async def _resolve(self, identity: TransactionId) -> bool:
        """Return whether the group has committed a transaction. It aborts an undecided one."""
        await self._group.wait_usable(_QUERY_TIMEOUT)
        if COMMIT + identity.id in self._group.table:
            return True
        request = "resolve", identity.id, str(identity.coordinator)
        return bool((await self._group.submit(request, None, _QUERY_TIMEOUT)).result)

    async def state_in_group(self, identity: TransactionId) -> TransactionState | None:
        """Return the group's response to a participant of any coordinator, or None if this coordinator has one."""
        known = self._core.get(identity)
        if known is not None and known.phase is not Phase.RECORDING:
            return None
        try:
            await self._group.wait_usable(_QUERY_TIMEOUT)
            if self._may_have_lost(identity):
                await self._group.read_index(_QUERY_TIMEOUT)
                return _COMMITTED if COMMIT + identity.id in self._group.table else _LOST
            return _COMMITTED if await self._resolve(identity) else _ABORTED
        except OrbitError as error:
            raise TransactionRefused(str(unavailable(error)), retryable=True) from error

    def _may_have_lost(self, identity: TransactionId) -> bool:
        """Return whether the group may lack the entry of a commit, so that a missing row does not show an abort.

        A group gets a new cluster ID when it is founded again, forced or restored. The log of a sole voter can also go
        back with its folder, which the coordinator's log in that folder then shows.
        """
        assert self._group.cluster_id is not None
        if is_of_other_group(identity, self._group.cluster_id):
            return True
        is_sole_voter = self._group.voters == {str(self.node_id)}
        return is_sole_voter and identity.coordinator == self.node_id and self._core.lacks_run(identity)

    @checkpoint_failures
    async def get_transaction_state(self, transaction_id: TransactionId) -> TransactionState:
        """Return the durable state of a transaction."""
        state = await super().get_transaction_state(transaction_id)
        if not is_decided_by_group(transaction_id) or self._core.get(transaction_id) is not None:
            return state
        try:
            await self.actors.catch_up((), _QUERY_TIMEOUT)
        except TransactionAborted as error:
            raise TransactionInDoubt(str(error)) from error
        return _COMMITTED if COMMIT + transaction_id.id in self._group.table else FORGOTTEN

    # --- the rows of commits ---------------------------------------------------------------------

    def _publish(self, news: News) -> None:
        super()._publish(news)
        if self._core.finished:
            self._has_finished.set()

    @checkpoint_failures
    async def forget(self, transaction_id: TransactionId | str) -> None:
        """Durably turn a refused commit into a finished one."""
        await super().forget(transaction_id)
        try:
            await self._delete_finished()
        except OrbitError as error:
            self._has_finished.set()
            raise in_doubt(error) from error

    async def run(self) -> None:
        """Resend the commits of earlier runs, and delete the rows of finished ones, until cancelled."""
        await self._adopt_commits()
        while True:
            while not self._core.finished:
                await self._has_finished.wait()
            await anyio.sleep(_FINISH_DELAY)
            with suppress(OrbitError):
                await self._delete_finished()

    async def _adopt_commits(self) -> None:
        while True:
            with suppress(OrbitError):
                await self._group.read_index(_QUERY_TIMEOUT)
                break
            await anyio.sleep(_PAUSE)
        for text in [text for row, text in self._group.table.items() if row.startswith(COMMIT)]:
            encoded, _ = read_commit_row(text)
            record = decode_record(encoded)
            assert isinstance(record, Decided)
            identity = record.transaction_id
            if identity.coordinator == self.node_id and self._core.get(identity) is None:
                self.driver.do(self._core.adopt(record, anyio.current_time()))
                if observed.transactions is not None and identity in self._core.transactions:
                    self._emit("recover", identity)

    async def _delete_finished(self) -> None:
        core = self._core
        while core.finished:
            uuids, core.finished = core.finished[:_MAX_FINISHED], core.finished[_MAX_FINISHED:]
            try:
                await self._group.submit(("finish", uuids), None, _QUERY_TIMEOUT)
            except BaseException:
                core.finished += uuids
                raise


def in_doubt(error: OrbitError) -> TransactionInDoubt:
    """Return the error for a commit that the group may yet apply."""
    doubt = TransactionInDoubt(f"the Raft group has not reported the outcome: {error}")
    doubt.__cause__ = error
    return doubt
