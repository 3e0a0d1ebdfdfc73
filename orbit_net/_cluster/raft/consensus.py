"""One node of a Raft cluster, as its application sees it."""

from __future__ import annotations

from functools import partial
from random import Random
from typing import TYPE_CHECKING, Any, Self

import anyio
from anyio import to_thread
from grpclib.const import Status
from grpclib.exceptions import GRPCError

from orbit_net._base.aio.tasks import Openable, TaskOwner
from orbit_net._base.deprecation import RenamedMember
from orbit_net._base.public import set_module
from orbit_net._base.validation import instance
from orbit_net._cluster.raft.applier import restoring
from orbit_net._cluster.raft.commands import NodeJoin, NodeLeave, encode_command
from orbit_net._cluster.raft.config import RaftConfig
from orbit_net._cluster.raft.core.log import RaftLog
from orbit_net._cluster.raft.core.membership import Membership
from orbit_net._cluster.raft.core.messages import HardState, Snapshot
from orbit_net._cluster.raft.core.raft import RaftCore
from orbit_net._cluster.raft.driver import Driver
from orbit_net._cluster.raft.notifications import CoreNews, EventNotifier
from orbit_net._cluster.raft.peer_auth import PeerAuthenticator
from orbit_net._cluster.raft.routing import MessageRouter, ReplyRouter
from orbit_net._cluster.raft.snapshot_intake import SnapshotIntake
from orbit_net._cluster.raft.state_machine import NoStateMachine
from orbit_net._cluster.raft.storage.encoding import readable
from orbit_net._cluster.raft.storage.memory import MemoryStorage
from orbit_net._cluster.raft.storage_adapter import adapted
from orbit_net._cluster.raft.waiters import Applied, Conditions
from orbit_net.errors import ConfigurationError, OutcomeUnknown, ProposalDropped, RaftError
from orbit_net.model import NodeId

if TYPE_CHECKING:
    from collections.abc import Callable, Collection, Iterable

    from orbit_net._base.validation import Timeout
    from orbit_net._cluster.raft.commands import RaftCommand
    from orbit_net._cluster.raft.core.config import CoreConfig
    from orbit_net._cluster.raft.core.messages import CoreStatus, Message
    from orbit_net._cluster.raft.state_machine import AnyStateMachine, RaftEventHandler
    from orbit_net._cluster.raft.storage.memory import Storage
    from orbit_net._cluster.raft.transport import RaftTransport
    from orbit_net._cluster.raft.waiters import Waiter
    from orbit_net.security import ClusterSecurity


def recover(
    node: str, first: Membership, storage: Storage, machine: AnyStateMachine, *, config: CoreConfig, random: Random
) -> RaftCore:
    """Load what ``storage`` has, restore the state of ``machine`` from it, and return the core. Blocks.

    ``first`` are the members of a new cluster; they count where nothing was ever stored. Raises :class:`StorageError`,
    and what the machine raises.
    """
    stored = storage.load()
    snapshot, hard_state = stored.snapshot, stored.hard_state
    if stored.empty:
        # The cluster may have a log, and this node a part in it that it has forgotten: the others will tell.
        hard_state = HardState(newcomer=True)
    if stored.empty and first.voters:
        # The first members stand in a snapshot of nothing: later ones are known even if this list changes.
        snapshot = Snapshot(membership=first)
        storage.persist(hard_state, snapshot, ())
    if snapshot.index:
        for _ in restoring(machine, snapshot.data):
            pass
    return RaftCore(
        node, RaftLog(snapshot, stored.entries, log_id=stored.log_id), hard_state, config=config, random=random
    )


@set_module("orbit_net.raft")
class RaftConsensus(Openable):
    """A member of a cluster, or a node that is about to be added to one.

    ``cluster_nodes`` are the first voters, the same on each of them; they only count while ``storage`` is empty. A node
    that joins an existing cluster is given none, and is added by :meth:`add_node` on the leader. ``state_machine`` is
    applied to what is committed; ``storage`` keeps everything in memory by default, which is no use against crashes;
    ``handlers`` are told of leaders and terms; ``random`` spreads the elections. ``security`` says who the other nodes
    are, and how this one shows them who it is; its transport and its server go by it too.

    Making one needs no event loop; ``async with`` owns its tasks, and :meth:`start` begins. Should the storage fail,
    the node stops and every method that waits raises: a node must not promise what it cannot keep.

    Example::

        async with RaftConsensus(node_id, nodes, state_machine=store, storage=DurableStorage("raft")) as consensus:
            await consensus.start(GrpcRaftTransport(node_id, addresses))
            await start_raft_server(consensus, "0.0.0.0:50051")
    """

    # Deprecated names.
    answers = RenamedMember("replies")

    def __init__(
        self,
        node_id: NodeId,
        cluster_nodes: Collection[NodeId],
        config: RaftConfig | None = None,
        *,
        state_machine: AnyStateMachine | None = None,
        storage: Storage | None = None,
        handlers: Iterable[RaftEventHandler] = (),
        random: Random | None = None,
        security: ClusterSecurity | None = None,
    ) -> None:
        if cluster_nodes and node_id not in cluster_nodes:
            raise ConfigurationError(f"{node_id} is not among the cluster's nodes; to join a cluster, name none")
        self.node_id = node_id
        self.config = config or RaftConfig()
        self.replies = ReplyRouter()
        """Where the service leaves the way back to other nodes."""
        self.storage: Storage = MemoryStorage() if storage is None else storage
        self.snapshots = SnapshotIntake(self.config.max_snapshot, getattr(storage, "directory", None))
        self.recognition = PeerAuthenticator(node_id, security)
        self._first = readable(Membership.of(map(str, cluster_nodes)))
        self._state_machine: AnyStateMachine = NoStateMachine() if state_machine is None else state_machine
        self._random = random or Random()
        self.events = EventNotifier(handlers)
        """Tells handlers of leaders and terms; it may be given more of them."""
        self._news = CoreNews(str(node_id), self.events, self.get_leader)
        self._driver: Driver | None = None
        self._router: MessageRouter | None = None
        self._tasks = TaskOwner("a RaftConsensus")
        self._conditions = Conditions()
        self._stopped = anyio.Event()

    # --- life ------------------------------------------------------------------------------------

    async def open(self) -> Self:
        """Begin; :meth:`start` comes next. Raises :class:`ConfigurationError` the second time."""
        await self._tasks.open()
        return self

    async def aclose(self) -> None:
        """Stop, tell those who wait, and close the storage."""
        try:
            await self._tasks.close()
        finally:
            self._stop()  # a task that is cancelled before it begins never says so
            self.storage.close()

    async def start(self, transport: RaftTransport) -> None:
        """Load what is stored and take part from now on.

        Raises :class:`StorageError`, or :class:`ConfigurationError` for an incomplete transport; nothing was started
        then.
        """
        if not self._tasks.running:
            raise ConfigurationError("start needs 'async with RaftConsensus(...) as consensus' around it")
        if self._driver is not None:
            raise ConfigurationError("a RaftConsensus can be started once; make a new one")
        missing = [name for name in ("run", "send") if not callable(getattr(transport, name, None))]
        if missing:
            raise ConfigurationError(
                f"{type(transport).__name__} is no RaftTransport: it lacks {' and '.join(missing)}. Raft sends its "
                "messages through these methods; subclass GrpcRaftTransport to inherit them"
            )
        load = partial(recover, config=self.config.in_ticks(), random=self._random)
        storage = adapted(self.storage)
        core = await to_thread.run_sync(load, str(self.node_id), self._first, storage, self._state_machine)
        router = self._router = MessageRouter(str(self.node_id), self.replies, transport)
        self._driver = Driver(core, storage, self._state_machine, self.config, send=router.send, changed=self._on_turn)
        self.recognition.begin(self._driver, router.reaches)
        # Before the first turn, which may have something to send.
        await self._tasks.start(transport.run, self)
        self._tasks.start_soon(self._run, self._driver)
        self._tasks.start_soon(self.events.run)
        self._on_turn()

    async def _run(self, driver: Driver) -> None:
        try:
            await driver.run()
        finally:
            self._stop()

    def _stop(self) -> None:
        self._stopped.set()
        if self._driver is not None:
            self._driver.stop()
            self.replies.close(GRPCError(Status.UNAVAILABLE, f"{self.node_id} has stopped"))
            self._on_turn()

    async def wait_stopped(self) -> None:
        """Wait until the node has stopped.

        Raises why if it did so by itself: a :class:`StorageError`, a :class:`RaftError` for a state machine that cannot
        restore a snapshot or for members that have another cluster ID, an internal one. Raises
        :class:`ConfigurationError` at once before :meth:`start`.
        """
        driver = self._started()
        await self._stopped.wait()
        if driver.failure is not None:
            raise driver.failure

    # --- what applications ask -------------------------------------------------------------------

    async def propose(self, command: RaftCommand, *, timeout: Timeout = None) -> Applied:
        """Have ``command`` applied on every node; return when it is applied on this one.

        :class:`NodeJoin` and :class:`NodeLeave` change the members as :meth:`add_node` and :meth:`remove_node` do.
        Raises :class:`NotLeader` or :class:`ProposalDropped` when it is certain not to be applied, as where too few
        members keep a log (nodes of Orbit-RS keep none); and :class:`OutcomeUnknown` after ``timeout`` seconds
        (``proposal_timeout`` by default) or when this node stops. What the state machine raised is raised as it is, if
        it is an Exception, and else as a :class:`RaftError`.

        This and the other methods raise :class:`ConfigurationError` at once before :meth:`start`, and those that need
        the others' answers a :class:`RaftError` at once after this node has stopped.

        Cancellation: the command may be applied or not.
        """
        if isinstance(command, NodeJoin):
            return Applied(await self.add_node(command.node_id, command.address, timeout=timeout), None)
        if isinstance(command, NodeLeave):
            return Applied(await self.remove_node(command.node_id, timeout=timeout), None)
        driver = self._here()
        return Applied(*await self._settle(driver, self.config.limit(timeout), driver.propose(encode_command(command))))

    async def _settle(self, driver: Driver, limit: float, waiter: Waiter) -> tuple[int, Any]:
        timer = driver.timers.add(anyio.current_time() + limit, waiter)
        try:
            await waiter.settle()
        finally:
            driver.timers.cancel(timer)
            driver.forget(waiter)
        # Asked of the waiter and not of the time: the result may have come in the very turn in which that was up.
        if not waiter.done:
            raise OutcomeUnknown("the proposal was not applied in time; it may still be")
        return waiter.index, waiter.take()

    async def read_index(self, *, timeout: Timeout = None) -> int:
        """Return once the state machine here holds everything that was applied anywhere before this call (thesis §6.4).

        What is read from the state machine right after it is linearizable. Returns the index. Raises
        :class:`NotLeader`; :class:`OutcomeUnknown` after ``timeout`` seconds.
        """
        driver = self._running()
        _, index = await self._settle(driver, self.config.limit(timeout), driver.read_index())
        return int(index)

    def is_leader(self) -> bool:
        """Whether this node leads, as far as it knows; :meth:`read_index` makes sure."""
        return self._driver is not None and self._driver.is_leader

    def get_leader(self) -> NodeId | None:
        """Return the leader that this node knows."""
        if self._driver is None or self._driver.core.leader is None or self._driver.stopped:
            return None
        return NodeId.parse(self._driver.core.leader)

    def get_current_term(self) -> int:
        """Return the term that this node knows."""
        return self._started().core.term

    def get_cluster_nodes(self) -> list[NodeId]:
        """Return the voters of the latest membership in the log, sorted."""
        return sorted(NodeId.parse(node) for node in self._started().core.log.membership.voters)

    def status(self) -> CoreStatus:
        """Return what this node knows: role, term, indexes, members, and how far the others are while it leads."""
        return self._started().core.status()

    @property
    def logless(self) -> frozenset[str]:
        """The names of the nodes whose last answer was no promise: they keep no log, and do not count."""
        return self._started().core.promises.logless

    @property
    def newcomers(self) -> frozenset[str]:
        """The names of those that do not count yet, as their log is new: a node knows its own, the leader others'."""
        core = self._started().core
        return core.promises.newcomers | ({core.id} if core.newcomer else set())

    async def wait_leader(self, timeout: Timeout = None) -> NodeId:
        """Wait until a leader is known and return it.

        Raises :class:`OutcomeUnknown` after ``timeout`` seconds, and :class:`RaftError` when this node has stopped.
        """
        self._running()
        await self._until(lambda: self.get_leader() is not None, timeout)
        leader = self.get_leader()
        assert leader is not None
        return leader

    async def transfer_leadership(self, target: NodeId, *, timeout: Timeout = None) -> None:
        """Hand leadership to ``target`` and wait until this node follows (thesis §3.10).

        Raises :class:`NotLeader`, or :class:`ProposalDropped` when ``target`` cannot take over or did not within an
        election timeout: this node leads on.
        """
        driver = self._running()
        await self._settle(driver, self.config.limit(timeout), driver.transfer_leadership(str(target)))
        term = driver.core.term
        await self._until(lambda: driver.core.transferee is None or driver.core.term > term, timeout)
        if driver.is_leader and driver.core.term == term:
            raise ProposalDropped(f"{target} did not take over in time")

    async def add_node(self, node_id: NodeId, address: str, *, learner: bool = False, timeout: Timeout = None) -> int:
        """Make ``node_id`` a member that is reached at ``address``; return the index of the change.

        It is added as a learner, and given a vote once it has caught up (thesis §4.2.1), so that it never delays a
        commit; ``learner`` leaves it at that. Raises as :meth:`propose` does; after an :class:`OutcomeUnknown` it may
        be a learner, and it is one after the :class:`ProposalDropped` that says that the node keeps no log. Raises
        :class:`ConfigurationError` for an address that the transport does not know what to do with.
        """
        instance("node_id", node_id, NodeId, optional=False)
        name = str(node_id)
        driver = self._running()
        assert self._router is not None
        self._router.check_address(address)

        def learner_step(now: Membership) -> Membership:
            if name in now.voters:
                raise ProposalDropped(f"{node_id} has a vote already")
            return now.with_learner(name, address)

        index = await self._change(driver, learner_step, NodeJoin(node_id, address), timeout)
        if learner:
            return index
        # A voter with an empty log is one more whom a majority needs and cannot have: with one of three away, a fourth
        # that is catching up would stop every commit until it has everything.
        promises = driver.core.promises
        await self._until(
            lambda: not driver.is_leader or driver.core.electorate.has_caught_up(name) or name in promises.logless,
            timeout,
        )
        if name in promises.logless:
            raise ProposalDropped(f"{node_id} keeps no log, so its vote would not count: it stays a learner")
        return await self._change(
            driver,
            lambda now: now.with_voter(name, address),
            NodeJoin(node_id, address),
            timeout,
        )

    async def move_node(self, node_id: NodeId, address: str, *, timeout: Timeout = None) -> int:
        """Have the others reach a member at ``address`` from now on; return the index. Raises as :meth:`add_node`."""
        driver = self._running()
        assert self._router is not None
        self._router.check_address(address)
        name = str(node_id)
        return await self._change(driver, lambda now: now.moved(name, address), NodeJoin(node_id, address), timeout)

    async def remove_node(self, node_id: NodeId, *, timeout: Timeout = None) -> int:
        """Take ``node_id`` out; a leader that removes itself steps down afterwards. Return the index of the change.

        Raises as :meth:`propose` does.
        """
        instance("node_id", node_id, NodeId, optional=False)
        name = str(node_id)

        def without(now: Membership) -> Membership:
            if name not in now.members:
                raise ProposalDropped(f"{node_id} is not a member")
            return now.without(name)

        return await self._change(self._running(), without, NodeLeave(node_id), timeout)

    async def _change(
        self,
        driver: Driver,
        change: Callable[[Membership], Membership],
        command: RaftCommand,
        timeout: Timeout,
    ) -> int:
        # One change at a time (thesis §4.1): who comes second waits for the first, where the core would refuse. A node
        # that does not lead has nothing to wait for, and says so.
        await self._until(lambda: not driver.is_leader or driver.core.electorate.obstacle is None, timeout)
        limit = self.config.limit(timeout)
        index, _ = await self._settle(driver, limit, driver.change_membership(change, encode_command(command)))
        return index

    # --- between the driver and the others -------------------------------------------------------

    def receive(self, message: Message) -> None:
        """Take a message from another node."""
        if self._driver is not None:
            self._driver.receive(message)

    def unreachable(self, node: str) -> None:
        """Take note that messages to ``node`` were lost."""
        if self._driver is not None:
            self._driver.report_unreachable(node)

    def snapshot_travels(self, node: str) -> None:
        """Take note that the snapshot for ``node`` is still on its way."""
        if self._driver is not None:
            self._driver.core.report_snapshot(node)

    async def ask(self, message: Any, *, size: int = 0) -> Message:
        """Hand in a request that came by a call of its own, with ``size`` bytes to store, and wait for the answer."""
        if self._driver is None or self._driver.stopped:
            raise GRPCError(Status.UNAVAILABLE, f"{self.node_id} takes no part now")
        return await self.replies.ask(message, self._driver.receive, size=size)

    def _on_turn(self) -> None:
        """Look at the core after a turn: is there news, and does anybody wait for something that has come about."""
        driver = self._driver
        if driver is None:
            return
        assert self._router is not None
        self._news.look(driver, self._router)
        if self._conditions.waiting:
            try:
                driver.check_running()
            except RaftError as error:
                self._conditions.check(error)
            else:
                self._conditions.check(None)

    async def _until(self, condition: Callable[[], bool], timeout: Timeout) -> None:
        self._running()
        await self._conditions.until(condition, self.config.limit(timeout))

    def _started(self) -> Driver:
        if self._driver is None:
            raise ConfigurationError("the node was not started: await consensus.start(transport) first")
        return self._driver

    def _here(self) -> Driver:
        """Return the driver for what waits for it: raises in another event loop, where that would never end."""
        driver = self._started()
        self._tasks.check_home()
        return driver

    def _running(self) -> Driver:
        """Return the driver for what cannot come without it. Raises before it began and after it stopped."""
        driver = self._here()
        driver.check_running()
        return driver

    def __repr__(self) -> str:
        what = "not started" if self._driver is None else repr(self._driver.core)
        return f"<RaftConsensus {self.node_id}: {what}>"


# --- for the key space; not public ---------------------------------------------------------------


def check_running(consensus: RaftConsensus) -> None:
    """Raise :class:`ConfigurationError` before the node has started, and :class:`RaftError` after it has stopped."""
    consensus._started().check_running()  # noqa: SLF001


async def wait_until(consensus: RaftConsensus, condition: Callable[[], bool], timeout: Timeout = None) -> None:
    """Wait for a condition that is checked after each turn. Raises as :meth:`RaftConsensus.wait_leader` does."""
    await consensus._until(condition, timeout)  # noqa: SLF001


def announce_commit(consensus: RaftConsensus) -> None:
    """Have the leader send its commit index now, and not within two ticks."""
    consensus._started().announce_commit()  # noqa: SLF001
