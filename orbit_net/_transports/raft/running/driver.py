"""The task that runs the sans-IO Raft algorithm: feeds it messages and ticks, and performs its writes and sends."""

from __future__ import annotations

import logging
import time
from collections import deque
from functools import partial
from typing import TYPE_CHECKING, Final

import anyio
from anyio.lowlevel import checkpoint

from orbit_net._base.aio.backend import LoneSignal, current_backend
from orbit_net._base.aio.tasks import TaskOwner
from orbit_net._base.log.rate_limit import OUTAGE, LogRateLimiter
from orbit_net._base.observe.topics import observed
from orbit_net._rpc.transport.timers import Timers
from orbit_net._transports.group.entries import MARK
from orbit_net._transports.group.evaluator import Appended
from orbit_net._transports.raft.applying.applier import Applier, MachineFailed
from orbit_net._transports.raft.applying.outcome_exchange import OutcomeExchange
from orbit_net._transports.raft.applying.waiters import PendingRequest, Waiters
from orbit_net._transports.raft.core.log import commit_matching
from orbit_net._transports.raft.core.messages import Role
from orbit_net._transports.raft.running.disk_watch import DiskWatch
from orbit_net._transports.raft.running.node_stats import NodeReport
from orbit_net._transports.raft.running.outcome_recorder import OutcomeRecorder
from orbit_net._transports.raft.running.ticker import Ticker
from orbit_net._transports.raft.snapshots.compactor import Compactor
from orbit_net._transports.raft.snapshots.intake import with_progress
from orbit_net._transports.raft.snapshots.reader import SnapshotReader
from orbit_net._transports.raft.snapshots.restore_notice import RestoreNotice
from orbit_net._transports.raft.state_machine import NoStateMachine
from orbit_net._transports.raft.storage.contract import directory_of, persist
from orbit_net._transports.raft.storage.encoding import readable
from orbit_net._transports.raft.storage.writer import StorageWriter
from orbit_net.errors import (
    ConfigurationError,
    InternalError,
    OutcomeUnknown,
    ProposalDropped,
    RaftError,
    StateMachineFailed,
    StorageError,
)

if TYPE_CHECKING:
    from collections.abc import Awaitable, Callable, Iterable, Sequence

    from orbit_net._base.aio.tasks import Tasks
    from orbit_net._transports.common.feature_settings import RaftConfig
    from orbit_net._transports.group.evaluator import Evaluator
    from orbit_net._transports.group.machine_check import MachineCheck
    from orbit_net._transports.raft.applying.outcome_exchange import SendQuery
    from orbit_net._transports.raft.core.log import EntryId
    from orbit_net._transports.raft.core.membership import Membership
    from orbit_net._transports.raft.core.messages import Context, Message, Ready
    from orbit_net._transports.raft.core.outcome_history import OutcomeRecord
    from orbit_net._transports.raft.core.raft import RaftCore
    from orbit_net._transports.raft.state_machine import AnyStateMachine
    from orbit_net._transports.raft.storage.memory import Storage


_log = logging.getLogger("orbit_net.raft")

_INBOX: Final = 4_096
"""Maximum queued messages, and local requests. Further messages are dropped and further requests rejected."""


class Driver:
    """Runs a Raft core. Each iteration (a *turn*) steps queued messages, ticks, and executes the core's ``Ready``.

    Only :meth:`run` waits. ``send`` sends a message to another node, and ``changed`` is called after each turn. A
    storage error, broken invariant, failed restore or unexpected exception stops the driver; it is stored in
    ``failure`` and raised to all waiters. ``stopped`` is set however the driver ends.

    ``record`` has the outcomes of the earlier runs, and ``initial_state`` is the state before the log's first entry.
    """

    def __init__(
        self,
        core: RaftCore,
        storage: Storage,
        state_machine: AnyStateMachine,
        config: RaftConfig,
        *,
        evaluator: Evaluator,
        machines: MachineCheck,
        record: OutcomeRecord | None,
        initial_state: Iterable[bytes],
        send: Callable[[Message], None],
        query_outcome: SendQuery | None,
        changed: Callable[[], None],
    ) -> None:
        self.core = core
        self.failure: Exception | None = None
        self.stopped = False
        self.turns = 0
        self.waiters = Waiters()
        self.timers = Timers()
        """The deadlines of the waiters."""
        self._storage = storage
        self._machine = state_machine
        self._writer = StorageWriter(storage, wrote=self._ask_turn)
        has_machine = not isinstance(state_machine, NoStateMachine)
        self.outcomes = OutcomeExchange(
            core, max(config.election_timeout), is_witness=has_machine, wake=self._ask_turn, send=query_outcome
        )
        if record is not None:
            self.outcomes.history.load(record)
        self.recorder = OutcomeRecorder(self.outcomes.history, core.log, storage, self._writer, is_enabled=has_machine)
        self.evaluator = evaluator
        self._machines = machines
        self._applier = Applier(
            state_machine,
            evaluator.state,
            self.waiters,
            self.outcomes,
            core.log,
            store=self.recorder.store,
            initial_state=initial_state,
            wake=self._ask_turn,
        )
        self._compactor = Compactor(
            core,
            storage,
            state_machine,
            self._applier,
            threshold=config.snapshot_threshold,
            failed=self._fail,
            watch=self._writer.watch,
        )
        self._config = config
        self._send = self._send_unchanged = send
        self._restore_notice: RestoreNotice | None = None
        self._changed = changed
        self._messages: deque[Message] = deque()
        self._requests: deque[tuple[Callable[[], None], PendingRequest | None]] = deque()
        self._deferred: list[tuple[Callable[[], None], PendingRequest | None]] = []
        self._committed: EntryId | None = None
        """An entry that is known to be committed, until this node's log has committed it too."""
        self._clock = current_backend().clock
        self._ticker = Ticker(config.tick, self._on_tick)
        self._disk = DiskWatch(self._clock, config)
        self._has_applied = False  # since the compactor last looked
        self._turn_due = False
        self._refused = 0
        self._rejection_log = LogRateLimiter(OUTAGE)
        self._wake = LoneSignal()
        self._scope: anyio.CancelScope | None = None
        self._report: NodeReport | None = None

    # --- requests --------------------------------------------------------------------------------

    def receive(self, message: Message) -> None:
        """Queue a message from another node, or drop it if the queue is full."""
        if len(self._messages) < _INBOX:
            self._messages.append(message)
            self._ask_turn()

    def propose(self, command: bytes) -> PendingRequest:
        """Queue a command, and return a waiter that completes when it is applied on this node.

        This and the other requests raise :class:`ProposalDropped` if the queue is full, and :class:`RaftError` if the
        driver has stopped. A rejection by the core is delivered through the waiter.
        """
        if observed.raft is not None:
            return self._propose_reported(command)
        waiter = PendingRequest()

        def append() -> None:
            self.waiters.expect(waiter, self.append(command).log_index, self.core.term)

        self._enqueue(append, waiter)
        return waiter

    def _propose_reported(self, command: bytes) -> PendingRequest:
        self._check_capacity()  # before ProposalStarted is emitted, which must be followed by ProposalEnded
        report = self._reporting()
        waiter = report.proposal()

        def append() -> None:
            self.waiters.expect(waiter, self.append(command, waiter.context).log_index, self.core.term)
            report.appended(waiter)

        self._enqueue(append, waiter)
        return waiter

    def append(
        self, command: bytes, context: Context = (), is_late: Callable[[], bool] = bool, *, may_skip_log: bool = False
    ) -> Appended:
        """Append a command to the leader's log inside a turn. Returns and raises like :meth:`Evaluator.append`."""
        if not self._applier.has_had_command and self.is_leader:
            self._machines.check(command, self.core.log.membership.members)
        if not command.startswith(MARK):
            return Appended(self.core.propose(command, timestamp=_now(), context=context))
        applied = self._applier.index
        return self.evaluator.append(self.core, applied, command, _now(), context, is_late, may_skip_log=may_skip_log)

    def defers(self, action: Callable[[], None], waiter: PendingRequest | None = None) -> bool:
        """Keep a request for a later turn, and return True, until a new cluster has committed its first entry.

        If the first leader is cut off before that, the others generate another cluster ID. It can adopt theirs only
        while its log has nothing else.
        """
        core = self.core
        if core.log.commit or not (self.is_leader and core.cluster_id.number and core.cluster_id.replaceable):
            return False
        if len(core.log.membership.voters) == 1 or not core.eligibility.possible(core.log.membership):
            return False
        self._deferred.append((action, waiter))
        return True

    def _reporting(self) -> NodeReport:
        """Return the emitter of observer events, created on first use."""
        if self._report is None:
            self._report = NodeReport(self.core.id)
        return self._report

    def change_membership(self, change: Callable[[Membership], Membership], command: bytes) -> PendingRequest:
        """Queue a change to the membership ``change(current)``. ``command`` announces it to the state machines."""
        waiter = PendingRequest()

        def append() -> None:
            target = readable(change(self.core.log.membership))
            index = self.core.propose_membership(target, command=command, timestamp=_now())
            self.waiters.expect(waiter, index, self.core.term)

        self._enqueue(append, waiter)
        return waiter

    def read_index(self, *, is_local: bool = True) -> PendingRequest:
        """Queue a ReadIndex request. The waiter yields the read index; if ``is_local``, once that is applied here."""
        waiter = PendingRequest()

        def read() -> None:
            token = self.waiters.expect_read(waiter, is_local=is_local)
            try:
                self.core.read_index(token)
            except RaftError:
                self.waiters.forget_read(token)
                raise

        self._enqueue(read, waiter)
        return waiter

    def transfer_leadership(self, target: str | None) -> PendingRequest:
        """Queue a leadership transfer, by default to the best voter. The waiter yields its name once it has started."""
        waiter = PendingRequest()

        def transfer() -> None:
            self.core.transfer_leadership(target)
            waiter.succeed(self.core.transferee)

        self._enqueue(transfer, waiter)
        return waiter

    def report_unreachable(self, node: str) -> None:
        """Notify the core that messages to ``node`` were lost, unless the driver is stopped or overloaded.

        Without the report, the core finds out from the next heartbeat.
        """
        self.in_next_turn(lambda: self.core.report_unreachable(node))

    def in_next_turn(self, action: Callable[[], None]) -> bool:
        """Queue ``action`` and return True, unless the driver has stopped or is overloaded."""
        if self.stopped or len(self._requests) >= _INBOX:
            return False
        self._enqueue(action)
        return True

    def between_turns(self, action: Callable[[], None]) -> None:
        """Run ``action`` now, like one of a turn, in another task than the driver's. The next turn sends its output."""
        if self.stopped:
            return
        try:
            action()
        except Exception as error:  # noqa: BLE001 - as in a turn
            self._fail(error)
        self._ask_turn()

    def announce_commit(self, peer: str | None = None) -> None:
        """Send the commit index to a follower, or all, in the next turn, unless the driver is stopped or overloaded."""
        progress = None if peer is None else self.core.progress.get(peer)
        if peer is None or (progress is not None and progress.sent_commit < self.core.log.commit):
            self.in_next_turn(partial(self._tell_commit, peer))

    def _tell_commit(self, peer: str | None) -> None:
        if self.is_leader:
            self.core.tell_commit(peer)

    def learn_commit(self, entry: EntryId) -> None:
        """Commit up to an entry that the leader has reported as committed, as soon as the log has it."""
        if self._committed is None or entry.index >= self._committed.index:
            self._committed = entry
            self._ask_turn()

    def _commit_learned(self, entry: EntryId) -> None:
        core = self.core
        # A leader commits only by counting replicas, and the next term's leader sends its own commit index.
        is_obsolete = core.role is not Role.FOLLOWER or entry.term != core.term or entry.index <= core.log.commit
        if is_obsolete or commit_matching(core.log, entry):
            self._committed = None

    def _enqueue(self, action: Callable[[], None], waiter: PendingRequest | None = None) -> None:
        """Run ``action`` in the next turn, and pass its :class:`RaftError` or :class:`ConfigurationError` to
        ``waiter``.

        The core is changed only inside turns, so its output is sent and persisted in order.
        """
        self._check_capacity()
        self._requests.append((action, waiter))
        self._ask_turn()

    def _check_capacity(self) -> None:
        self.check_running()
        if len(self._requests) >= _INBOX:
            raise ProposalDropped(f"too many pending Raft requests ({_INBOX}); try again later")

    def keep_whole_log(self) -> None:
        """Take no snapshots."""
        self._compactor.keeps_whole_log = True

    def stop_applying(self) -> None:
        """Apply no further entry and start no snapshot. Safe to call from any thread, and from ``apply``."""
        self._applier.stopped = True

    def can_snapshot(self) -> bool:
        """Return whether :meth:`read_snapshot` may be called now."""
        return self._applier.is_between_entries

    def read_snapshot(self) -> SnapshotReader:
        """Start a snapshot of the state machine at the applied index."""
        return SnapshotReader(self._machine, self._applier, directory_of(self._storage))

    def forget(self, waiter: PendingRequest) -> None:
        """Drop the waiter of an abandoned proposal. The proposal may still be applied."""
        self.waiters.forget(waiter)

    def check_running(self) -> None:
        """Raise a :class:`RaftError` once the driver has failed or stopped."""
        if self.failure is not None:
            raise RaftError(f"the Raft node has stopped: {self.failure}") from self.failure
        if self.stopped:
            raise RaftError("the Raft node has stopped")

    def stop(self) -> None:
        """Fail all waiters: queued requests as dropped, appended ones with an unknown outcome."""
        self.stopped = True
        self._messages = deque(maxlen=0)  # peers may keep sending
        failure, reason = self.failure, "the Raft node has stopped"
        if isinstance(failure, StateMachineFailed):
            # A proposer would take it for its command's result, although other nodes may apply the command.
            failure, reason = None, f"{reason}: its state machine has failed"
        requests = self._take_requests()
        for _, waiter in requests:
            if waiter is not None and not waiter.done:
                waiter.fail(failure or ProposalDropped(reason))
        self.waiters.fail_all(failure or OutcomeUnknown(reason))
        if self.waiters.forwarded is not None:
            self.waiters.forwarded.stop(failure, reason)

    # --- turns -----------------------------------------------------------------------------------

    async def run(self) -> None:
        """Run turns until cancelled or failed. Storage and peer errors are stored in ``failure``, not raised."""
        try:
            async with TaskOwner("a driver") as tasks:
                with anyio.CancelScope() as self._scope:
                    self._start(tasks)
                    try:
                        while not self.stopped:
                            self._turn()
                            await self._next_turn()
                    finally:
                        self._compactor.stop()
        finally:
            self._writer.watch.close()
            self.stop()

    def _start(self, tasks: Tasks) -> None:
        tasks.start_soon(self._guard, self._ticker.run)
        tasks.start_soon(self._guard, self.timers.run)
        tasks.start_soon(self._guard, self._compactor.run)
        if self._writer.blocking:
            tasks.start_soon(self._guard, self._writer.run)

    async def _guard(self, work: Callable[[], Awaitable[None]]) -> None:
        try:
            await work()
        except Exception as error:  # noqa: BLE001 - as in a turn
            self._fail(error)

    def _on_tick(self) -> None:
        """Run a turn unless one is scheduled. On a busy event loop, waking another task would delay a heartbeat."""
        if not (self._turn_due or self.stopped):
            self._turn()

    def _ask_turn(self) -> None:
        self._turn_due = True
        self._wake.set()

    async def _next_turn(self) -> None:
        """Wait until a turn is requested."""
        if self._turn_due:
            await checkpoint()  # yield between back-to-back turns
        while not self._turn_due:
            await self._wake.wait()
        self._turn_due = False

    def _turn(self) -> None:
        try:
            self.turns += 1
            elapsed = self._ticker.take()
            if elapsed or self.core.config.lease_reads:
                # Another leader may have been elected during a pause, so the lease ages by the clock, not by ticks.
                self.core.now = self._clock() / self._config.tick
            if elapsed:
                self.core.pass_ticks(elapsed.passed)
                self.core.miss_ticks(elapsed.missed)
            self._writer.finish()
            # Messages before the tick: a heartbeat that has already arrived must prevent the election.
            messages, self._messages = self._messages, deque()
            for message in messages:
                self.core.step(message)
            if self._committed is not None:
                self._commit_learned(self._committed)
            self._run_requests()
            if elapsed and elapsed.is_due:
                self.core.tick(self.core.now)
                self._check_disk()
            while self.core.has_ready:
                self._execute(self.core.ready())
            if self._applier.busy or self._applier.is_waiting:
                self._apply()
            if self.outcomes.poll(self._applier.index):
                self.announce_commit()  # the voters respond only once they have applied the entry
            if elapsed:
                self._has_applied = False
                self._compactor.look()
                self.recorder.look(self._applier.index)
            if elapsed or not self._ticker.is_next_planned:  # under load, this plans once per tick
                self._ticker.plan(1 if self._has_applied else self.core.ticks_until_due())
            self._changed()
            if self.core.rejected_messages.count != self._refused:
                self._log_rejections()
        except Exception as error:  # noqa: BLE001 - stops this node, not the application
            self._fail(error)

    def _check_disk(self) -> None:
        log = self.core.log
        seconds = self._disk.overdue(is_behind=self.is_leader and log.commit > log.stable)
        if seconds is not None:
            _log.warning(
                "%s steps down as the Raft leader: for %.0f s its storage has not finished a write that the other "
                "members have finished. Check the disk of %r",
                self.core.id,
                seconds,
                self._storage,
            )
            self._writer.watch.mark_reported()
            self.core.step_down()

    def _apply(self) -> None:
        self._has_applied = True
        was_in_doubt = self._applier.failure is not None
        self._applier.work()
        if was_in_doubt:  # if every command raises, no tick finds the applier between two entries
            self._compactor.look()
        if self._applier.busy:
            self._ask_turn()
        if self._restore_notice is not None and self._applier.index >= self._restore_notice.index:
            self._restore_notice, self._send = None, self._send_unchanged
        if observed.raft is not None:
            self._reporting().applied(self._applier.index, self.core.log.commit)

    def _log_rejections(self) -> None:
        rejected_messages = self.core.rejected_messages
        self._refused = rejected_messages.count
        if self._rejection_log.count(anyio.current_time()):
            text = "%s rejected %d invalid Raft messages; the latest: %s"
            _log.error(
                text,
                self.core.id,
                rejected_messages.count,
                rejected_messages.last,
                extra={"refused": rejected_messages.count},
            )

    def _take_requests(self) -> deque[tuple[Callable[[], None], PendingRequest | None]]:
        requests, self._requests = self._requests, deque()
        if self._deferred:
            requests.extendleft(reversed(self._deferred))
            self._deferred = []
        return requests

    def _run_requests(self) -> None:
        requests = self._take_requests()
        is_new = not self.core.log.commit
        for action, waiter in requests:
            if is_new and waiter is not None and self.defers(action, waiter):
                continue
            try:
                action()
            except (RaftError, ConfigurationError) as error:
                if waiter is not None:
                    waiter.fail(error)

    def _fail(self, error: Exception) -> None:
        _log.error("%r is stopping after an error: %s", self.core, error, exc_info=error)
        if not isinstance(error, (StorageError, InternalError, MachineFailed, StateMachineFailed)):
            unexpected = InternalError(f"Raft failed with {type(error).__name__}")
            unexpected.__cause__ = error
            error = unexpected
        self._end(error)

    def halt(self, error: RaftError) -> None:
        """Stop for a reason that was found outside a turn."""
        _log.error("Raft node %s is stopping: %s", self.core.id, error)
        self._end(error)

    def _end(self, error: Exception) -> None:
        self.failure = error
        self.stop()
        if self._scope is not None:
            self._scope.cancel()
        self._changed()

    # --- executing a Ready -----------------------------------------------------------------------

    def _execute(self, ready: Ready) -> None:
        # A leader sends without waiting for its own disk (thesis §10.2.1). Votes and acknowledgements are sent only
        # after they are durable (figure 2: "before responding to RPCs").
        for message in ready.messages:
            self._send(message)
        if ready.persists:
            self._persist(ready)
        else:
            self._send_all(ready.messages_after_persist)
        if ready.committed or ready.reads or ready.snapshot is not None:
            self._applier.take(ready, self.core.leader)
            if observed.raft is not None:
                self._reporting().handed_out(ready)

    def _send_all(self, messages: Sequence[Message]) -> None:
        for message in messages:
            self._send(message)

    def _persist(self, ready: Ready) -> None:
        if ready.snapshot is not None:
            self._restore_notice = RestoreNotice(self._send_unchanged, ready.snapshot.index, self.core.term)
            self._send = self._restore_notice.send
        if observed.raft is not None:
            self._reporting().logged(ready.entries)
        # After a crash, a log that is still empty would take the restored state for the initial one.
        holds_restore = ready.snapshot is not None and not self._applier.index
        if holds_restore:
            self._applier.pause()

        def write() -> None:
            if ready.snapshot is None:
                persist(self._storage, ready.hard_state, None, ready.entries)
                return
            snapshot = with_progress(ready.snapshot, self._writer.progress_reporter())
            with self._compactor.storing:
                persist(self._storage, ready.hard_state, snapshot, ready.entries)

        def written() -> None:
            self._disk.end_write()
            if holds_restore:
                self._applier.resume()
            if observed.raft is not None:
                self._reporting().stored(ready.entries)
            self._send_all(ready.messages_after_persist)
            self.core.advance()
            log = self.core.log
            if ready.snapshot is not None and self._storage.snapshot.index == log.snapshot.index:
                log.snapshot = self._storage.snapshot  # read it from disk from now on, to free the memory

        self._disk.start_write()
        self._writer.submit(write, written)

    # --- state -----------------------------------------------------------------------------------

    @property
    def applied(self) -> int:
        """The last index that the state machine has applied. The core's is ahead of it while a batch is queued."""
        return self._applier.index

    @property
    def is_restoring(self) -> bool:
        """Whether the state machine has restored only a part of a snapshot."""
        return self._applier.is_restoring

    @property
    def is_in_doubt(self) -> bool:
        """Whether ``apply`` has raised, and the node waits to learn whether it has on the other voters too."""
        return self._applier.failure is not None

    @property
    def is_leader(self) -> bool:
        """Whether this node believes it is the leader."""
        return not self.stopped and self.core.role is Role.LEADER

    @property
    def is_held_back(self) -> bool:
        """Whether this node would start an election, but for the outdated membership of a log that it is copying."""
        core = self.core
        is_due = core.timer.expired and core.leader is None and core.id in core.log.voters
        return is_due and core.newcomer and core.candidacy.is_outdated

    @property
    def is_new_leader(self) -> bool:
        """Whether this node is the leader, but its state machine may still lack acknowledged writes.

        They all precede the first entry of its term (§8).
        """
        return self.is_leader and self._applier.index < self.core.tracker.start


def _now() -> int:
    return time.time_ns() // 1_000_000
