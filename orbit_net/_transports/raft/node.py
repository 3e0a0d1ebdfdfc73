"""A Raft node: recovers its log, runs the driver and the transport, and waits for the results of requests.

Applications use it through ``RaftConsensus``, whose docstrings are the contract of the methods that both have. The gRPC
service, the key space and the cluster nodes use it directly.
"""

from __future__ import annotations

import logging
from contextlib import suppress
from dataclasses import replace
from functools import partial
from math import inf
from typing import TYPE_CHECKING, Any, Final, NamedTuple, TypeVar, cast

import anyio
from anyio.lowlevel import checkpoint
from grpclib.const import Status
from grpclib.exceptions import GRPCError

from orbit_net._base.aio.failing_loops import checkpoint_failures, failure_checkpoint
from orbit_net._base.aio.tasks import TaskOwner
from orbit_net._base.contracts import Method, implements
from orbit_net._base.observe.topics import observed
from orbit_net._rpc.call_variables import outside_call
from orbit_net._rpc.transport.fair_queue import current_fair_queue
from orbit_net._transports.common.wal.stuck_writes import run_watched
from orbit_net._transports.group.clock import KeyClock, wall_time
from orbit_net._transports.group.dispatch import Dispatcher
from orbit_net._transports.group.evaluator import Evaluator
from orbit_net._transports.group.machine_check import MachineCheck
from orbit_net._transports.group.state import SystemState
from orbit_net._transports.group.support import MemberSupport
from orbit_net._transports.raft.applying.applier import restore_at_start
from orbit_net._transports.raft.applying.outcome_exchange import check_not_skipped
from orbit_net._transports.raft.applying.waiters import Applied, Conditions
from orbit_net._transports.raft.commands import NodeJoin, NodeLeave, UserCommand, check_user_command, encode_command
from orbit_net._transports.raft.core.cluster_id import with_latest_id
from orbit_net._transports.raft.core.log import EntryId, RaftLog
from orbit_net._transports.raft.core.membership import Membership
from orbit_net._transports.raft.core.messages import AppendEntriesRequest, HardState, Snapshot, VoteRequest
from orbit_net._transports.raft.core.raft import RaftCore
from orbit_net._transports.raft.events.notifications import FORMER_VOTERS, StateChangePublisher, awaited_former_voters
from orbit_net._transports.raft.events.notifier import EventNotifier
from orbit_net._transports.raft.forwarding.forwarder import Forwarder
from orbit_net._transports.raft.forwarding.intake import ForwardIntake
from orbit_net._transports.raft.forwarding.reachability import LeaderReachability
from orbit_net._transports.raft.members.address_hints import warn_of_unshared_addresses, with_hints
from orbit_net._transports.raft.members.member_check import MemberCheck
from orbit_net._transports.raft.members.promotion import PromotionCheck
from orbit_net._transports.raft.members.removal import RemovalCheck
from orbit_net._transports.raft.peer_auth import PeerAuthenticator
from orbit_net._transports.raft.running.driver import Driver
from orbit_net._transports.raft.running.node_stats import emit_keys
from orbit_net._transports.raft.sending.basic_messages import completed_request
from orbit_net._transports.raft.sending.call_sender import CallSender, has_only_calls
from orbit_net._transports.raft.sending.grpc_transport import GrpcRaftTransport
from orbit_net._transports.raft.sending.routing import ADDRESS_REMEDY, MessageRouter, ReplyRouter
from orbit_net._transports.raft.snapshots.initial_state import Unmarked, read_initial_state, take_initial_state
from orbit_net._transports.raft.snapshots.intake import SnapshotIntake
from orbit_net._transports.raft.state_machine import (
    NO_STATE_MACHINE,
    NoStateMachine,
    check_state_machine,
    companion_of_apply,
    is_incremental,
)
from orbit_net._transports.raft.storage.contract import conflict_of, directory_of, outcomes_of, persist
from orbit_net._transports.raft.storage.encoding import readable
from orbit_net._transports.raft.storage.gaps import check_no_gap
from orbit_net._transports.raft.storage.memory import MemoryStorage
from orbit_net.errors import ConfigurationError, OutcomeUnknown, ProposalDropped, RaftError, StorageError
from orbit_net.model import NodeId

if TYPE_CHECKING:
    from collections.abc import Awaitable, Callable, Collection, Iterable
    from random import Random

    from orbit_net._base.aio.closing import Caller
    from orbit_net._base.validation import Timeout
    from orbit_net._transports.common.feature_settings import CoreConfig, RaftConfig
    from orbit_net._transports.common.replication import EvaluationTask, Routes
    from orbit_net._transports.raft.applying.waiters import PendingRequest
    from orbit_net._transports.raft.commands import RaftCommand
    from orbit_net._transports.raft.core.messages import CoreStatus, Message
    from orbit_net._transports.raft.core.outcome_history import OutcomeRecord
    from orbit_net._transports.raft.core.outcomes import Conflict, OutcomeQuery, OutcomeReport
    from orbit_net._transports.raft.forwarding.intake import Reply
    from orbit_net._transports.raft.forwarding.messages import ForwardRequest
    from orbit_net._transports.raft.members.changes import GroupChanges
    from orbit_net._transports.raft.state_machine import AnyStateMachine, RaftEventHandler
    from orbit_net._transports.raft.storage.memory import Recovered, Storage
    from orbit_net._transports.raft.transport import MessageTransport, RaftTransport, UnaryTransport
    from orbit_net.security import ClusterSecurity

T = TypeVar("T")

_log: Final = logging.getLogger("orbit_net.raft")

_GAP_ADVICE: Final = (
    "To recover it from the other nodes, start this node with an empty storage and cluster_nodes=[]. "
    "For an EmbeddedNode, remove the folder raft in its data"
)


def recover(
    node: str,
    first: Membership,
    storage: Storage,
    machine: AnyStateMachine,
    *,
    config: CoreConfig,
    random: Random,
    objection: str | None = None,
) -> tuple[RaftCore, Iterable[bytes] | None]:
    """Load ``storage``, and return the core and the data to restore ``machine`` from, if any is stored. Blocks.

    ``first`` is the initial membership, which counts until the log has an entry. Raises :class:`StorageError`, or
    :class:`ConfigurationError` if the log is another node's, or is new and there is an ``objection`` to ``first``.
    """
    stored = storage.load()
    check_no_gap(stored, where=storage, advice=_GAP_ADVICE)
    snapshot, hard_state = stored.snapshot, stored.hard_state
    has_entries = bool(snapshot.index or stored.entries)
    if stored.empty and objection is not None:
        raise ConfigurationError(objection)
    if (check_owner := getattr(storage, "check_owner", None)) is not None:
        check_owner(node, is_empty=not has_entries, is_member=node in _latest_membership(stored).members)
    if stored.empty:
        # The node may be an existing member that has lost its disk. The other members' responses will show.
        hard_state = HardState(newcomer=True)
    if first.voters and not has_entries and snapshot.membership != first:
        # An empty snapshot stores the initial membership. A wrong list, which has founded nothing, is replaced.
        snapshot = Snapshot(membership=first)
        persist(storage, hard_state if stored.empty else None, snapshot, ())
    log = RaftLog(*with_latest_id(snapshot, stored.entries), log_id=stored.log_id)
    data = None
    if snapshot.index:
        data = snapshot.data
    elif has_entries and not isinstance(machine, NoStateMachine):
        log.offer_initial_state(read_initial_state(snapshot.data, where=storage))
        data = log.initial_state
    if data is not None and not is_incremental(machine):
        data = [b"".join(data)]  # what is needed in one piece is read here, off the event loop
    return RaftCore(node, log, hard_state, config=config, random=random), data


def _latest_membership(stored: Recovered) -> Membership:
    for entry in reversed(stored.entries):
        if entry.membership is not None:
            return entry.membership
    return stored.snapshot.membership


def _plain_names(voters: frozenset[str], transport: object) -> str | None:
    """Return why ``voters`` cannot elect a leader, if too many are strings: over gRPC a vote has the full ID."""
    plain = sorted(name for name in voters if ":" not in name)
    if not isinstance(transport, GrpcRaftTransport) or len(voters) < 2 or 2 * len(plain) < len(voters):
        return None
    return (
        f"the Raft members {', '.join(plain)} cannot elect a leader, because each was given as a str: "
        f"pass NodeId({plain[0]!r}) and so on as node_id and in cluster_nodes"
    )


_TRANSPORT: Final = (
    Method("run", ("receiver",), is_plain=False, is_required=False, keywords=("task_status",)),
    Method("send", ("message",), is_required=False),  # a cluster of one node sends nothing
)


def _message_transport(transport: UnaryTransport) -> MessageTransport:
    """Return ``transport``, or an adapter if it has only Orbit-RS's methods. Raises :class:`ConfigurationError`."""
    if has_only_calls(transport):
        return CallSender(transport)
    missing = [name for name in ("run", "send") if not callable(getattr(transport, name, None))]
    if missing:
        raise ConfigurationError(
            f"{type(transport).__name__} is not a RaftTransport: it lacks {' and '.join(missing)}. It needs run and "
            "send, or else all of send_vote_request, send_append_entries and broadcast_heartbeat"
        )
    implements("transport", transport, "a RaftTransport", _TRANSPORT)
    return cast("MessageTransport", transport)


class LoneFounder(ConfigurationError):
    """A node that lists only itself was asked to add a member."""


class Position(NamedTuple):
    """A node's own progress in Raft.

    Attributes:
        applied: The last index that is durable here and that the state machine has applied.
        has_leader: Whether a leader is known.
        is_admitted: False while the node started with an empty log and does not count towards a quorum yet.
        is_learner: Whether it is a member without a vote.
        can_commit: False if the leader, or too many members for a majority, persist no log.
    """

    applied: int = 0
    has_leader: bool = False
    is_admitted: bool = False
    is_learner: bool = False
    can_commit: bool = True


class RaftNode:
    """The implementation of ``RaftConsensus``, and the receiver of its transport.

    Args:
        default_routes: Returns the routes for the requests of parts that only its peers run.
        checks_members: Whether ``cluster_nodes`` is compared with the stored members.
        witnesses: For a node that lists no other voter: the peers that the caller queries before it calls
            :meth:`allow_founding`.

    Attributes:
        driver: None until the node has started, as are ``transport`` and ``reachability``.
        leader_listeners: Called when the leader may have changed. They must not block or raise.
        turn_listeners: Called after each turn of the driver and when it stops, under the same rules. Keyed by owner.
        replies: Routes responses to the incoming calls that carried the requests.
        system: The group's own state. On the leader, ``evaluator`` turns requests into entries.
        requests: The routes by which it evaluates those for the table.
        support: Which members can apply those entries.
        changes: Runs the program's changes of the members and the leader. By default that is this node.
    """

    def __init__(
        self,
        node_id: NodeId,
        cluster_nodes: Collection[NodeId],
        config: RaftConfig,
        *,
        state_machine: AnyStateMachine | None,
        storage: Storage | None,
        handlers: Iterable[RaftEventHandler],
        random: Random,
        security: ClusterSecurity | None,
        evaluation_task: EvaluationTask | None = None,
        default_routes: Callable[[], Routes] = dict,
        checks_members: bool = True,
        witnesses: Collection[NodeId] | None = None,
    ) -> None:
        if state_machine is not None and storage is None:
            raise ConfigurationError(
                "a Raft node with a state machine needs storage=, or acknowledged writes are lost at a restart: pass "
                "storage=DurableStorage(folder), or storage=MemoryStorage() if that is intended"
            )
        if state_machine is not None:
            check_state_machine(state_machine)
        self.node_id = node_id
        self.config = config
        self.state_machine: AnyStateMachine = NoStateMachine() if state_machine is None else state_machine
        self.storage: Storage = MemoryStorage() if storage is None else storage
        self.key_clock = KeyClock()
        self.system = SystemState(config.max_idempotency_keys, self._on_receipt)
        machines = MachineCheck(str(node_id), has_machine=state_machine is not None)
        self.support = MemberSupport(str(node_id), self.key_clock, machines)
        self.requests = Dispatcher(default_routes)
        self.evaluator = Evaluator(self.system, self.key_clock, self.support, self.requests)
        self.replies = ReplyRouter()
        self.snapshots = SnapshotIntake(config.max_snapshot, directory_of(storage))
        self.recognition = PeerAuthenticator(node_id, security)
        self.events = EventNotifier(node_id, handlers)
        self.driver: Driver | None = None
        self.transport: MessageTransport | None = None
        self.reachability: LeaderReachability | None = None
        self._checks_members = checks_members
        self.changes: GroupChanges = self
        self._witnesses = witnesses
        self.adopted: set[str] = set()
        """The voters that this node has added by itself. An operator who adds one of them too has made no mistake."""
        self._notifications = StateChangePublisher(str(node_id), self.events, self.get_leader)
        self.leader_listeners = self._notifications.listeners
        self.turn_listeners: dict[object, Callable[[], None]] = {}
        self._check_known: Callable[[UserCommand], None] | None = companion_of_apply(state_machine, "_check_known")
        self._lacks_machine = state_machine is None
        self._first = readable(Membership.of(map(str, cluster_nodes)))
        self._random = random
        self._evaluation_task = evaluation_task
        self._has_only_calls = False
        self._member_check: MemberCheck | None = None
        self._router: MessageRouter | None = None
        self._forwarder: Forwarder | None = None
        self._forward_intake: ForwardIntake | None = None
        self._removal_checks: set[RemovalCheck] = set()
        self._tasks = TaskOwner("a RaftConsensus")
        self._conditions = Conditions()
        self._stopped = anyio.Event()

    # --- lifecycle ---------------------------------------------------------------------------------

    async def open(self) -> None:
        """Prepare to run background tasks."""
        await self._tasks.open()

    def caller(self) -> Caller | None:
        """Return the current task if it is one of this node's, such as the one that runs the event handlers."""
        return self._tasks.caller()

    def stop_applying(self) -> None:
        """Apply no further command. Safe to call from any thread."""
        if self.driver is not None:
            self.driver.stop_applying()

    async def aclose(self) -> None:
        """Stop the node, fail all waiting calls, and close the storage."""
        try:
            await self._tasks.close()
        finally:
            self._stop()  # a task that is cancelled before it starts does not run its finally block
            self.storage.close()

    async def start(self, transport: RaftTransport | UnaryTransport) -> None:
        """Recover from storage and start participating in the cluster."""
        if not self._tasks.running:
            raise ConfigurationError("start() must be called inside 'async with RaftConsensus(...) as consensus'")
        if self.driver is not None:
            raise ConfigurationError("a RaftConsensus can be started only once; create a new one")
        sender = _message_transport(transport)
        self._has_only_calls = isinstance(sender, CallSender)
        config = self.config.in_ticks()
        if self._has_only_calls:
            config = replace(config, max_inflight=1)  # concurrent calls would overtake each other
        core, conflict, record = await self._recover(config, _plain_names(self._first.voters, transport))
        initial_state = await self._state_before(core.log)
        self.key_clock.report(str(self.node_id), wall_time())
        if self._witnesses is not None:
            core.bootstrap.hold()
        router = self._router = MessageRouter(str(self.node_id), self.replies, sender)
        self.driver = Driver(
            core,
            self.storage,
            self.state_machine,
            self.config,
            evaluator=self.evaluator,
            machines=self.support.machines,
            record=record,
            initial_state=initial_state,
            send=router.send,
            query_outcome=getattr(transport, "_query_outcome", None),
            changed=self._on_turn,
        )
        if isinstance(transport, GrpcRaftTransport):
            self.support.expect_reports()
        self.driver.outcomes.remember(conflict)
        self.transport = sender
        reachability = self.reachability = LeaderReachability(self.driver, self.config.election_timeout[1])
        if self.config.forward:
            intake = self._forward_intake = ForwardIntake(self.driver, self._evaluation_task)
            self._forwarder = Forwarder(
                self.driver, intake, reachability, transport, self.config, self._election_remedy
            )
        self.recognition.begin(self.driver, router.reaches)
        if self._has_only_calls:
            core.cluster_id.forbid_generating()
            core.log.withhold_initial_state()
            self.driver.keep_whole_log()
        listed = self._first.voters
        if self._checks_members and listed and listed != core.log.membership.voters:
            self._member_check = MemberCheck(listed, core, transport, self._tasks)
        # Start the transport first: the driver's first iteration may already send messages.
        with outside_call():  # a handler may start the node, which then applies the commands of all callers
            await self._tasks.start(sender.run, self)
            self._tasks.start_soon(self._run, self.driver)
            self._tasks.start_soon(self.events.run, self.driver.stop)
            self._tasks.start_soon(self.events.watch)
        self._on_turn()

    def allow_founding(self) -> None:
        """Let a node with ``witnesses`` found a group, since none of them has one."""
        self.started().core.bootstrap.release()

    async def _recover(
        self, config: CoreConfig, objection: str | None
    ) -> tuple[RaftCore, Conflict | None, OutcomeRecord | None]:
        storage, machine = self.storage, self.state_machine
        load = partial(
            recover,
            str(self.node_id),
            self._first,
            storage,
            machine,
            config=config,
            random=self._random,
            objection=objection,
        )
        (core, data), conflict, record = await self._in_storage(
            lambda: (load(), conflict_of(storage), outcomes_of(storage))
        )
        if conflict is not None:
            check_not_skipped(conflict)
        if data is not None:
            await restore_at_start(machine, self.system, data)
        elif not (core.log.last_index or self._lacks_machine):
            initial = replace(core.log.snapshot, data=await take_initial_state(machine, directory_of(storage)))
            # With the hard state: this write may be the first, and the log must still be known as new afterwards.
            await self._in_storage(partial(persist, storage, core.hard_state, initial, ()))
            read = partial(read_initial_state, storage.snapshot.data, where=storage)
            core.log.offer_initial_state(await self._in_storage(read))
        # A leader may need an empty node for its first commit, and must send it the initial state before that.
        if record is not None and not record.after and core.log.last_index:
            core.log.commit_to(1)
        return core, conflict, record

    async def _state_before(self, log: RaftLog) -> Iterable[bytes]:
        """Return the state before the first entry, if a replay begins there. A log of 0.12.0 has stored none."""
        if log.snapshot.index or self._lacks_machine:
            return ()
        if log.initial_state is not None:
            return log.initial_state
        return Unmarked(await take_initial_state(self.state_machine, directory_of(self.storage)))

    async def _in_storage(self, work: Callable[[], T]) -> T:
        if type(self.storage) is not MemoryStorage:  # a subclass may block
            return await run_watched(self.storage, work, is_bulk=True)
        # Virtual time would pass during the wait for a thread, and a test's other nodes would hold elections.
        await checkpoint()
        return work()

    async def _run(self, driver: Driver) -> None:
        def max_stall() -> float:
            if len(driver.core.log.voters) <= 1:  # no other member can start an election
                return inf
            return min(self.config.election_timeout) / 2  # the other half is for the next heartbeat

        stall_limits = current_fair_queue().stall_limits
        stall_limits.append(max_stall)
        try:
            await driver.run()
        finally:
            stall_limits.remove(max_stall)
            try:
                await self._store_outcomes(driver)
            finally:
                self._stop()

    async def _store_outcomes(self, driver: Driver) -> None:
        """Store the conflict that has stopped the node, and the outcomes since the last record."""
        conflict, write_conflict = driver.outcomes.conflict, getattr(self.storage, "_write_conflict", None)
        try:
            with anyio.CancelScope(shield=True):
                if conflict is not None and write_conflict is not None:
                    await self._in_storage(partial(write_conflict, conflict))
                if not isinstance(driver.failure, StorageError):
                    await driver.recorder.store_last(driver.applied)
        except StorageError as error:
            _log.error("%s cannot record the entry at which it has stopped: %s", self.node_id, error)

    def _stop(self) -> None:
        self._stopped.set()
        if self.driver is not None:
            self.driver.stop()
            self.replies.close(GRPCError(Status.UNAVAILABLE, f"{self.node_id} has stopped"))
            self._on_turn()

    @checkpoint_failures
    async def wait_stopped(self) -> None:
        """Wait until the node has stopped, and raise the cause if it failed."""
        driver = self._here()
        await self._stopped.wait()
        if driver.failure is not None:
            raise driver.failure

    async def wait_failed(self) -> None:
        """Raise the error that stops the node, which need not have started yet. Return if it is closed instead."""
        await self._stopped.wait()
        if self.driver is not None:
            await self.wait_stopped()

    # --- application interface -------------------------------------------------------------------

    async def propose(
        self, command: RaftCommand, *, timeout: Timeout = None, forward: bool = True, is_checked: bool = False
    ) -> Applied:
        """Replicate a command that changes no members, and return once it has been applied on this node.

        ``is_checked`` is for a built-in client, whose commands its state machine is known to act on.
        """
        try:
            if not is_checked:
                self.check_command(command)
            return await self.propose_encoded(encode_command(command), self.config.limit(timeout), forward=forward)
        except Exception:
            await failure_checkpoint()
            raise

    def check_command(self, command: RaftCommand) -> None:
        """Raise unless the node has started, and its state machine can get ``command`` as it is."""
        self._here()
        if isinstance(command, UserCommand):
            if self._lacks_machine:
                raise ConfigurationError(NO_STATE_MACHINE % "propose a UserCommand")
            check_user_command(command)
            if self._check_known is not None:
                self._check_known(command)

    def propose_encoded(self, command: bytes, timeout: float, *, forward: bool = True) -> Awaitable[Applied]:
        """Replicate an encoded command or a system request. Await the result."""
        driver = self._here()
        if forward and self._forwarder is not None:
            return self._forwarder.propose(command, timeout)
        return self._propose_here(driver, command, timeout)

    def forwarder(self) -> Forwarder:
        """Return the forwarder of a node that has one. Raises before the start, and on another event loop."""
        self._here()
        assert self._forwarder is not None
        return self._forwarder

    async def _propose_here(self, driver: Driver, command: bytes, timeout: float) -> Applied:
        return Applied(*await self._settle(driver, timeout, driver.propose(command)))

    async def _settle(self, driver: Driver, limit: float, waiter: PendingRequest) -> tuple[int, Any]:
        timer = driver.timers.add(driver.timers.now() + limit, waiter)
        try:
            await waiter.settle()
        finally:
            driver.timers.cancel(timer)
            driver.forget(waiter)
            waiter.note_end()
        # Check the waiter, not the clock: the result may have arrived in the same iteration as the timeout.
        if not waiter.done:
            raise OutcomeUnknown("the Raft proposal timed out; it may still be applied")
        return waiter.index, waiter.take()

    @checkpoint_failures
    async def read_index(self, *, timeout: Timeout = None, forward: bool = True) -> int:
        """Wait until the local state machine has applied everything committed before this call; return that index."""
        driver = self.running()
        if forward and self._forwarder is not None:
            index = await self._forwarder.read_index(self.config.limit(timeout))
        else:
            _, index = await self._settle(driver, self.config.limit(timeout), driver.read_index())
        if driver.is_in_doubt:  # the command that has raised may have left a part of its changes
            await self.wait_until(lambda: not driver.is_in_doubt, timeout)
        return int(index)

    def is_leader(self) -> bool:
        """Return whether this node believes it is the leader. ``read_index(forward=False)`` confirms it."""
        return self.driver is not None and self.driver.is_leader

    def get_leader(self) -> NodeId | None:
        """Return the current leader, or None if none is known."""
        if self.driver is None or self.driver.core.leader is None or self.driver.stopped:
            return None
        return NodeId.parse(self.driver.core.leader)

    def last_leader(self) -> NodeId | None:
        """Return the current leader, or on a learner or a removed node the last one of its term.

        A removed node gets no heartbeats, but it still forwards the requests with which it hands over its work.
        """
        driver = self.driver
        if driver is None or driver.stopped or driver.core.leader is not None:
            return self.get_leader()
        name = driver.core.last_leader()
        return None if name is None else NodeId.parse(name)

    def get_current_term(self) -> int:
        """Return this node's current term."""
        return self.started().core.term

    def get_cluster_nodes(self) -> list[NodeId]:
        """Return the voters of the latest membership in the log, sorted."""
        return sorted(NodeId.parse(node) for node in self.started().core.log.membership.voters)

    def status(self) -> CoreStatus:
        """Return this node's role, term, log indexes and membership, and on a leader each follower's match index."""
        driver = self.started()
        return replace(driver.core.status(), applied=driver.applied)

    def position(self) -> Position:
        """Return the node's own progress, also before it has started."""
        if self.driver is None:
            return Position()
        core = self.driver.core
        return Position(
            applied=min(self.driver.applied, core.log.stable),
            has_leader=self.last_leader() is not None,
            is_admitted=not core.newcomer,
            is_learner=core.id in core.log.membership.learners,
            can_commit=core.eligibility.possible(core.log.membership) and core.leader not in core.eligibility.logless,
        )

    def last_applied(self) -> EntryId | None:
        """Return the last entry that the node has applied, and that is therefore committed; None if it is compacted."""
        driver = self.started()
        term = driver.core.log.term(driver.applied)
        return None if term is None else EntryId(driver.applied, term)

    async def take_snapshot(self) -> tuple[int, Iterable[bytes]]:
        """Return the applied index and the state at it. Raises like ``wait_leader``, or as the state machine does."""
        driver = self.running()
        while not driver.can_snapshot():
            await self.wait_until(driver.can_snapshot, None)
        reader = driver.read_snapshot()
        await reader.read_ahead()
        return reader.index, reader

    @property
    def logless(self) -> frozenset[str]:
        """Names of the members that persist no log, and so do not count towards a quorum."""
        return self.started().core.eligibility.logless

    @property
    def catching_up(self) -> frozenset[str]:
        """Names of the members that started with an empty log and do not count towards a quorum until they catch up."""
        core = self.started().core
        return core.eligibility.newcomers | ({core.id} if core.newcomer else set())

    @checkpoint_failures
    async def wait_leader(self, timeout: Timeout = None) -> NodeId:
        """Wait until a leader is known and return it."""
        driver = self.running()

        def is_settled() -> bool:
            if self.get_leader() is None:
                return False
            return not (driver.is_new_leader and self.position().can_commit)

        try:
            await self.wait_until(is_settled, timeout)
        except OutcomeUnknown as error:
            if self.get_leader() is None:
                raise OutcomeUnknown(f"{error} to elect a leader: {self._election_remedy()}") from error.__cause__
        leader = self.get_leader()
        assert leader is not None
        return leader

    def _election_remedy(self) -> str:
        """Return what to check when no leader is known."""
        assert self._router is not None
        voters = self.started().core.log.membership.voters
        if not voters:
            return f"{self.node_id} knows no members; list them in cluster_nodes, or call add_node() on the leader"
        if str(self.node_id) not in self.started().core.log.membership.members and not self.started().core.newcomer:
            return f"{self.node_id} has been removed; stop it, and empty its Raft log before you add it again"
        if self.started().is_held_back:
            return f"{self.node_id} is catching up and starts no election; start the nodes that have kept their logs"
        if plain := _plain_names(voters, self.transport):
            return f"{plain}, and empty the storage, which has kept these names"
        if removed := awaited_former_voters(self.started().core):
            return FORMER_VOTERS % (self.node_id, removed)
        if missing := self._router.without_address(voters):
            return f"the transport has no address for {', '.join(missing)}; {ADDRESS_REMEDY}"
        low, high = self.config.election_timeout
        names = ", ".join(sorted(voters))
        needed = f"a majority of {names} has started"
        if not self.started().core.log.last_index:
            needed = f"all of {names} have started, as a new group needs every voter, or add this node to their group"
        return (
            f"check that {needed}, and that each serves its RaftService "
            f"at the address that the others have for it. An election starts after {low:g} to {high:g} seconds "
            "(election_timeout)"
        )

    @checkpoint_failures
    async def transfer_leadership(self, target: NodeId | None = None, *, timeout: Timeout = None) -> None:
        """Transfer leadership to ``target`` and wait until this node has stepped down (thesis §3.10)."""
        driver = self.running()
        self._require_messages("transfer leadership")
        await self._wait_for_removals(timeout)
        if target is not None:
            await self._check_responds(driver, str(target), timeout)
        waiter = driver.transfer_leadership(None if target is None else str(target))
        _, successor = await self._settle(driver, self.config.limit(timeout), waiter)
        term = driver.core.term
        await self.wait_until(lambda: driver.core.transferee is None or driver.core.term > term, timeout)
        if driver.is_leader and driver.core.term == term:
            raise ProposalDropped(f"leadership transfer to {successor} timed out")
        if target is None:  # a draining server accepts no connection of the new leader, which its open calls need
            with anyio.move_on_after(self.config.election_timeout[1]), suppress(RaftError):
                await self.wait_leader(timeout=timeout)

    async def _check_responds(self, driver: Driver, target: str, timeout: Timeout) -> None:
        """Raise :class:`ProposalDropped` unless a voter responds to a heartbeat.

        A transfer rejects all proposals. One to a voter that is down would do that for a whole election timeout.
        """
        core = driver.core
        progress = core.progress.get(target)
        if progress is None or not core.log.membership.is_voter(target) or target in core.eligibility.discounted:
            return  # the core gives the reason
        term = core.term
        acknowledged = progress.acked
        driver.in_next_turn(core.begin_round)
        limit = min(self.config.election_timeout[1], self.config.limit(timeout))
        try:
            await self.wait_until(lambda: progress.acked > acknowledged or core.term > term, limit)
        except OutcomeUnknown:
            raise ProposalDropped(f"leadership transfer to {target} timed out: it does not respond") from None

    @checkpoint_failures
    async def add_node(self, node_id: NodeId, address: str, *, learner: bool = False, timeout: Timeout = None) -> int:
        """Add a member and return the log index of the membership change."""
        name = str(node_id)
        driver = self.running()
        assert self._router is not None
        self._router.check_address(address)
        if driver.is_leader and name not in driver.core.log.membership.members:
            self._check_may_grow(node_id)
            if not address and self._router.without_address([name]):
                raise ConfigurationError(f"cannot add {node_id}: its address is empty; pass one, such as 'host:port'")

        def learner_step(now: Membership) -> Membership:
            if name in now.voters and name in self.adopted and not learner:
                return now
            if name in now.voters:
                raise ProposalDropped(f"cannot add {node_id} to the Raft cluster: it is already a voter")
            return now.with_learner(name, address)

        await self._wait_for_removals(timeout)
        index = await self._change(driver, learner_step, NodeJoin(node_id, address), timeout)
        if self._checks_members:
            warn_of_unshared_addresses(driver.core, name, self.transport)
        if learner:
            return index
        await self._wait_for_learner(driver, name, address, timeout)
        return await self._change(
            driver,
            lambda now: now.with_voter(name, address),
            NodeJoin(node_id, address),
            timeout,
        )

    def _check_may_grow(self, new: NodeId) -> None:
        """Refuse to grow a group beside which this node, with the same arguments and no log, would found a second."""
        if self._first.voters != {str(self.node_id)} or isinstance(self.storage, MemoryStorage):
            return
        if self._witnesses is not None and new in self._witnesses:
            return
        remedy = "Add it to peers"
        if self._checks_members:
            remedy = "List all voters in cluster_nodes (voters= of a RaftMember), or none"
        raise LoneFounder(
            f"cannot add {new}: {self.node_id} lists only itself, so after a lost disk it would found a second group. "
            f"{remedy}, and restart {self.node_id.key} first"
        )

    async def _wait_for_learner(self, driver: Driver, name: str, address: str, timeout: Timeout) -> None:
        # A voter with an empty log raises the quorum but cannot help to reach it: with one of three nodes down, a
        # fourth that is still catching up would block all commits.
        eligibility = driver.core.eligibility
        check = PromotionCheck(driver.core, name, self.config.election_timeout[0])
        driver.in_next_turn(driver.core.begin_round)
        try:
            await self.wait_until(
                lambda: not driver.is_leader or check.is_ready() or name in eligibility.logless, timeout
            )
        except OutcomeUnknown as error:
            # A node that is only restoring delays no commit.
            if not await self._still_keeps_pace(driver, check, timeout):
                raise OutcomeUnknown(
                    f"{error}: {name} has not caught up, and stays a learner. Check that it runs at {address} under "
                    "this ID, and see this node's log. Call add_node() again, with a longer timeout for a large "
                    "state; or call remove_node()"
                ) from error.__cause__
        if name in eligibility.logless:
            raise ProposalDropped(f"{name} persists no log, so it cannot be a voter and stays a learner")

    async def _still_keeps_pace(self, driver: Driver, check: PromotionCheck, timeout: Timeout) -> bool:
        """Return whether a learner has the log and responds once more: it may have died, or restore in long steps."""
        if not check.has_copied():
            return False
        check.expect_response()
        driver.in_next_turn(driver.core.begin_round)
        try:
            await self.wait_until(lambda: not driver.is_leader or check.keeps_pace(), timeout)
        except OutcomeUnknown:
            return False
        return True

    @checkpoint_failures
    async def move_node(self, node_id: NodeId, address: str, *, timeout: Timeout = None) -> int:
        """Change a member's address and return the log index of the change. Raises like :meth:`add_node`."""
        driver = self.running()
        assert self._router is not None
        self._router.check_address(address)
        name = str(node_id)
        await self._wait_for_removals(timeout)
        return await self._change(driver, lambda now: now.moved(name, address), NodeJoin(node_id, address), timeout)

    @checkpoint_failures
    async def remove_node(self, node_id: NodeId, *, timeout: Timeout = None) -> int:
        """Remove a member and return the log index of the change. A leader that removes itself then steps down."""
        name = str(node_id)
        driver = self.running()
        self._require_messages("change the members")
        check = RemovalCheck(driver.core, name)

        def without(now: Membership) -> Membership:
            if name not in now.members:
                raise ProposalDropped(f"cannot remove {node_id}: it is not a member of the Raft cluster")
            if (reason := check.objection()) is not None:  # again, because another removal may have come first
                raise ProposalDropped(reason)
            self._removal_checks.discard(check)
            return now.without(name)

        self._removal_checks.add(check)
        try:
            await self._wait_for_removals(timeout, own=check)
            driver.in_next_turn(driver.core.begin_round)
            try:
                await self.wait_until(lambda: check.objection() is None, timeout)
            except OutcomeUnknown:
                if (reason := check.objection()) is not None:
                    raise ProposalDropped(reason) from None
            return await self._change(driver, without, NodeLeave(node_id), timeout)
        finally:
            self._removal_checks.discard(check)

    async def _wait_for_removals(self, timeout: Timeout, *, own: RemovalCheck | None = None) -> None:
        """Keep a call from overtaking the removals that wait for their check."""
        if earlier := self._removal_checks - {own}:
            with suppress(OutcomeUnknown):  # those are about to be refused
                await self.wait_until(lambda: earlier.isdisjoint(self._removal_checks), timeout)

    async def _change(
        self,
        driver: Driver,
        change: Callable[[Membership], Membership],
        command: RaftCommand,
        timeout: Timeout,
    ) -> int:
        is_overtaken: bool

        def target(now: Membership) -> Membership:
            nonlocal is_overtaken
            is_overtaken = not is_unblocked()  # by a change that has waited for the same one
            if not self._checks_members:  # an OrbitNode, which finds the founders in [peers]
                return change(now)
            return with_hints(change(now), now, self.transport)

        def is_unblocked() -> bool:
            return not driver.is_leader or driver.core.tracker.obstacle is None

        self._require_messages("change the members")
        # One change at a time (thesis §4.1): wait for the previous one instead of letting the core reject this one. A
        # node that is not the leader fails immediately.
        limit = self.config.limit(timeout)
        began = anyio.current_time()  # the limit covers all waits and attempts together
        while True:
            self.running()
            await self._conditions.until(is_unblocked, limit, spent=anyio.current_time() - began)
            is_overtaken = False
            left = began + limit - anyio.current_time()
            try:
                index, _ = await self._settle(driver, left, driver.change_membership(target, encode_command(command)))
            except ProposalDropped:
                if not is_overtaken:
                    raise
            else:
                return index

    def _require_messages(self, operation: str) -> None:
        if self._has_only_calls:
            raise ConfigurationError(
                f"{self.node_id} cannot {operation}: its Raft transport has only the three methods of Orbit-RS, which "
                "cannot carry that; use a transport with run() and send(), such as GrpcRaftTransport"
            )

    # --- interface to the transport and the service ----------------------------------------------

    def receive(self, message: Message) -> None:
        """Queue a message from another node. Called by the transport."""
        if self.driver is not None:
            self.driver.receive(message)

    def receive_forwarded(self, request: ForwardRequest, reply: Reply) -> None:
        """Queue a forwarded request from an authenticated node."""
        if self._forward_intake is None:  # created on first use, because it runs after every turn
            self._forward_intake = ForwardIntake(self.started(), self._evaluation_task)
        self._forward_intake.receive(request, reply)
        assert self.reachability is not None
        self.reachability.record_success()

    def is_leader_unreachable(self) -> bool:
        """Return whether this node keeps failing to forward requests, which its responses then report."""
        return self.reachability is not None and self.reachability.is_leader_unreachable()

    def receive_query(self, query: OutcomeQuery, reply: Callable[[OutcomeReport], None]) -> None:
        """Queue an authenticated node's query about the outcome of an entry."""
        self.started().outcomes.receive_query(query, reply)

    def unreachable(self, node: str) -> None:
        """Report that messages to ``node`` were lost. Called by the transport."""
        if self.driver is not None:
            self.driver.report_unreachable(node)
            self.support.machines.report_unreachable(node)

    def snapshot_travels(self, node: str) -> None:
        """Report that a snapshot is still being sent to ``node``. Called by the transport."""
        if self.driver is not None:
            self.driver.core.report_snapshot(node)

    @checkpoint_failures
    async def ask(self, message: Any, *, size: int = 0) -> Message:
        """Process a Raft request that another node sent as a unary RPC, and return this node's response."""
        if self.driver is None or self.driver.stopped:
            raise GRPCError(Status.UNAVAILABLE, f"Raft node {self.node_id} is not running")
        if self._has_only_calls and isinstance(message, VoteRequest | AppendEntriesRequest) and not message.context:
            message = completed_request(message, self.driver.core)
        return await self.replies.ask(message, self.driver.receive, size=size)

    def _on_receipt(self, now: int) -> None:
        self.key_clock.observe(now)
        if observed.raft is not None:
            emit_keys(str(self.node_id), self.system, now)

    def _on_turn(self) -> None:
        """After each driver iteration, publish state changes and wake callers whose condition now holds."""
        driver = self.driver
        if driver is None:
            return
        assert self._router is not None
        self._notifications.look(driver, self._router)
        if self._forward_intake is not None:
            self._forward_intake.after_turn()
        if self._forwarder is not None:
            self._forwarder.poll()
        if self._member_check is not None and not driver.stopped and self._member_check.run_if_due():
            self._member_check = None
        for listener in self.turn_listeners.values():
            listener()
        if self._conditions.waiting:
            try:
                driver.check_running()
            except RaftError as error:
                self._conditions.check(error)
            else:
                self._conditions.check(None)

    async def wait_until(self, condition: Callable[[], bool], timeout: Timeout) -> None:
        """Wait for a condition that is checked after each turn of the driver. Raises like :meth:`wait_leader`."""
        self.running()
        await self._conditions.until(condition, self.config.limit(timeout))

    def started(self) -> Driver:
        """Return the driver. Raises :class:`ConfigurationError` before the start."""
        if self.driver is None:
            raise ConfigurationError(
                "the Raft node was not started: await consensus.start(transport) first, or enter the node that has it "
                "with 'async with'"
            )
        return self.driver

    def _here(self) -> Driver:
        """Return the driver. Raises if called from another event loop, where waiting would hang."""
        driver = self.started()
        self._tasks.check_home()
        return driver

    def running(self) -> Driver:
        """Return the driver. Raises unless the node is running."""
        driver = self._here()
        driver.check_running()
        return driver

    def __repr__(self) -> str:
        what = "not started" if self.driver is None else repr(self.driver.core)
        return f"<RaftNode {self.node_id}: {what}>"
