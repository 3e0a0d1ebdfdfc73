"""The Raft group as the log of a coordinator's two-phase commits: submits their decisions, and reports them."""

from __future__ import annotations

from contextlib import suppress
from dataclasses import replace
from functools import partial
from typing import TYPE_CHECKING, Final

import anyio

from orbit_net._base.aio.backend import LoneSignal, current_backend
from orbit_net._base.observe.topics import observed
from orbit_net._transports.common.replication import Outcome, Verdict
from orbit_net._transports.transactions.core.coordinator import FORGOTTEN
from orbit_net._transports.transactions.core.drafts import draft_of
from orbit_net._transports.transactions.core.effects import Effects, News
from orbit_net._transports.transactions.core.messages import StateKind, TransactionState
from orbit_net._transports.transactions.core.read import is_read
from orbit_net._transports.transactions.core.records import Decided
from orbit_net._transports.transactions.core.transaction import Phase, Proposal
from orbit_net._transports.transactions.phase_stats import emit_each, emit_phase
from orbit_net._transports.transactions.replicated.requests import (
    Decision,
    FinishRequest,
    ResolveRequest,
    commit_request,
    error_of,
    in_doubt,
    read_commit_row,
    refusing_actor,
    states_in,
    unavailable,
)
from orbit_net._transports.transactions.replicated.rows import COMMIT, epoch_row
from orbit_net._transports.transactions.storage.encoding import decode_record, encode_record
from orbit_net._transports.transactions.transaction_id import is_of_other_group
from orbit_net.errors import (
    OrbitError,
    OutcomeUnknown,
    TransactionAborted,
    TransactionInDoubt,
    TransactionRefused,
)

if TYPE_CHECKING:
    from orbit_net._transports.transactions.attempt import Attempt
    from orbit_net._transports.transactions.core.coordinator import CoordinatorCore
    from orbit_net._transports.transactions.core.records import DecisionRecord
    from orbit_net._transports.transactions.core.transaction import Transaction
    from orbit_net._transports.transactions.core_driver import CoreDriver
    from orbit_net._transports.transactions.replicated.actors import ReplicatedActors
    from orbit_net._transports.transactions.transaction_id import TransactionId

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


class GroupDecisions:
    """Decides the transactions of ``core`` that may have replicated ``actors`` or a key. ``driver`` runs that core."""

    def __init__(self, actors: ReplicatedActors, core: CoordinatorCore, driver: CoreDriver[DecisionRecord]) -> None:
        self.actors = actors
        self.node_id = core.node
        self._group = actors.group
        self._core = core
        self._driver = driver
        self._has_finished = LoneSignal()

    def decides(self, attempt: Attempt) -> bool:
        """Return whether the group is to decide a transaction. Its ID shows that, before its operations are known."""
        return bool(self.actors.types) if attempt.is_for_group is None else attempt.is_for_group

    async def cluster_id(self, attempt: Attempt) -> int | None:
        """Return the group's ID, for that of a transaction."""
        if self._group.cluster_id is None:
            try:
                await self.actors.wait_usable((), attempt.wait_limit(self._core.config.timeout))
            except TransactionAborted:
                attempt.is_committing = True
                raise
        return self._group.cluster_id

    async def propose(self, transaction: Transaction, attempt: Attempt) -> Proposal:
        """Give a transaction its proposal. Wait for the group first, so that no actor is locked during its outage."""
        if not self.actors.is_usable:
            await self.actors.wait_usable(transaction.participants, attempt.wait_limit(transaction.timeout))
        epoch = self._group.table.get(epoch_row(str(self.node_id)))
        proposal = Proposal(epoch, attempt.key, attempt.result, attempt.send_by)
        if transaction.phase is Phase.ACTIVE:
            transaction.set_aside(proposal, self.actors.types)
        return proposal

    async def check_reads(self, proposal: Proposal, timeout: float) -> None:
        """Raise a retryable abort if a hosted actor may have refused operations that rest on a stale read."""
        if reads := [each for each in proposal.operations if is_read(each) and each.operation_data is not None]:
            await self.actors.catch_up((), timeout)
            try:
                self.actors.check_unchanged(reads)
            except TransactionRefused as error:
                raise TransactionAborted(str(error), retryable=error.retryable) from None

    # --- recording -------------------------------------------------------------------------------

    def record(self, transaction: Transaction) -> None:
        """Submit the proposal of a RECORDING transaction, and pass the outcome to the core."""
        proposal = transaction.proposal
        assert proposal is not None
        proposal.is_submitted = True
        self._driver.ask(
            (), partial(self._submit, transaction, proposal), partial(self._conclude, transaction, proposal)
        )

    async def _submit(self, transaction: Transaction, proposal: Proposal) -> Outcome | OrbitError:
        """Return the group's outcome, or why there is none."""
        identity, decision = transaction.id, None
        if transaction.participants:
            record = encode_record(Decided(identity, tuple(transaction.participants.values()))).decode()
            decision = Decision(identity.id, str(self.node_id), proposal.epoch, record)
        states = {} if proposal.key is None else transaction.states
        request = commit_request(map(draft_of, proposal.operations), decision, proposal.value, states)
        try:
            return await self._group.submit(request, proposal.key, transaction.timeout, proposal.send_by)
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
        core, identity, now = self._core, transaction.id, current_backend().clock()
        proposal.error = error_of(outcome) if isinstance(outcome, Outcome) else outcome
        if isinstance(outcome, TransactionInDoubt):  # it has no hosted actors
            news = News(identity, TransactionState(StateKind.UNKNOWN), final=True)
            self._driver.do(core.drop_unknown(transaction, now).then(Effects(news=(news,))))
        elif isinstance(outcome, Outcome) and proposal.error is None:
            if observed.transactions is not None:
                emit_each("vote", identity, self.node_id, transaction.replicated, "yes")
                emit_each("commit", identity, self.node_id, transaction.replicated, "done")
            operations = (*transaction.operations.values(), *proposal.operations)
            transaction.states.update(states_in(outcome.result, map(draft_of, operations)))
            self._driver.do(core.commit_recorded(transaction, now))
        else:
            if isinstance(outcome, Outcome) and (actor := refusing_actor(outcome)) is not None:
                emit_phase("participant", "vote", identity, self.node_id, [actor], "no")
            self._driver.do(core.abort_unrecorded(transaction, str(proposal.error), now))

    # --- queries ---------------------------------------------------------------------------------

    async def _resolve(self, identity: TransactionId) -> bool:
        """Return whether the group has committed a transaction. It aborts an undecided one."""
        await self._group.wait_usable(_QUERY_TIMEOUT)
        if COMMIT + identity.id in self._group.table:
            return True
        request = ResolveRequest("resolve", identity.id, str(identity.coordinator))
        return bool((await self._group.submit(request, None, _QUERY_TIMEOUT)).result)

    async def state_for_participant(self, identity: TransactionId) -> TransactionState | None:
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

    async def state_for_program(self, transaction_id: TransactionId) -> TransactionState:
        """Return the state of a transaction that the core does not have. Raises :class:`TransactionInDoubt`."""
        try:
            await self.actors.catch_up((), _QUERY_TIMEOUT)
        except TransactionAborted as error:
            raise TransactionInDoubt(str(error)) from error
        return _COMMITTED if COMMIT + transaction_id.id in self._group.table else FORGOTTEN

    # --- the rows of commits ---------------------------------------------------------------------

    def notice_finished(self) -> None:
        """Wake :meth:`run` if the core has finished commits."""
        if self._core.finished:
            self._has_finished.set()

    async def delete_forgotten(self) -> None:
        """Delete the row of a refused commit that the core has forgotten. Raises :class:`TransactionInDoubt`."""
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
            if identity.coordinator != self.node_id or self._core.get(identity) is not None:
                continue
            # Its actors may have moved into the group since.
            hosted = tuple(actor for actor in record.participants if actor.addressable_type not in self.actors.types)
            if hosted:
                message = self._core.resume(replace(record, participants=hosted), anyio.current_time())
                self._driver.do(Effects(now=(message,)))
                emit_phase("coordinator", "recover", identity, self.node_id, hosted)
            else:
                self._core.finished.append(identity.id)

    async def _delete_finished(self) -> None:
        core = self._core
        while core.finished:
            uuids, core.finished = core.finished[:_MAX_FINISHED], core.finished[_MAX_FINISHED:]
            try:
                await self._group.submit(FinishRequest("finish", uuids), None, _QUERY_TIMEOUT)
            except BaseException:
                core.finished += uuids
                raise
