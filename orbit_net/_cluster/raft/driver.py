"""The one task that owns a core: it feeds it, and does what it says."""

from __future__ import annotations

import logging
import time
from collections import deque
from typing import TYPE_CHECKING, Final

import anyio
from anyio.lowlevel import checkpoint

from orbit_net._base.aio.tasks import Signal, TaskOwner
from orbit_net._base.log.rate_limit import OUTAGE, LogRateLimiter
from orbit_net._base.observe.topics import observed
from orbit_net._cluster.raft.applier import Applier, MachineFailed
from orbit_net._cluster.raft.compactor import Compactor
from orbit_net._cluster.raft.core.messages import Role
from orbit_net._cluster.raft.storage.encoding import readable
from orbit_net._cluster.raft.storage_writer import StorageWriter
from orbit_net._cluster.raft.waiters import Waiter, Waiters
from orbit_net.errors import (
    ConfigurationError,
    InternalError,
    OutcomeUnknown,
    ProposalDropped,
    RaftError,
    StorageError,
)
from orbit_net.net import Timers

if TYPE_CHECKING:
    from collections.abc import Awaitable, Callable, Sequence

    from orbit_net._base.aio.tasks import Tasks
    from orbit_net._cluster.raft.config import RaftConfig
    from orbit_net._cluster.raft.core.membership import Membership
    from orbit_net._cluster.raft.core.messages import Message, Ready
    from orbit_net._cluster.raft.core.raft import RaftCore
    from orbit_net._cluster.raft.node_stats import NodeReport
    from orbit_net._cluster.raft.state_machine import AnyStateMachine
    from orbit_net._cluster.raft.storage.memory import Storage


_log = logging.getLogger("orbit_net.raft")

_INBOX: Final = 4_096
"""Messages and intentions that wait for the next turn; beyond it messages are dropped and intentions refused."""


class Driver:
    """Turns: take in what came, let time pass, do what the core says. Everything but :meth:`run` returns at once.

    ``send`` takes messages to other nodes; ``changed`` is called after each turn. The first error of the storage, of an
    invariant, of a state machine that cannot take a snapshot, or of a kind that nobody expects ends the driver:
    ``failure`` has it, and all who wait get it. ``stopped`` is set by whatever end.
    """

    def __init__(
        self,
        core: RaftCore,
        storage: Storage,
        state_machine: AnyStateMachine,
        config: RaftConfig,
        *,
        send: Callable[[Message], None],
        changed: Callable[[], None],
    ) -> None:
        self.core = core
        self.failure: Exception | None = None
        self.stopped = False
        self.turns = 0
        self.waiters = Waiters()
        self.timers = Timers()
        """When the time of each waiter is up."""
        self._storage = storage
        self._writer = StorageWriter(storage, wrote=self._ask_turn)
        self._applier = Applier(state_machine, self.waiters, core.log.applied)
        self._compactor = Compactor(
            core, storage, state_machine, self._applier, threshold=config.snapshot_threshold, failed=self._fail
        )
        self._config = config
        self._send = send
        self._changed = changed
        self._messages: deque[Message] = deque()
        self._intentions: deque[tuple[Callable[[], None], Waiter | None]] = deque()
        self._tick_due = False
        self._turn_due = False
        self._refused = 0
        self._dishonest = LogRateLimiter(OUTAGE)
        self._wake = Signal()
        self._scope: anyio.CancelScope | None = None
        self._report: NodeReport | None = None

    # --- what others ask -------------------------------------------------------------------------

    def receive(self, message: Message) -> None:
        """Take a message from another node, or drop it when too many wait."""
        if len(self._messages) < _INBOX:
            self._messages.append(message)
            self._ask_turn()

    def propose(self, command: bytes) -> Waiter:
        """Append a command in the next turn; what is returned has the result once it is applied here.

        This and the other verbs raise :class:`ProposalDropped` when too many wait, and what ended the driver; what the
        core refuses is the error of what they return.
        """
        if observed.raft is not None:
            return self._propose_reported(command)
        waiter = Waiter()

        def append() -> None:
            index = self.core.propose(command, timestamp=_now())
            self.waiters.expect(waiter, index, self.core.term)

        self._intend(append, waiter)
        return waiter

    def _propose_reported(self, command: bytes) -> Waiter:
        self._check_room()  # what begins for an observer has to end, and ends with the waiting
        report = self._reporting()
        waiter = report.proposal()

        def append() -> None:
            index = self.core.propose(command, timestamp=_now(), context=waiter.context)
            self.waiters.expect(waiter, index, self.core.term)
            report.appended(waiter)

        self._intend(append, waiter)
        return waiter

    def _reporting(self) -> NodeReport:
        """Return what tells observers of this node. It is made for the first of them: few have any."""
        if self._report is None:
            from orbit_net._cluster.raft.node_stats import NodeReport  # noqa: PLC0415 - likewise

            self._report = NodeReport(self.core.id)
        return self._report

    def change_membership(self, change: Callable[[Membership], Membership], command: bytes) -> Waiter:
        """Append what ``change`` makes of the membership then; ``command`` tells state machines of it."""
        waiter = Waiter()

        def append() -> None:
            target = readable(change(self.core.log.membership))
            index = self.core.propose_membership(target, command=command, timestamp=_now())
            self.waiters.expect(waiter, index, self.core.term)

        self._intend(append, waiter)
        return waiter

    def read_index(self) -> Waiter:
        """Have the core confirm a read; the result is its index, once that is applied here."""
        waiter = Waiter()

        def read() -> None:
            token = self.waiters.expect_read(waiter)
            try:
                self.core.read_index(token)
            except RaftError:
                self.waiters.forget_read(token)
                raise

        self._intend(read, waiter)
        return waiter

    def transfer_leadership(self, target: str) -> Waiter:
        """Begin to hand leadership over; there is a result when that has begun."""
        waiter = Waiter()

        def transfer() -> None:
            self.core.transfer_leadership(target)
            waiter.succeed(None)

        self._intend(transfer, waiter)
        return waiter

    def report_unreachable(self, node: str) -> None:
        """Have the core know that messages to ``node`` were lost, unless it has stopped or has too much to do.

        It finds out by itself then: the next heartbeat is not answered, or answered with a refusal.
        """
        if not self.stopped and len(self._intentions) < _INBOX:
            self._intend(lambda: self.core.report_unreachable(node))

    def announce_commit(self) -> None:
        """Send the commit index to the followers in the next turn, unless the driver has stopped or is overloaded."""
        if not self.stopped and len(self._intentions) < _INBOX:
            self._intend(self._tell_commit)

    def _tell_commit(self) -> None:
        if self.is_leader:
            self.core.tell_commit()

    def _intend(self, action: Callable[[], None], waiter: Waiter | None = None) -> None:
        """Run ``action`` in the next turn; ``waiter`` gets its :class:`RaftError` or :class:`ConfigurationError`.

        The core is stepped in turns and nowhere else: between two of them what it said was done, so whatever an action
        makes it say is sent and stored in order with the rest.
        """
        self._check_room()
        self._intentions.append((action, waiter))
        self._ask_turn()

    def _check_room(self) -> None:
        self.check_running()
        if len(self._intentions) >= _INBOX:
            raise ProposalDropped(f"{_INBOX} intentions wait already; try again later")

    def forget(self, waiter: Waiter) -> None:
        """Take out a proposal that nobody waits for any more; it may be applied all the same."""
        self.waiters.forget(waiter)

    def check_running(self) -> None:
        """Raise a :class:`RaftError` once the driver has failed or stopped."""
        if self.failure is not None:
            raise RaftError(f"this node has stopped: {self.failure}") from self.failure
        if self.stopped:
            raise RaftError("this node has stopped")

    def stop(self) -> None:
        """Tell all who wait that nothing will come of it any more; what was not begun certainly will not."""
        self.stopped = True
        self._messages = deque(maxlen=0)  # others may go on for a while
        intentions, self._intentions = self._intentions, deque()
        for _, waiter in intentions:
            if waiter is not None and not waiter.done:
                waiter.fail(self.failure or ProposalDropped("this node has stopped"))
        self.waiters.fail_all(self.failure or OutcomeUnknown("this node has stopped"))

    # --- turns -----------------------------------------------------------------------------------

    async def run(self) -> None:
        """Take turns until cancelled or failed. Never raises for what happens to the storage or comes from others."""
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
            self.stop()

    def _start(self, tasks: Tasks) -> None:
        tasks.start_soon(self._guard, self._tick)
        tasks.start_soon(self._guard, self.timers.run)
        tasks.start_soon(self._guard, self._compactor.run)
        if self._writer.blocking:
            tasks.start_soon(self._guard, self._writer.run)

    async def _guard(self, work: Callable[[], Awaitable[None]]) -> None:
        try:
            await work()
        except Exception as error:  # noqa: BLE001 - as in a turn
            self._fail(error)

    async def _tick(self) -> None:
        """Let time pass. However late it is, no more than one tick is due: a stall of our own is not silence."""
        due = anyio.current_time()
        while True:
            due = max(due + self._config.tick, anyio.current_time())
            await anyio.sleep_until(due)
            self._tick_due = True
            # Here, unless the task of the turns has one to take in any case: a node that has nothing to do otherwise
            # wakes one task for a tick, and not two. What has ended the driver will cancel this one as well.
            if not (self._turn_due or self.stopped):
                self._turn()

    def _ask_turn(self) -> None:
        self._turn_due = True
        self._wake.set()

    async def _next_turn(self) -> None:
        """Wait until something asks for a turn; what asks during one asks for the next."""
        if self._turn_due:
            await checkpoint()  # a turn may ask for the next one: the others have theirs between
        while not self._turn_due:
            await self._wake.wait()
        self._turn_due = False

    def _turn(self) -> None:
        try:
            self.turns += 1
            if self._tick_due or self.core.config.lease_reads:
                # Others may have been elected while this process stood still: a lease ages by the clock, not by ticks.
                self.core.now = anyio.current_time() / self._config.tick
            self._writer.finish()
            # First what has arrived, and time last: a heartbeat that is here already must count before the tick that
            # would begin an election.
            messages, self._messages = self._messages, deque()
            for message in messages:
                self.core.step(message)
            self._run_intentions()
            ticks, self._tick_due = self._tick_due, False
            if ticks:
                self.core.tick(self.core.now)
            while self.core.has_ready:
                self._obey(self.core.ready())
            if self._applier.busy:
                self._applier.work()
                if self._applier.busy:
                    self._ask_turn()
                if observed.raft is not None:
                    self._reporting().applied(self._applier.index, self.core.log.commit)
            if ticks:
                self._compactor.look()
            self._changed()
            if self.core.refusals.count != self._refused:
                self._tell_of_refusals()
        except Exception as error:  # noqa: BLE001 - whoever's mistake it is, it ends this node and not its program
            self._fail(error)

    def _tell_of_refusals(self) -> None:
        refusals = self.core.refusals
        self._refused = refusals.count
        if self._dishonest.count(anyio.current_time()):
            text = "%s has refused %d messages that no node of its cluster can have sent; the last: %s"
            _log.error(text, self.core.id, refusals.count, refusals.last, extra={"refused": refusals.count})

    def _run_intentions(self) -> None:
        intentions, self._intentions = self._intentions, deque()
        for action, waiter in intentions:
            try:
                action()
            except (RaftError, ConfigurationError) as error:
                if waiter is not None:
                    waiter.fail(error)

    def _fail(self, error: Exception) -> None:
        _log.error("%r stops: %s", self.core, error, exc_info=error)
        if not isinstance(error, (StorageError, InternalError, MachineFailed)):
            unexpected = InternalError(f"Raft has failed with {type(error).__name__}")
            unexpected.__cause__ = error
            error = unexpected
        self._end(error)

    def halt(self, error: RaftError) -> None:
        """Stop for a reason that was found outside a turn."""
        _log.error("%s stops: %s", self.core.id, error)
        self._end(error)

    def _end(self, error: Exception) -> None:
        self.failure = error
        self.stop()
        if self._scope is not None:
            self._scope.cancel()
        self._changed()

    # --- what the core says ----------------------------------------------------------------------

    def _obey(self, ready: Ready) -> None:
        # What a leader sends does not wait for its disk: its own copy is one of a majority (thesis §10.2.1). Answers
        # do, for they promise what must survive a crash: a vote, or entries (figure 2: "before responding to RPCs").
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
        if observed.raft is not None:
            self._reporting().logged(ready.entries)

        def write() -> None:
            self._storage.persist(ready.hard_state, ready.snapshot, ready.entries)

        def written() -> None:
            if observed.raft is not None:
                self._reporting().stored(ready.entries)
            self._send_all(ready.messages_after_persist)
            self.core.advance()
            log = self.core.log
            if ready.snapshot is not None and self._storage.snapshot.index == log.snapshot.index:
                log.snapshot = self._storage.snapshot  # which is on the disk, and not in memory

        self._writer.submit(write, written)

    # --- what it knows ---------------------------------------------------------------------------

    @property
    def is_leader(self) -> bool:
        """Whether this node leads, as far as it knows."""
        return not self.stopped and self.core.role is Role.LEADER


def _now() -> int:
    return time.time_ns() // 1_000_000
