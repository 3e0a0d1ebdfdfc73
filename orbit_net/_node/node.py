"""``EmbeddedNode``: the lifecycle of a list of parts, which :mod:`.assembly` builds from its arguments."""

from __future__ import annotations

from itertools import chain
from typing import TYPE_CHECKING, Any, ClassVar, Self

from orbit_net._base.aio.closing import run_close
from orbit_net._base.aio.failing_loops import checkpoint_failures
from orbit_net._base.aio.lifecycle import close_in_turn, opening
from orbit_net._base.public import set_module
from orbit_net._node.actor_access import ActorAccess
from orbit_net._node.arguments import NodeArguments
from orbit_net._node.assembly import assemble
from orbit_net._node.part import Supervisor
from orbit_net._node.server import GRACE
from orbit_net._node.topology import ONLY_VOTERS
from orbit_net._rpc.server.signals import serve_until_stopped
from orbit_net._transports.common.feature_settings import MEMBER_CONFIG
from orbit_net.errors import ConfigurationError, StorageError
from orbit_net.health import HealthRegistry

if TYPE_CHECKING:
    from collections.abc import Awaitable, Callable, Collection, Mapping
    from os import PathLike
    from types import TracebackType

    from orbit_net._actors.replicated.engine import GroupActors
    from orbit_net._actors.replicated.states import GroupStates
    from orbit_net._base.validation import Timeout
    from orbit_net._transports.common.auth.cluster_security import ClusterSecurity
    from orbit_net._transports.common.feature_settings import ParticipantConfig, RaftConfig, TransactionConfig
    from orbit_net.client import TransportConfig
    from orbit_net.interceptor import Interceptor
    from orbit_net.model import AddressableReference, NodeId
    from orbit_net.proto.orbit.shared import InvocationRequestProto
    from orbit_net.raft import IncrementalStateMachine, RaftConsensus, StateMachine
    from orbit_net.server import ServerSettings, ServerStream
    from orbit_net.transactions import Behaviour, PostgresParticipant, TransactionId, TransactionNode


@set_module("orbit_net.node")
class EmbeddedNode(ActorAccess):
    """Actors, transactions, Raft, invocation streams and health checks on one port, inside your program.

    It runs only the parts that you pass arguments for. Unlike the nodes of an :class:`OrbitNode` cluster, its peers may
    be different programs. The ``orbit-net`` command shows and changes its cluster.

    Entering the context returns once the node is listening. Leaving it hands over the Raft leadership and gives open
    calls 30 s, which a block that has raised or is cancelled does not wait for. If a log or the state machine fails,
    the node stops listening, and the block is cancelled and raises that error.

    A node with a new folder uses its hosted participants only once all its peers have responded. If one knows of
    another folder, a newer copy or other ``hosts``, the context or its block raises :class:`ConfigurationError`.

    Args:
        name: This node's name.
        peers: The ``host:port`` of each node by name, including this one.
        data: This node's own folder, on a durable disk.
        actors: The :class:`~orbit_net.actors.Actor` classes whose states the ``voters`` replicate, or a dict of those
            and their factories. The leader runs each call in one step. Any process can call them through ``connect``.
        reminder_timeout: The seconds after which the method of a reminder is cancelled, to be tried again later.
        shared_log: In place of ``data``, the connection string of a PostgreSQL database. Several workers may then run
            this node, on one port. They have no ``state_machine``, and can host only a ``PostgresParticipant``. They
            also start while the database is down.
        participants: The transaction participant of each actor type. The ``voters`` replicate the states of each
            built-in one that has no host, which then survive the loss of any minority of them. ``None`` retires a
            type: its states are kept and not served. No new type is served while a former one is not listed.
        hosts: The node that alone stores a type, or several that share its actors. It must be the same on all nodes.
            Without this argument, a node without peers hosts all its participants.
        state_machine: Makes the ``voters`` a Raft group that replicates it. Each of them accepts writes and reads.
            They found the group once all are up with empty logs. A later node waits for ``raft.add_node``,
            unless the group has a single voter that lists it.
        voters: The peers that have ``actors``, a ``state_machine`` or replicated participants, if not all do.
        invoke: Runs each invocation that arrives on a stream, unless its type is in ``actors``. See
            :class:`~orbit_net.actors.OrbitConnectionService`.
        security: TLS, and the authentication of the peers. A client then needs a certificate or the secret to invoke,
            unless ``authenticate`` decides, or ``anonymous`` is true. Without ``authenticate`` or required client
            certificates, your own services need ``server.add_service(service, public=True)``.
        authenticate: An interceptor such as ``BearerAuthentication``, also for your own services. Health checks and the
            peers' calls of the transports skip it. It needs ``security``.
        anonymous: Whether clients without any credentials reach ``security.authorize``. A node with that function needs
            this argument, unless it has ``authenticate`` or requires client certificates.
        insecure: Lets a node without ``security`` listen beyond loopback, where any host can then act as a node.
        may_read: With ``security``, returns whether the client of a gRPC call may list, query and watch all states.
            Operators and the holders of the cluster's secret always may.
        listen: Where to listen, if not on the node's address in ``peers``.
        replaces: The ID from the error about a new or older folder, or several with commas. It accepts the loss of what
            that folder lacks, and has no effect on a later loss.
        raft: Raft's timeouts and limits. Derive them from :attr:`DEFAULT_RAFT` with :func:`dataclasses.replace`.
        transactions: The timeouts and limits of the coordinator.
        participant_config: Those of the hosted participants.
        transport: The settings of the connections to the peers. Give all nodes the same ``max_message_size``.
        server: The settings of the gRPC server. They must admit the peers' messages and pings.

    Example::

        async with EmbeddedNode("a", peers, data="data/a", state_machine=Counter()) as node:
            await node.run()
    """

    DEFAULT_RAFT: ClassVar[RaftConfig] = MEMBER_CONFIG
    """The default of ``raft``: it forwards, elects after 1 to 2 s, and gives a proposal 15 s."""

    def __init__(
        self,
        name: str,
        peers: Mapping[str, str],
        *,
        data: str | PathLike[str] | None = None,
        actors: Collection[type] | Mapping[type, Callable[[AddressableReference], object] | None] | None = None,
        reminder_timeout: Timeout = 60.0,
        shared_log: str | None = None,
        participants: Mapping[str, Behaviour | PostgresParticipant | None] | None = None,
        hosts: Mapping[str, str | Collection[str]] | None = None,
        state_machine: StateMachine | IncrementalStateMachine | None = None,
        voters: Collection[str] | None = None,
        invoke: Callable[[InvocationRequestProto], Awaitable[str] | str] | None = None,
        security: ClusterSecurity | None = None,
        authenticate: Interceptor[ServerStream[Any, Any]] | None = None,
        may_read: Callable[[ServerStream[Any, Any]], bool] | None = None,
        anonymous: bool | None = None,
        insecure: bool = False,
        listen: str | None = None,
        replaces: str | None = None,
        raft: RaftConfig | None = None,
        transactions: TransactionConfig | None = None,
        participant_config: ParticipantConfig | None = None,
        transport: TransportConfig | None = None,
        server: ServerSettings | None = None,
    ) -> None:
        self._arguments = NodeArguments(
            name=name,
            peers=peers,
            data=data,
            actors=actors,
            reminder_timeout=reminder_timeout,
            shared_log=shared_log,
            participants=participants,
            hosts=hosts,
            state_machine=state_machine,
            voters=voters,
            invoke=invoke,
            security=security,
            authenticate=authenticate,
            may_read=may_read,
            anonymous=anonymous,
            insecure=insecure,
            listen=listen,
            replaces=replaces,
            raft=self.DEFAULT_RAFT if raft is None else raft,
            transactions=transactions,
            participant_config=participant_config,
            transport=transport,
            server=server,
        )
        self._topology = self._arguments.topology
        self.health = HealthRegistry()
        """The statuses of both health services. The node sets ``readiness``; the other names are yours."""
        self._supervisor = Supervisor(self._topology.own, self.health)
        self._tasks = self._supervisor.tasks
        self._parts = assemble(self._arguments, self.health, self._supervisor)
        self.server = self._parts.server
        """The node's gRPC server. Serve your own services with its ``add_service``, before you enter the node."""
        self._is_interrupted = False

    def _engine(self) -> GroupActors:
        if self._parts.engine is None:
            raise ConfigurationError(f"{self._topology.own} runs no actor classes: pass actors=, or use connect()")
        return self._parts.engine

    def _open_states(self) -> GroupStates:
        self._supervisor.check_open()
        if self._parts.states is None:
            raise ConfigurationError(
                f"{self._topology.own} has no actor class or replicated participant: pass actors=, or use connect()"
            )
        return self._parts.states

    @property
    def transactions(self) -> TransactionNode:
        """The node's coordinator and participants. Raises :class:`ConfigurationError` if it has none."""
        if self._parts.transactions is None:
            remedy = "pass participants= or hosts="
            if not self._topology.is_voter:
                remedy = f"pass hosts= to use hosted actor types. It is no voter, and {ONLY_VOTERS}"
            raise ConfigurationError(f"{self._topology.own} runs no transactions: {remedy}")
        return self._parts.transactions

    @property
    def raft(self) -> RaftConsensus:
        """The node's member of the Raft group. Raises :class:`ConfigurationError` if it has none."""
        if self._parts.raft is None:
            raise ConfigurationError(f"{self._topology.own} does not run Raft: pass state_machine=")
        return self._parts.raft

    @checkpoint_failures
    async def resolve_lost(self, coordinator: NodeId | str) -> dict[TransactionId, bool]:
        """End the transactions that are in doubt on this node because the node ``coordinator`` has lost its log.

        Call it on every host, once the lost node runs again or is no longer in ``peers``. For the result and the
        errors, see :meth:`TransactionNode.resolve_lost`.
        """
        self._supervisor.check_open()
        return await self.transactions.resolve_lost(coordinator, hosts=set(chain(*self._topology.hosts.values())))

    # --- starting --------------------------------------------------------------------------------

    async def open(self) -> Self:
        """Recover the logs, and start listening. Raises :class:`ConfigurationError` or :class:`StorageError`."""
        self._bind_loop()
        self._tasks.check_new()
        try:
            with opening("a node"):
                for part in self._parts.in_order:
                    await part.open()
                await self._tasks.open()
        except BaseException as error:
            await self.aclose()
            folder = self._arguments.folder
            if folder is not None and _is_locked(error):
                raise StorageError(
                    f"{folder.path} is in use by another process or node. With actors, run the node in a process "
                    "of its own, and connect() in a web server's workers. Otherwise, for several workers, pass "
                    "shared_log= in place of data=. With a state_machine or built-in participants, run one worker"
                ) from error
            raise
        for part in self._parts.in_order:
            part.start(self._supervisor)
        self._parts.readiness.start(self._supervisor)
        return self

    @checkpoint_failures
    async def wait_ready(self) -> None:
        """Wait until the node has every acknowledged Raft write and its vote counts, or it reaches ``shared_log``.

        Another node may then stop. The health name ``readiness`` is SERVING from then on, except after 10 s without a
        leader or the node's removal, and while ``shared_log`` is unreachable. Raises if the node stops first.

        Without a majority the wait has no end, so keep it out of a web server's lifespan, which no signal interrupts.
        It does not wait for the peers that must confirm a new folder, unless it could serve nothing without them.
        """
        self._supervisor.check_open()
        await self._parts.readiness.wait()
        self._supervisor.check_running()

    # --- stopping --------------------------------------------------------------------------------

    @checkpoint_failures
    async def run(self) -> None:
        """Wait until the node has stopped, and raise the cause if it failed.

        In the main task, SIGTERM and Ctrl-C start a graceful stop, by the rules of :meth:`Server.serve`.
        """
        await self._wait(lambda: serve_until_stopped(self.server, signals=None, grace=GRACE, started=lambda: None))

    @checkpoint_failures
    async def wait_stopped(self) -> None:
        """Wait until the node has stopped, and raise the cause if it failed. Unlike ``run``, it handles no signal."""
        await self._wait(self.server.wait_closed)

    async def _wait(self, wait: Callable[[], Awaitable[None]]) -> None:
        self._supervisor.check_open()
        try:
            await wait()
        finally:  # a failure also cancels the block, and this task if it belongs to that
            self._supervisor.check_not_failed()

    async def __aexit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        self._is_interrupted = error is not None
        await super().__aexit__(kind, error, trace)

    async def aclose(self) -> None:
        """Hand over the Raft leadership, give open calls 30 s, and stop. A cancellation skips the wait for calls."""
        self._check_loop("a node")
        callers = (part.caller() for part in reversed(self._parts.in_order))
        await run_close(self._aclose, next(filter(None, callers), None))

    async def _aclose(self) -> None:
        await close_in_turn(self._leave, self._tasks.aclose, *(part.aclose for part in reversed(self._parts.in_order)))

    async def _leave(self) -> None:
        if not self._tasks.running or self._tasks.interrupted:
            return
        if self._is_interrupted:
            await self._parts.readiness.step_aside()
        else:
            await self.server.drain(GRACE)

    def __repr__(self) -> str:
        return f"<EmbeddedNode {self._topology.own} on {self._arguments.address}>"


def _is_locked(error: BaseException | None) -> bool:
    """Return whether an error says that another process has locked a log."""
    while isinstance(error, StorageError):
        error = error.__cause__
        if isinstance(error, BlockingIOError):
            return True
    return False
