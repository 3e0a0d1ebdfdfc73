"""``EmbeddedNode``: the lifecycle of the parts that its arguments ask for."""

from __future__ import annotations

import logging
import os
import socket
from contextlib import suppress
from functools import partial
from itertools import chain
from typing import TYPE_CHECKING, Any, ClassVar, Final, Self

import anyio
import anyio.lowlevel

from orbit_net._base.aio.closing import run_close
from orbit_net._base.aio.failing_loops import checkpoint_failures
from orbit_net._base.aio.lifecycle import close_in_turn, opening
from orbit_net._base.aio.tasks import TaskOwner
from orbit_net._base.aio.threads import run_to_completion
from orbit_net._base.public import set_module
from orbit_net._base.validation import instance, invalid_argument
from orbit_net._node.actor_access import ActorAccess
from orbit_net._node.backup_service import BackupService
from orbit_net._node.folder import DataFolder
from orbit_net._node.lone_group import LoneGroup
from orbit_net._node.operator_service import EmbeddedOperatorService
from orbit_net._node.peer_check import check_peer
from orbit_net._node.server import GRACE, NodeServer, check_access, check_identifies_nodes
from orbit_net._node.settings import read_settings
from orbit_net._node.topology import ONLY_VOTERS, read_topology
from orbit_net._rpc.server.signals import serve_until_stopped
from orbit_net._transports.common.auth.cluster_security import ClusterSecurity
from orbit_net._transports.common.auth.exposure import is_secured, require_loopback
from orbit_net._transports.common.feature_settings import MEMBER_CONFIG
from orbit_net._transports.health import OrbitHealthService
from orbit_net._transports.transactions.claims.client import ClaimClient, channels_for
from orbit_net._transports.transactions.claims.service import ClaimService
from orbit_net.errors import ConfigurationError, OrbitError, StorageError
from orbit_net.health import GrpcHealthService, HealthRegistry, ServingStatus

if TYPE_CHECKING:
    from collections.abc import Awaitable, Callable, Collection, Mapping
    from os import PathLike
    from types import TracebackType

    from orbit_net._actors.replicated.engine import GroupActors
    from orbit_net._actors.replicated.states import GroupStates
    from orbit_net._base.validation import Timeout
    from orbit_net._node.actors import NodeActors
    from orbit_net._node.backup import NodeBackup
    from orbit_net._node.group import GroupMember
    from orbit_net._node.replication import Replication
    from orbit_net._transports.common.feature_settings import ParticipantConfig, RaftConfig, TransactionConfig
    from orbit_net._transports.common.replication import Group
    from orbit_net._transports.transactions.claims.agreement import Agreement
    from orbit_net._transports.transactions.replicated.actors import ReplicatedActors
    from orbit_net.client import TransportConfig
    from orbit_net.interceptor import Interceptor
    from orbit_net.model import AddressableReference, NodeId
    from orbit_net.proto.orbit.shared import InvocationRequestProto
    from orbit_net.raft import IncrementalStateMachine, RaftConsensus, StateMachine
    from orbit_net.server import ServerSettings, ServerStream
    from orbit_net.transactions import Behaviour, PostgresParticipant, TransactionId, TransactionNode

_READINESS: Final = "readiness"
_ADMISSION_CHECK: Final = 0.01
_LOG_CHECK: Final = 0.25
"""Seconds between two checks whether the shared log is reachable, as between the attempts to reach it."""

_log: Final = logging.getLogger("orbit_net.node")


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
        may_read: With ``security``, returns whether the client of a gRPC call may list, scan and watch all states.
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
        instance("security", security, ClusterSecurity)
        instance("insecure", insecure, bool, optional=False)
        instance("listen", listen, str)
        instance("replaces", replaces, str)
        check_access(security, authenticate, may_read, anonymous=anonymous)
        has_transactions = participants is not None or hosts is not None or shared_log is not None
        has_machine = state_machine is not None or actors is not None
        self._topology = topology = read_topology(name, peers, voters, hosts, participants, has_machine=has_machine)
        has_raft = has_machine or bool(topology.replicated_types)
        if shared_log is not None and topology.replicated_types:
            raise ConfigurationError(
                f"no node hosts {topology.replicated_types[0]!r}, and one with shared_log cannot replicate it: pass "
                "the same hosts to all nodes"
            )
        self._participants = {name: each for name, each in (participants or {}).items() if each is not None}
        storage = _storage_of(data, shared_log, has_raft=has_raft, has_transactions=has_transactions, replaces=replaces)
        has_peers = has_transactions or (has_raft and bool(topology.others))  # a coordinator also calls its own node
        if has_peers:
            check_identifies_nodes(security)
        self._settings = read_settings(
            self.DEFAULT_RAFT if raft is None else raft,
            transactions,
            participant_config,
            transport,
            server,
            has_raft=has_raft,
            has_peers=has_peers,
        )
        self._folder = storage if isinstance(storage, DataFolder) else None
        self._has_shared_log = shared_log is not None
        self._tasks = TaskOwner("a node")
        self._actors = None if actors is None else self._new_actors(actors, reminder_timeout)
        self._states: GroupStates | None = None
        self._is_only_replicating = not (has_machine or topology.hosted_types)
        self._listen = listen or peers[name]
        self._needs_loopback = not (is_secured(security) or authenticate is not None or insecure)
        self._client = ClaimClient(topology, channels_for(topology.own, security))
        self._is_interrupted = False
        self._failure: OrbitError | None = None
        self._transactions: TransactionNode | None = None
        self._agreement: Agreement | None = None
        self._group: GroupMember | None = None
        self._lone_group: LoneGroup | None = None
        self._replication: Replication | None = None
        self._becoming_ready: anyio.CancelScope | None = None

        self.health = HealthRegistry()
        """The statuses of both health services. The node sets ``readiness``; the other names are yours."""
        self.health.set(_READINESS, ServingStatus.NOT_SERVING)
        services: list[object] = [OrbitHealthService(self.health), GrpcHealthService(self.health)]
        if security is not None and security.secret is not None:
            services.append(security.service)
        if has_raft:
            self._group = self._new_member(state_machine, security)
            services.append(self._group.service)
            if actors is not None or topology.replicated_types:
                self._states = self._new_states(self._group)
        if storage is not None and has_transactions:
            self._add_transactions(storage, security, replaces)
            services.append(self.transactions.service)
        elif isinstance(storage, DataFolder):
            members = tuple if self._group is None else self._group.system.members
            services.append(ClaimService(topology, lambda: storage.transactions / "votes", security, members=members))
        if self._actors is not None and self._states is not None:
            services.append(self._actors.assemble(self._states, self._check_open, invoke, security))
        elif invoke is not None:
            services.append(self._connection_service(invoke, security))
        engine = None if self._actors is None else self._actors.engine
        self._operator = EmbeddedOperatorService(
            topology,
            security,
            self._transactions,
            self._group,
            engine,
            self._is_ready,
            self._states,
            self._client.channels,
        )
        if self._states is not None:
            services.append(self._state_service(self._states, engine, may_read))
        services.append(BackupService(topology, self._operator, self._new_backup))
        self.server = NodeServer(
            services,
            topology,
            self._operator,
            security,
            authenticate,
            self._step_aside,
            self._settings.server,
            anonymous=anonymous is True,
            insecure=insecure,
        )
        """The node's gRPC server. Serve your own services with its ``add_service``, before you enter the node."""

    def _new_actors(self, actors: object, reminder_timeout: Timeout) -> NodeActors:
        from orbit_net._node.actors import NodeActors  # noqa: PLC0415 - only if used

        return NodeActors(actors, reminder_timeout, self._topology, self._tasks)

    def _new_states(self, group: GroupMember) -> GroupStates:
        from orbit_net._actors.replicated.states import GroupStates  # noqa: PLC0415 - only if used

        classes = () if self._actors is None else self._actors.classes
        return GroupStates(group.node, group.system, classes, self._replicated_actors)

    def _replicated_actors(self) -> ReplicatedActors | None:
        return None if self._replication is None else self._replication.decisions.actors

    def _state_service(self, states: GroupStates, engine: GroupActors | None, may_read: Any) -> object:
        from orbit_net._actors.replicated.state_service import GroupStateService  # noqa: PLC0415 - only if used

        operator = self._operator
        return GroupStateService(
            states, engine, partial(operator.check, changes=True), partial(operator.check_reader, may_read)
        )

    def _add_transactions(
        self, storage: DataFolder | str, security: ClusterSecurity | None, replaces: str | None
    ) -> None:
        from orbit_net._node.replication import Replication, replicated_actors, routes_of  # noqa: PLC0415 - only if used
        from orbit_net._node.transactions import assemble_transactions  # noqa: PLC0415 - only if used

        topology = self._topology
        if self._group is None and self._folder is not None and not topology.others:
            self._lone_group = LoneGroup(partial(self._new_member, None, security))
        group: Group | None = self._lone_group if self._group is None else self._group.system
        self._transactions, self._agreement = assemble_transactions(
            topology,
            storage,
            self._participants,
            self._settings,
            security=security,
            replaces=replaces,
            replicated=None if group is None else replicated_actors(topology, self._participants, group),
        )
        if self._group is not None:
            self._group.node.requests.add(routes_of(topology, self._participants))
        if group is not None:
            self._replication = Replication(topology, self._transactions, self._agreement.service.record, self._client)

    def _new_member(
        self, machine: StateMachine | IncrementalStateMachine | None, security: ClusterSecurity | None
    ) -> GroupMember:
        from orbit_net._node.group import GroupMember  # noqa: PLC0415 - only if used

        assert self._folder is not None
        worker = None if self._actors is None else self._actors.worker
        return GroupMember(
            self._topology,
            self._folder.raft,
            machine,
            security,
            self._client,
            worker,
            self._settings,
        )

    def _connection_service(self, invoke: Any, security: ClusterSecurity | None) -> object:
        if self._group is not None:
            from orbit_net._actors.replicated.callback import CallbackService  # noqa: PLC0415 - only if used

            return CallbackService(self._group.node, invoke, security)
        from orbit_net._transports.streams.connection_service import OrbitConnectionService  # noqa: PLC0415 - only if used

        return OrbitConnectionService(self._topology.own, invoke, security=security)

    def _new_backup(self) -> NodeBackup:
        from orbit_net._node.backup import NodeBackup  # noqa: PLC0415 - only if used

        transactions = self._transactions, self._agreement, self._replication
        return NodeBackup(self._topology, self._folder, *transactions, self._group, self._lone_group)

    def _engine(self) -> GroupActors:
        if self._actors is None:
            raise ConfigurationError(f"{self._topology.own} runs no actor classes: pass actors=, or use connect()")
        return self._actors.engine

    def _open_states(self) -> GroupStates:
        self._check_open()
        if self._states is None:
            raise ConfigurationError(
                f"{self._topology.own} has no actor class or replicated participant: pass actors=, or use connect()"
            )
        return self._states

    @property
    def transactions(self) -> TransactionNode:
        """The node's coordinator and participants. Raises :class:`ConfigurationError` if it has none."""
        if self._transactions is None:
            remedy = "pass participants= or hosts="
            if not self._topology.is_voter:
                remedy = f"pass hosts= to use hosted actor types. It is no voter, and {ONLY_VOTERS}"
            raise ConfigurationError(f"{self._topology.own} runs no transactions: {remedy}")
        return self._transactions

    @property
    def raft(self) -> RaftConsensus:
        """The node's member of the Raft group. Raises :class:`ConfigurationError` if it has none."""
        if self._group is None:
            raise ConfigurationError(f"{self._topology.own} does not run Raft: pass state_machine=")
        return self._group.raft

    @checkpoint_failures
    async def resolve_lost(self, coordinator: NodeId | str) -> dict[TransactionId, bool]:
        """End the transactions that are in doubt on this node because the node ``coordinator`` has lost its log.

        Call it on every host, once the lost node runs again or is no longer in ``peers``. For the result and the
        errors, see :meth:`TransactionNode.resolve_lost`.
        """
        self._check_open()
        return await self.transactions.resolve_lost(coordinator, hosts=set(chain(*self._topology.hosts.values())))

    # --- starting --------------------------------------------------------------------------------

    async def open(self) -> Self:
        """Recover the logs, and start listening. Raises :class:`ConfigurationError` or :class:`StorageError`."""
        self._bind_loop()
        self._tasks.check_new()
        try:
            with opening("a node"):
                await self._open_parts()
                await self._start_listening()
                await self._tasks.open()
        except BaseException as error:
            await self.aclose()
            if self._folder is not None and _is_locked(error):
                raise StorageError(
                    f"{self._folder.path} is in use by another process or node. With actors, run the node in a process "
                    "of its own, and connect() in a web server's workers. Otherwise, for several workers, pass "
                    "shared_log= in place of data=. With a state_machine or built-in participants, run one worker"
                ) from error
            raise
        self._start_tasks()
        return self

    async def _open_parts(self) -> None:
        if self._needs_loopback:
            secure = "pass security=ClusterSecurity(secret=ClusterSecret(...))"
            await require_loopback(self._listen, secure=secure, declare="pass insecure=True")
        if self._folder is not None:
            await run_to_completion(self._check_folder, self._folder)
        if self._transactions is not None:
            await self._transactions.open()
        if self._replication is not None:
            await self._replication.placement.check()
        if self._group is not None:
            await self._group.open()
        if self._folder is not None and self._actors is not None:
            await run_to_completion(self._actors.record_in, self._folder)

    def _check_folder(self, folder: DataFolder) -> None:
        folder.check(has_logs=self._transactions is not None or self._group is not None)
        if self._actors is not None or os.path.exists(folder.classes):
            from orbit_net._node.type_kinds import check_kinds  # noqa: PLC0415 - only if used

            check_kinds(self._topology, None if self._actors is None else self._actors.classes, folder)
        if self._transactions is not None:
            from orbit_net._node.renamed_types import check_not_renamed  # noqa: PLC0415 - only if used

            check_not_renamed(self._topology, self._participants, folder)

    async def _start_listening(self) -> None:
        await self._operator.open()
        await self.server.open()
        try:
            await self.server.listen(self._listen, reuse_port=self._has_shared_log and hasattr(socket, "SO_REUSEPORT"))
        except ConfigurationError as error:
            raise ConfigurationError(
                f"{error}. Check that no other process has the port. If the node's address in peers is not one of this "
                "machine, or does not resolve yet, pass another, such as listen='0.0.0.0:PORT'"
            ) from error

    def _start_tasks(self) -> None:
        self._tasks.start_soon(self._client.channels.watch)
        self._operator.checks.start(self._tasks)
        if self._transactions is not None or self._group is not None:
            for peer in self._topology.others:
                self._tasks.start_soon(check_peer, self._topology, self._client, peer)
        if self._transactions is not None:
            self._tasks.start_soon(self._stop_on_failure, self._transactions.wait_stopped)
        if self._group is not None:
            self._tasks.start_soon(self._stop_on_failure, self._group.raft.wait_stopped)
            self._tasks.start_soon(self._stop_on_failure, self._group.run)
        if self._replication is not None:
            self._start_replication(self._replication)
        if self._actors is not None:
            self._tasks.start_soon(self._stop_on_failure, self._actors.engine.admit)
        if self._group is None and not self._has_shared_log:
            self.health.set(_READINESS, ServingStatus.SERVING)
        else:
            self._tasks.start_soon(self._follow_readiness)

    def _start_replication(self, replication: Replication) -> None:
        self._operator.placement = replication.placement
        if self._lone_group is None:
            self._tasks.start_soon(self._stop_on_failure, replication.placement.run)
            self._tasks.start_soon(replication.decisions.run)
        else:
            self._tasks.start_soon(self._stop_on_failure, partial(self._lone_group.run, replication.decisions.run))

    async def _stop_on_failure(self, task: Callable[[], Awaitable[None]]) -> None:
        try:
            await task()
        except OrbitError as error:  # only a restart can help
            self._fail(error)

    def _fail(self, error: OrbitError) -> None:
        if self._failure is None:
            self._failure = error
            _log.error("%s has stopped: %s", self._topology.own, error)
        self.health.shut_down()
        self._tasks.interrupt(error)
        self.server.close()  # a web server outlives the block, so let its probes fail

    # --- readiness -------------------------------------------------------------------------------

    @checkpoint_failures
    async def wait_ready(self) -> None:
        """Wait until the node has every acknowledged Raft write and its vote counts, or it reaches ``shared_log``.

        Another node may then stop. The health name ``readiness`` is SERVING from then on, except after 10 s without a
        leader or the node's removal, and while ``shared_log`` is unreachable. Raises if the node stops first.

        Without a majority the wait has no end, so keep it out of a web server's lifespan, which no signal interrupts.
        It does not wait for the peers that must confirm a new folder, unless it could serve nothing without them.
        """
        self._check_open()
        await self._become_ready()
        if self._becoming_ready is not None:  # that task must now watch for the end of the readiness
            self._becoming_ready.cancel()
        if self._agreement is not None:
            await self._agreement.try_to_agree()
        if self._replication is not None:
            await self._replication.placement.advance()
        self._check_running()

    def _is_ready(self) -> bool:
        return self.health.get(_READINESS) is ServingStatus.SERVING

    async def _become_ready(self) -> None:
        await anyio.lowlevel.checkpoint()
        if self._group is not None:
            await self._group.wait_caught_up()
            if self._replication is not None and self._is_only_replicating:
                await self._replication.placement.wait_serving()
            if self._actors is not None:
                await self._wait_for_actors(self._actors.engine)
        elif self._has_shared_log:
            await self._wait_for_log(is_reachable=True)
        self.health.set(_READINESS, ServingStatus.SERVING)

    async def _wait_for_actors(self, actors: GroupActors) -> None:
        while not actors.is_admitted:
            self._check_running()
            await anyio.sleep(_ADMISSION_CHECK)

    async def _follow_readiness(self) -> None:
        with suppress(OrbitError):  # a part has stopped, which another task reports
            while True:
                with anyio.CancelScope() as self._becoming_ready:
                    await self._become_ready()
                if self._group is not None:
                    await self._group.wait_cut_off()
                else:
                    await self._wait_for_log(is_reachable=False)
                self.health.set(_READINESS, ServingStatus.NOT_SERVING)

    async def _wait_for_log(self, *, is_reachable: bool) -> None:
        while self.transactions.coordinator.serving is not is_reachable:
            self._check_running()
            await anyio.sleep(_LOG_CHECK)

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
        self._check_open()
        try:
            await wait()
        finally:  # a failure also cancels the block, and this task if it belongs to that
            if self._failure is not None:
                raise self._failure

    async def _step_aside(self) -> None:
        """Prepare to stop listening: send new clients elsewhere, and spare the peers an election."""
        self._operator.is_stopping = True
        self.health.shut_down()
        if self._group is not None:
            await self._group.hand_over()

    async def __aexit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        self._is_interrupted = error is not None
        await super().__aexit__(kind, error, trace)

    async def aclose(self) -> None:
        """Hand over the Raft leadership, give open calls 30 s, and stop. A cancellation skips the wait for calls."""
        self._check_loop("a node")
        event_handler = None if self._group is None else self._group.node.caller()
        await run_close(self._aclose, self.server._caller() or event_handler)  # noqa: SLF001 - not public

    async def _aclose(self) -> None:
        raft = None if self._group is None else self._group.raft
        parts = (self._tasks, self.server, self._operator, raft, self._transactions)
        await close_in_turn(self._leave, *(part.aclose for part in parts if part is not None))

    async def _leave(self) -> None:
        if not self._tasks.running or self._tasks.interrupted:
            return
        if self._is_interrupted:
            await self._step_aside()
        else:
            await self.server.drain(GRACE)

    def _check_open(self) -> None:
        if not self._tasks.opened:
            raise ConfigurationError("the node is not open: use it inside 'async with EmbeddedNode(...) as node'")
        self._tasks.check_home()

    def _check_running(self) -> None:
        if self._failure is not None:
            raise self._failure
        if not self._tasks.running:
            raise ConfigurationError("the node is closed: create a new one")

    def __repr__(self) -> str:
        return f"<EmbeddedNode {self._topology.own} on {self._listen}>"


def _storage_of(
    data: object, shared_log: object, *, has_raft: bool, has_transactions: bool, replaces: str | None
) -> DataFolder | str | None:
    """Return the node's folder, the connection string of its shared log, or None if it stores nothing."""
    if shared_log is None:
        if data is None and (has_raft or has_transactions):
            raise ConfigurationError("the node needs a folder on a durable disk for its logs: pass data='data/NAME'")
        return None if data is None else DataFolder(data)
    if not isinstance(shared_log, str):
        raise invalid_argument("shared_log", shared_log, "a PostgreSQL connection string", secret=True)
    if has_raft:
        raise ConfigurationError("actors and a state_machine need data= and a single worker: omit shared_log")
    if data is not None or replaces:
        raise ConfigurationError("a node with shared_log has no folder: omit data and replaces")
    return shared_log


def _is_locked(error: BaseException | None) -> bool:
    """Return whether an error says that another process has locked a log."""
    while isinstance(error, StorageError):
        error = error.__cause__
        if isinstance(error, BlockingIOError):
            return True
    return False
