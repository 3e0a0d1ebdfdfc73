"""A coordinator that is one of several replicas: runs the rounds of :mod:`.rounds` for its core.

A fence rests on a row lock and not on a clock, so a mistaken one costs only retryable aborts. Every replica lists a
refused commit in ``refused_commits``, and any can ``forget()`` it.

On another replica, ``get_transaction_state()`` may report an abort as PREPARING until all earlier transactions of its
own replica are decided.

Beside other replicas, a transaction with more than 16 actors prepares them one by one only in a retry.
"""

from __future__ import annotations

import logging
from functools import partial
from itertools import islice
from math import inf
from typing import TYPE_CHECKING, Final, Self

import anyio
import anyio.lowlevel

from orbit_net._base.aio.alarm import Alarm
from orbit_net._base.aio.backend import LoneSignal, current_backend
from orbit_net._base.aio.failing_loops import checkpoint_failures
from orbit_net._base.aio.tasks import start_shared
from orbit_net._base.observe.coordinators import CoordinatorStatus, SlotFenced
from orbit_net._base.observe.topics import observed
from orbit_net._transports.common.unusable import Unusable
from orbit_net._transports.transactions.coordinating.engine import CoordinatorEngine
from orbit_net._transports.transactions.core.coordinator import LOST, LogUnreachable
from orbit_net._transports.transactions.core.messages import Prepare, StateKind
from orbit_net._transports.transactions.core.records import Decided, Failed
from orbit_net._transports.transactions.replicas.core import ReplicaCore
from orbit_net._transports.transactions.replicas.rounds import SILENCE, NotWritten, Rewound, Round, Sweep
from orbit_net._transports.transactions.storage.log import MemoryLog
from orbit_net._transports.transactions.transaction_id import TransactionId, family_of
from orbit_net.errors import StorageError, TransactionAborted, TransactionInDoubt

if TYPE_CHECKING:
    from random import Random

    from orbit_net._transports.common.feature_settings import TransactionConfig
    from orbit_net._transports.transactions.core.effects import Outgoing
    from orbit_net._transports.transactions.core.messages import TransactionState
    from orbit_net._transports.transactions.core.transaction import Transaction
    from orbit_net._transports.transactions.replicas.rounds import Result, SharedLog
    from orbit_net._transports.transactions.transport import BroadcastResult, TransactionMessageSender
    from orbit_net.model import NodeId

_SWEEP_INTERVAL: Final = 1.0
"""Seconds between sweeps. Each is also a sign of life."""
_RECONNECT: Final = 0.25
"""Seconds between attempts to reach the log."""
_MAX_ASKED: Final = 256
"""Queries in one round, so that many of them cannot hold up the commits."""

_log = logging.getLogger("orbit_net.transactions")


class _Query:
    """A query that waits for a round. It has no ``state`` if that has failed."""

    def __init__(self, identity: TransactionId) -> None:
        self.identity = identity
        self.state: TransactionState | None = None
        self.done = anyio.Event()


class CoordinatorReplica(CoordinatorEngine):
    """A coordinator whose decisions are in a log that it shares with the other processes of its node ID."""

    _core: ReplicaCore

    def __init__(
        self,
        node_id: NodeId,
        sender: TransactionMessageSender,
        shared_log: SharedLog,
        *,
        config: TransactionConfig | None = None,
        random: Random | None = None,
        may_open_in_outage: bool = False,
    ) -> None:
        """With ``may_open_in_outage``, :meth:`open` succeeds while the log is unreachable, and transactions wait."""
        self._work = LoneSignal()  # first, because the core takes it
        super().__init__(node_id, sender, log=MemoryLog(), config=config, random=random)  # the rounds store decisions
        self._shared_log = shared_log
        self._queries: dict[_Query, None] = {}
        self._unsure: set[TransactionId] = set()
        """The RECORDING transactions that were in a round whose outcome is unknown."""
        self._has_slot = False
        self._beat = self._confirmed = 0
        self._refusals = ""
        self._sweep_at = -inf
        self._sweep_alarm = Alarm(lambda: self._sweep_at, self._on_sweep_due)
        self._is_sweep_due = True
        self._connected_at = inf
        """Since when no round has failed."""
        self._is_in_outage = False
        self._outage_ended_at = -inf
        self._may_open_in_outage = may_open_in_outage
        if may_open_in_outage:
            self.before_begin = self._require_first_slot
            self.wait_for_log = self._wait_for_first_slot

    def _new_core(self) -> ReplicaCore:
        return ReplicaCore(self.node_id, self.config, self._record, self._work.set)

    # --- lifecycle -------------------------------------------------------------------------------

    @property
    def _has_ever_claimed(self) -> bool:
        return self._core.slot.log_id != 0

    async def _wait_for_first_slot(self) -> None:
        while self.driver.serving and not self._has_ever_claimed:  # noqa: ASYNC110 - as often as the log is tried
            await anyio.sleep(_RECONNECT)

    async def _require_first_slot(self) -> None:
        await anyio.lowlevel.checkpoint()
        if self.driver.serving and not self._has_ever_claimed:
            raise TransactionAborted(f"the shared log of {self.node_id} is unreachable", retryable=True)

    async def open(self) -> Self:
        """Claim a slot in the shared log. If that raises :class:`StorageError`, the coordinator is left closed."""
        await super().open()
        try:
            await self._first_step()
        except BaseException:
            await self.aclose()
            raise
        self._warn_of_refused()
        start_shared(self.driver.tasks, self._run)
        start_shared(self.driver.tasks, self._sweep_alarm.run)
        return self

    async def _first_step(self) -> None:
        try:
            await self._step()
        except StorageError as error:
            error.retryable = not isinstance(error, (Unusable, Rewound))
            if not (error.retryable and self._may_open_in_outage):
                raise
            self._on_outage(error)

    async def aclose(self) -> None:
        """Stop the coordinator and free its slot, so that the other replicas take over at once."""
        try:
            await super().aclose()
        finally:
            self._fail_queries()
            last = None
            if self._has_slot and self.driver.failure is None:
                last = self._new_round()
                last.is_last = True
            self._has_slot = False
            await self._shared_log.aclose(last)

    @property
    def serving(self) -> bool:
        """Whether the coordinator can commit transactions: it is open, and its shared log is reachable."""
        return self.driver.serving and not self._is_in_outage

    def status(self) -> CoordinatorStatus:
        """Return the status for the metrics. Another thread may call this."""
        return super().status()._replace(is_log_unreachable=not self.serving)

    # --- queries ---------------------------------------------------------------------------------

    @checkpoint_failures
    async def get_transaction_state(self, transaction_id: TransactionId) -> TransactionState:
        """Return the durable state of a transaction of any replica.

        Another replica's aborted transaction is PREPARING until that replica has decided all earlier ones, or has been
        fenced. Raises :class:`TransactionInDoubt` if the log is needed and unreachable.
        """
        self.check_serving()
        is_foreign = transaction_id.coordinator != self.node_id
        if is_foreign or not transaction_id.log_id or self._core.get(transaction_id) is not None:
            return await super().get_transaction_state(transaction_id)
        # This also keeps guesses from the database. The family is unknown before the first slot.
        if self._has_ever_claimed and family_of(transaction_id.log_id) != family_of(self._core.log_id):
            await anyio.lowlevel.checkpoint()
            return LOST
        return await self._read(transaction_id)

    @checkpoint_failures
    async def forget(self, transaction_id: TransactionId | str) -> None:
        """Durably remove a transaction from the :attr:`refused_commits` of all replicas."""
        self.check_serving()
        await self._wait_for_sweep()
        await super().forget(transaction_id)
        await self._wait_for_sweep()

    async def _wait_for_sweep(self) -> None:
        self._is_sweep_due = True
        await self._read(TransactionId.new(self.node_id))

    async def _read(self, identity: TransactionId) -> TransactionState:
        query = _Query(identity)
        self._queries[query] = None
        self._work.set()
        try:
            if not self._is_in_outage:  # otherwise a silent database would hold the caller for its whole timeout
                await query.done.wait()
        finally:
            self._queries.pop(query, None)
        if query.state is None:
            raise LogUnreachable(f"the shared log of {self.node_id} is unreachable")
        return query.state

    def _fail_queries(self) -> None:
        for query in self._queries:
            query.done.set()
        self._queries.clear()

    def _is_manual(self, identity: TransactionId) -> bool:
        # Without its slot, a transaction cannot be looked up, and must not be presumed aborted.
        return not identity.log_id and identity.coordinator == self.node_id and self._core.get(identity) is None

    def _on_delivered(self, outgoing: Outgoing, result: BroadcastResult) -> None:
        if isinstance(outgoing.message, Prepare):
            identity, now = outgoing.message.transaction_id, current_backend().clock()
            for target, delivery in result.deliveries.items():
                if delivery.reply is None and delivery.error is None:
                    self._take(partial(self._core.reject_participant, identity, target, now))
        super()._on_delivered(outgoing, result)

    # --- rounds ----------------------------------------------------------------------------------

    def _record(self, transaction: Transaction) -> None:
        self._work.set()

    def _on_sweep_due(self) -> None:
        self._sweep_at = inf
        self._is_sweep_due = True
        self._work.set()

    async def _run(self) -> None:
        while self.driver.serving:
            is_connected = self._connected_at < inf
            if is_connected and self._has_slot and not (self._is_sweep_due or self._has_urgent_work()):
                await self._work.wait()
                continue
            try:
                await self._step()
            except StorageError as error:
                self._connected_at = inf
                if isinstance(error, Rewound) or (isinstance(error, Unusable) and not self._has_ever_claimed):
                    _log.error("the coordinator %s has stopped: %s", self.node_id, error)
                    self.driver.fail(error)
                    self._fail_queries()
                elif not is_connected:  # one lost connection is no outage
                    self._on_outage(error)
                    await anyio.sleep(_RECONNECT)

    def _has_urgent_work(self) -> bool:
        core = self._core
        return bool(core.recording or self._queries) or any(isinstance(end, Failed) for end in core.ends.values())

    async def _step(self) -> None:
        """Run one round, after whatever it needs first."""
        if self._connected_at == inf:
            await self._shared_log.connect()
        if not self._has_slot:
            self._core.move_to(await self._shared_log.claim())
            self._has_slot, self._confirmed = True, 0
        if self.driver.serving:  # a coordinator that closes has sent Abort for what was not RECORDING by then
            await self._round()
        self._connected_at = min(self._connected_at, current_backend().clock())
        if self._is_in_outage:
            self._is_in_outage, self._outage_ended_at = False, self._connected_at
            _log.info("%s has reached its shared log again", self.node_id)

    def _new_round(self) -> Round:
        core = self._core
        self._beat += 1
        return Round(core.slot, self._beat, self._confirmed, core.floor(), ended=list(core.ends.values()))

    async def _round(self) -> None:
        core = self._core
        former = [identity for identity in core.recording if not core.slot.has(identity)]
        self._abort_unwritten(former, f"this replica of {self.node_id} was taken for dead")
        former = [identity for identity in former if identity in core.recording]
        own = [transaction for transaction in core.recording.values() if core.slot.has(transaction.id)]
        if self._is_in_outage:  # this round will probably fail too, and leave its commits in doubt
            own = [transaction for transaction in own if transaction.id in self._unsure]
        queries = list(islice(self._queries, _MAX_ASKED))
        work = self._new_round()
        work.decided = [Decided(each.id, tuple(each.participants.values())) for each in own]
        work.asked = [*former, *(query.identity for query in queries)]
        if self._is_sweep_due:
            self._is_sweep_due = False
            now = current_backend().clock()
            fences = not self._is_in_outage and now >= self._outage_ended_at + SILENCE
            work.sweep = Sweep(core.adopted(), self._refusals, fences)
            work.sweep.is_recent = now < self._connected_at + SILENCE
        began = current_backend().clock()
        try:
            result = await self._shared_log.run(work)
        except StorageError as error:
            if not isinstance(error, NotWritten):  # they would keep their locks for as long as a cutover lasts
                self._unsure.update(transaction.id for transaction in own)
            self._is_sweep_due = True
            raise
        if result is None:
            _log.warning("another replica of %s has taken this one for dead; its undecided work aborts", self.node_id)
            self._has_slot, self._is_sweep_due = False, True
            return
        core.heard_at = began
        self._on_result(work, result, former)
        for query, state in zip(queries, result.states[len(former) :], strict=True):
            self._queries.pop(query, None)
            query.state = state
            query.done.set()

    def _on_result(self, work: Round, result: Result, former: list[TransactionId]) -> None:
        core, now = self._core, current_backend().clock()
        self._confirmed = work.beat
        for decided in work.decided:
            self.driver.do(core.recorded(decided.transaction_id, now))
        for identity, state in zip(former, result.states, strict=False):
            self._settle(identity, state.kind, now)
        if self._unsure:
            self._unsure.intersection_update(core.recording)
        if work.sweep is not None:
            self._on_sweep(result, now)
        for record in work.ended:
            if core.ends.get(record.transaction_id) is record:
                del core.ends[record.transaction_id]
            if isinstance(record, Failed):
                self._refusals = ""  # another replica may forget it before the digest has changed here

    def _on_sweep(self, result: Result, now: float) -> None:
        core = self._core
        core.has_peers = result.replicas > 1
        for log_id in result.fenced:
            _log.info("%s takes over from its silent replica in slot %d", self.node_id, log_id - family_of(log_id))
            if observed.transactions is not None:
                observed.transactions.count(SlotFenced, (str(self.node_id),), 0.0)
        if result.refused is not None:
            core.set_refused(result.refused, core.ends, now)  # the round has read them before it wrote its ends
        self._refusals = result.refusals
        effects = core.adopt(result.orphans, now)
        self.driver.do(effects)
        if observed.transactions is not None:
            for outgoing in effects.now:
                self._emit("recover", outgoing.message.transaction_id)
        self._sweep_at = now + _SWEEP_INTERVAL
        self._sweep_alarm.nudge()

    def _settle(self, identity: TransactionId, kind: StateKind, now: float) -> None:
        """Conclude a transaction whose record may have been written just before its slot was fenced."""
        if kind.commits or kind is StateKind.FAILED:
            self.driver.do(self._core.recorded(identity, now))
        elif kind.aborts:
            self.driver.do(self._core.not_recorded(identity, "its commit did not reach the shared log", now))
        else:  # others may have finished and pruned it
            self.driver.do(self._core.drop(identity, now))
            if (waiter := self._waiters.get(identity)) is not None:
                waiter.fail(TransactionInDoubt(f"the shared log no longer has the outcome of {identity}"))

    def _abort_unwritten(self, recording: list[TransactionId], reason: str) -> None:
        """Abort those of the RECORDING transactions that certainly have no record. No round may be running."""
        for identity in recording:
            if identity not in self._unsure:
                self.driver.do(self._core.not_recorded(identity, reason, anyio.current_time()))

    def _on_outage(self, error: StorageError) -> None:
        level = logging.DEBUG if self._is_in_outage else logging.WARNING
        _log.log(level, "%s cannot commit while its shared log is unreachable: %s", self.node_id, error)
        self._is_in_outage = True
        self._abort_unwritten(list(self._core.recording), f"the shared log of {self.node_id} is unreachable")
        self._fail_queries()
