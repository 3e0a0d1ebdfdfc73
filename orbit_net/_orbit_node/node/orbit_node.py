"""``OrbitNode``: a complete cluster node, which runs all components on one server and manages their lifecycle."""

from __future__ import annotations

import inspect
import logging
from contextvars import Context
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING, Any, Final, Self

import anyio

from orbit_net._actors.actor_type import is_typed
from orbit_net._actors.state_service import StateAccess, StateService
from orbit_net._base.aio.closing import run_close, wait_for_close
from orbit_net._base.aio.lifecycle import Openable, close_in_turn, opening
from orbit_net._base.aio.tasks import TaskOwner
from orbit_net._base.aio.threads import run_to_completion
from orbit_net._base.contracts import plain
from orbit_net._base.extras import install_command
from orbit_net._base.public import set_module
from orbit_net._base.validation import capable, instance
from orbit_net._operations.traffic import LinkStates
from orbit_net._orbit_node.hosting.actor_server import serving_node
from orbit_net._orbit_node.node.checks import UnexportedMetrics
from orbit_net._orbit_node.node.configuration.access import with_access_defaults
from orbit_net._orbit_node.node.configuration.config import NodeConfig
from orbit_net._orbit_node.node.directories import PeerDirectory
from orbit_net._orbit_node.node.features.transactions import TransactionFeature
from orbit_net._orbit_node.node.folder import check_data_folder
from orbit_net._orbit_node.node.gates.join_gate import JoinGate
from orbit_net._orbit_node.node.gates.security_checks import (
    check_exposure,
    check_security,
    gate_of_node,
    warn_if_unprotected,
)
from orbit_net._orbit_node.node.operator_service import OperatorService
from orbit_net._orbit_node.node.parts import info_of, new_parts, server_settings
from orbit_net._orbit_node.node.reach.monitor import ReachMonitor
from orbit_net._orbit_node.node.readiness import Readiness, Stage
from orbit_net._orbit_node.node.rebalancer import rebalance
from orbit_net._orbit_node.node.schemas import check_schemas, schemas_of, watch_schemas
from orbit_net._orbit_node.node.shutdown import Shutdown
from orbit_net._orbit_node.node.state_keeper import NodeStateKeeper
from orbit_net._orbit_node.node.store.backend import StoreKind
from orbit_net._orbit_node.node.store_host import StoreHost
from orbit_net._orbit_node.stores.backend import Unusable
from orbit_net._rpc.server.background import jobs_of, serve_beside
from orbit_net._rpc.server.server import handlers_by_path
from orbit_net._rpc.server.signals import STOP_SIGNALS, SignalWatch, check_thread
from orbit_net.channelz import Channelz, ChannelzRegistry
from orbit_net.errors import ConfigurationError, LocalProtocolError, OrbitError, StorageError
from orbit_net.health import GrpcHealthService, HealthRegistry, OrbitHealthService
from orbit_net.reflection import Reflection
from orbit_net.server import Server
from orbit_net.telemetry import Metrics

if TYPE_CHECKING:
    import signal
    from collections.abc import Awaitable, Callable, Collection, Iterable, Sequence
    from types import TracebackType

    from orbit_net._base.aio.closing import Caller
    from orbit_net._orbit_node.actor_node import ActorNode
    from orbit_net._orbit_node.node.parts import NodeParts
    from orbit_net._transports.common.directory.placement import Placement
    from orbit_net.interceptor import Interceptor
    from orbit_net.model import AddressableReference, NodeId, NodeInfo
    from orbit_net.raft import IncrementalStateMachine, RaftConsensus, StateMachine
    from orbit_net.server import ServerStream
    from orbit_net.telemetry._instrumentor import NodeTracing
    from orbit_net.telemetry.prometheus import MetricsServer
    from orbit_net.transactions import Behaviour, PostgresParticipant, TransactionNode


_log: Final = logging.getLogger("orbit_net.node")


def current_node() -> OrbitNode:
    """Return the node whose gRPC handler or actor is running. Raises :class:`LocalProtocolError` elsewhere.

    Example::

        await current_node().actors.actor(Wallet, request.user).deposit(request.amount)
    """
    node: OrbitNode | None = serving_node.get()
    if node is None:
        raise LocalProtocolError("current_node() was called outside a gRPC handler of an OrbitNode")
    return node


@set_module("orbit_net.node")
class OrbitNode(Openable):
    """A complete cluster node: actors, transactions, Raft, health checks and the operator service on one server.

    Entering the context returns once the node is listening. It then joins the cluster in the background;
    :meth:`wait_ready` and invocations wait for that. Exiting the context stops the node immediately, so call
    :meth:`run` or :meth:`drain` first for a graceful shutdown.

    Args:
        config: The node's configuration.
        services: The application's own gRPC services, served on the same port.
        state_machine: The state machine that Raft replicates, instead of the etcd-compatible key space.
        interceptors: Server interceptors for all services, including the built-in ones.
        authenticate: An interceptor such as ``BearerAuthentication``, which runs before those. It is skipped for health
            checks, and for calls of built-in services by the members that ``[security]`` authenticates.
        placement: Restricts which nodes may host an actor, such as :func:`~orbit_net.directory.by_tags`. It must be the
            same on all nodes, including those that only call actors.

    Example::

        async with OrbitNode(NodeConfig.load("a.toml")) as node:
            node.register(Account)
            await node.run()
    """

    def __init__(
        self,
        config: NodeConfig,
        services: Collection[Any] = (),
        *,
        state_machine: StateMachine | IncrementalStateMachine | None = None,
        interceptors: Sequence[Interceptor[ServerStream[Any, Any]]] = (),
        authenticate: Interceptor[ServerStream[Any, Any]] | None = None,
        placement: Placement | None = None,
    ) -> None:
        instance("config", config, NodeConfig, optional=False)
        capable("placement", placement, ("__call__",))
        plain("placement", placement)
        self.config = config
        self.metrics = UnexportedMetrics() if config.telemetry.metrics is None else Metrics()
        parts = new_parts(with_access_defaults(config), self.metrics, state_machine, placement)
        self._parts = parts
        self.actors: ActorNode = parts.actors
        self.directory = parts.directory
        self.health = HealthRegistry()
        self._links = LinkStates()
        names = service_names(services)
        self._readiness = Readiness(parts, self.health, names)
        self._operators = OperatorService(parts, self._readiness, self._links, self.leave, lambda: self._transactions)
        self.raft: RaftConsensus | None = None
        if config.has_raft:
            from orbit_net._orbit_node.node.features.raft import RaftFeature  # noqa: PLC0415 - only if configured

            raft = RaftFeature(parts, self._readiness, self._operators, self._fail)
            parts.features.append(raft)
            self.raft = raft.consensus
        self._transactions: TransactionFeature = TransactionFeature(parts, self._operators)
        parts.features.append(self._transactions)
        self.transactions: TransactionNode = self._transactions.node
        """The node's coordinator and participants of two-phase commit."""
        channelz = ChannelzRegistry()
        channelz.add(self.transactions.sender.pool)
        self._reach: ReachMonitor | None = None
        self._is_crashing = False
        if not isinstance(parts.directory, PeerDirectory):
            self._reach = ReachMonitor(parts, parts.directory, self._readiness, self._refused_connections)
            parts.features.append(self._reach)
        has_rules = interceptors or authenticate is not None or config.node.anonymous is False
        if has_rules and isinstance(interceptors, list | tuple):  # else Server raises
            interceptors = [gate_of_node(parts, authenticate, self._operators.is_operator), *interceptors]
        self._authenticate = authenticate
        self._unguarded_services = [] if interceptors else names
        self.server = channelz.add(self._new_server(services, interceptors, channelz))
        self._shutdown = Shutdown(parts, self.server, self._readiness)
        self._page = _new_page(config.telemetry.metrics, self.metrics)
        self._traces = _new_traces() if config.telemetry.traces else None
        self._tasks = TaskOwner("a node")
        self._store_host = StoreHost(parts, self._readiness)
        self._failure: OrbitError | None = None
        self._joining: anyio.CancelScope | None = None

    def _new_server(
        self,
        services: Collection[Any],
        interceptors: Sequence[Interceptor[ServerStream[Any, Any]]],
        channelz: ChannelzRegistry,
    ) -> Server:
        config, security = self.config, self.config.security
        state_access = StateAccess(
            check_reader=self._operators.check_secret,
            check_loader=self._operators.check_secret,
            check_operator=partial(self._operators.check, changes=True),
        )
        served: list[Any] = [
            self.actors.service,
            OrbitHealthService(self.health),
            GrpcHealthService(self.health),
            self._operators,
            StateService(NodeStateKeeper(self._parts), state_access),
            *services,
            *(service for feature in self._parts.features for service in feature.services),
        ]
        if security is not None and security.secret is not None:
            served.append(security.service)
        if config.telemetry.channelz:
            served.append(Channelz(channelz))
        if config.telemetry.reflection:
            served.append(Reflection(served))
        tls = None if security is None else security.tls
        return Server(
            served,
            settings=server_settings(config),
            tls=tls,
            interceptors=interceptors,
            web=config.web or False,
            insecure=config.node.insecure,
        )

    def _refused_connections(self) -> int:
        return self.server._acceptor.admission.refused  # noqa: SLF001 - not public

    @property
    def node_id(self) -> NodeId:
        """The node's ID."""
        return self.config.node_id

    @property
    def address(self) -> str:
        """The ``host:port`` that other nodes connect to; empty until the node is listening."""
        return self._parts.address

    @property
    def stage(self) -> Stage:
        """The node's current lifecycle stage: STARTING, SERVING, LEAVING (shutting down) or GONE (stopped)."""
        return self._readiness.stage

    # --- registration ------------------------------------------------------------------------------

    def register(
        self,
        actor_class: type,
        *,
        name: str | None = None,
        factory: Callable[[AddressableReference], Any] | None = None,
    ) -> None:
        """Start hosting actors of a class. See :meth:`ActorServer.register`.

        Raises :class:`ConfigurationError` for a durable actor if the configuration selects no state store.
        """
        if inspect.isclass(actor_class) and is_typed(actor_class):
            from orbit_net._actors.classes.definition import is_durable  # noqa: PLC0415 - plain actors need none

            if is_durable(actor_class):
                self._parts.store.check(actor_class)
                self._parts.store.is_needed = True
        self.actors.register(actor_class, name=name, factory=factory)
        self._store_host.offer_types()
        if self._tasks.opened:
            self._tasks.start_soon(self.directory.publish_types)

    @property
    def authenticate(self) -> Interceptor[ServerStream[Any, Any]] | None:
        """The constructor's argument. It is read-only, since an assignment would protect nothing."""
        return self._authenticate

    def register_participant(self, actor_type: str, behaviour: Behaviour | PostgresParticipant) -> None:
        """Register an actor type as a transaction participant. See :meth:`TransactionNode.register`.

        The state of these actors is sharded over the cluster's initial nodes (``peers`` in the configuration). All
        nodes must register the same types.
        """
        self.transactions.register(actor_type, behaviour)
        self._transactions.homes.host(actor_type)

    # --- lifecycle ---------------------------------------------------------------------------------

    async def open(self) -> Self:
        """Open the node's storage, start listening, and start joining the cluster in the background.

        Raises :class:`ConfigurationError` or :class:`StorageError` if the node cannot start.
        """
        self._bind_loop()
        self._tasks.check_new()
        try:
            with opening("a node"):
                await self._open_parts()
        except BaseException:
            await self.aclose()
            raise
        return self

    async def _open_parts(self) -> None:
        check_security(
            self._parts,
            self.config,
            authenticates=self._authenticate is not None,
            unguarded_services=self._unguarded_services,
        )
        await check_exposure(self.config)
        if self.config.folder is not None:
            await run_to_completion(check_data_folder, Path(self.config.folder))
        self._links.open()
        # Metrics open first, so that they count everything.
        if self._page is None:
            self.metrics.open()
        else:
            await self._page.open()
        if self._traces is not None:
            self._traces.start()
        # The logs are recovered before any call is served. Actors open last, so that they close first.
        for feature in self._parts.features:
            await feature.open()
        outside = serving_node.set(self)  # handlers and actors take it from the context that opens their server
        try:
            await self.server.open()
            await self._open_store()
            await self.actors.open()
        finally:
            serving_node.reset(outside)
        await self._tasks.open()
        targets = await self.server.listen(self.config.listen)
        info = info_of(self.config, self.config.node.name, self.config.address(targets[0]))
        self._parts.members.set_address(info.target)
        self._parts.store.set_address(info.target)
        if isinstance(self.directory, PeerDirectory):
            await self.directory.join(info)  # a static directory never blocks
        else:
            gate = JoinGate(self._parts, self.directory, self._readiness)
            # A cycle: the gate needs the node's parts, of which the router is one.
            self._parts.actor_parts.router.lookup_rejection = gate.rejection
            self._tasks.start_soon(gate.run)
        _log.info("%s is listening on %s", self.node_id, " and ".join(targets), extra={"node": str(self.node_id)})
        if self._authenticate is not None:
            warn_if_unprotected(self._parts)
        self._tasks.start_soon(self._readiness.run)
        for feature in self._parts.features:
            feature.start(self._tasks)
        if self._parts.store.guard is not None:
            self._tasks.start_soon(self._store_host.run, self._parts.store.guard)
        self._tasks.start_soon(self._join, info)
        self._tasks.start_soon(self._parts.unhosted.run)
        self._operators.checks.start(self._tasks)

    async def _open_store(self) -> None:
        """Open the state store. One that is down may come up later, so only a wrong or unusable one is an error."""
        store = self._parts.store
        if store.database is None or store.guard is None:
            return
        await store.database.open()
        await store.guard.open()
        if store.kind is StoreKind.POSTGRES or (store.kind is StoreKind.SQLITE and store.is_needed):
            try:
                await (store.guard.check_at_start() if store.is_needed else store.database.prepare())
                if (schemas := schemas_of(self._parts)) is not None:
                    await schemas.check(store.database)  # they are recorded once the peers have confirmed the store
            except Unusable:
                raise
            except StorageError as error:
                _log.warning("%s cannot reach its state store, retrying on each use: %s", self.node_id, error)

    async def _join(self, info: NodeInfo) -> None:
        with anyio.CancelScope() as self._joining:
            await self.directory.join(info)
            self._store_host.set_joined()
            for feature in self._parts.features:
                await feature.wait_joined()
            if self._parts.store.is_needed and self._parts.store.guard is not None:
                await self._parts.store.guard.wait_checked()
            await self._stop_if_refused(check_schemas)
        if self.stage is Stage.STARTING:
            self._tasks.start_soon(self._stop_if_refused, watch_schemas)
            if self.config.directory.rebalance and not isinstance(self.directory, PeerDirectory):
                self._tasks.start_soon(rebalance, self._parts, self.directory)
            self._readiness.enter(Stage.SERVING)
            await self.actors.announce()

    async def _stop_if_refused(self, check: Callable[[NodeParts], Awaitable[None]]) -> None:
        """Shut the node down if its classes would silently change stored state."""
        try:
            if self.stage in (Stage.STARTING, Stage.SERVING):
                await check(self._parts)
        except ConfigurationError as error:
            _log.error("%s is shutting down because of its actor classes: %s", self.node_id, error)
            self._readiness.refusal = error
            self._fail(error)

    def _fail(self, error: OrbitError) -> None:
        """Shut the node down, and make :meth:`run` raise ``error``."""
        self._failure = error
        self.leave()

    async def __aexit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        self._is_crashing = isinstance(error, Exception)
        await super().__aexit__(kind, error, trace)

    async def aclose(self) -> None:
        """Stop the node immediately. Call :meth:`drain` first for a graceful shutdown."""
        self._check_loop("a node")
        in_feature = next(filter(None, (feature.caller() for feature in self._parts.features)), None)
        await run_close(self._aclose, self._caller() or in_feature or self._tasks.caller())

    def _caller(self, grace: float = 10.0) -> Caller | None:
        """Return the actor's turn or the call that the current task works for, if this node runs it."""
        return self._parts.actor_parts.local.caller(grace) or self.server._caller()  # noqa: SLF001 - not public

    async def _aclose(self) -> None:
        # Actors close first: they release their entries in the directory, which may be on this server.
        closers = [self._tasks.close, self.actors.aclose]
        if self._reach is not None and self.stage is Stage.SERVING and not self._is_crashing:
            closers.insert(0, self._reach.announce_stop)
        if self._parts.store.database is not None:
            closers.append(self._parts.store.database.aclose)
        if not isinstance(self.directory, PeerDirectory):
            closers.append(self.directory.aclose)
        closers += [self.server.aclose, *(feature.aclose for feature in reversed(self._parts.features))]
        if self._page is not None:
            closers.append(self._page.aclose)
        try:
            await close_in_turn(*closers)
        finally:
            self.metrics.close()
            if self._traces is not None:
                self._traces.stop()
            self._links.close()
            if self._tasks.opened:
                self._readiness.enter(Stage.GONE)  # ends run()
                _log.info("%s has stopped", self.node_id, extra={"node": str(self.node_id)})

    async def wait_ready(self) -> None:
        """Wait until the node has joined the actor directory and, if Raft is enabled, has caught up with the leader.

        This does not wait for a state store that is down or rejected, or for the promotion of a learner, although the
        health service ``readiness`` does. Raises :class:`ConfigurationError` if the node stops because a class would
        silently change stored state.
        """
        self._check()
        await self._readiness.wait_ready()

    async def wait_stage(self, *stages: Stage) -> None:
        """Wait until the node is in one of the given lifecycle stages."""
        self._check()
        await self._readiness.wait_stage(*stages)

    async def run(
        self,
        *,
        signals: Collection[signal.Signals] = STOP_SIGNALS,
        background: Iterable[Callable[[], Awaitable[object]]] = (),
    ) -> None:
        """Serve until one of ``signals`` or an operator's drain request arrives, then shut down as :meth:`drain` does.

        A second signal cancels the open calls. If Raft has failed, or a class does not fit the stored state, that error
        is raised. Python delivers signals only to the main thread, so pass ``signals=()`` on other threads.

        The async functions in ``background`` start when the node is ready. A shutdown cancels them before it moves the
        actors, which their cleanup can still call. If one raises an exception, the node shuts down and this raises it.
        """
        self._check()
        serve = partial(self._serve, signals)
        self._shutdown.jobs += (jobs := jobs_of(background))
        await serve_beside(serve, jobs, self.server.settings, self.drain, self._before_job)
        if self._failure is not None:
            raise self._failure

    async def _before_job(self) -> None:
        try:
            await self.wait_ready()
        except OrbitError:  # the node is stopping, and run() raises the cause
            await anyio.Event().wait()

    async def _serve(self, signals: Collection[signal.Signals]) -> None:
        if signals:
            check_thread("OrbitNode.run")
            with SignalWatch(signals) as watch:
                async with anyio.create_task_group() as tasks:
                    tasks.start_soon(self._handle_signals, watch)
                    await self._readiness.wait_stage(Stage.GONE)
                    tasks.cancel_scope.cancel()
            watch.expect_exit()
        else:
            await self._readiness.wait_stage(Stage.GONE)

    async def _handle_signals(self, watch: SignalWatch) -> None:
        number = await watch.wait()
        _log.info(
            "received %s: %s is shutting down gracefully; a second signal stops it immediately",
            number.name,
            self.node_id,
        )
        self.leave()
        number = await watch.wait()
        _log.warning("received %s: %s is stopping immediately", number.name, self.node_id)
        watch.leave()
        self._shutdown.abort()

    def leave(self) -> None:
        """Start a graceful shutdown and return without waiting. Later calls have no effect."""
        if self._tasks.hand_over(self.leave):
            return
        if self.stage in (Stage.STARTING, Stage.SERVING) and self._tasks.running:
            self._readiness.enter(Stage.LEAVING)
            if self._joining is not None:
                self._joining.cancel()  # a stopping node must not appear in the directory
            # In an empty context: the shutdown is not part of a handler or an actor that starts it.
            Context().run(self._tasks.start_soon, self._shutdown.run)

    async def drain(self) -> None:
        """Shut down gracefully: hand over Raft leadership and actors, then finish open calls, within ``config.drain``.

        Returns when no call is open; exiting the node's ``async with`` block then stops its remaining components. The
        shutdown continues if this call is cancelled. In one of the node's handlers, this returns when the other calls
        have finished. In one of its actors, it only starts the shutdown. If Raft has no quorum without this node, a
        warning is logged first.
        """
        self._check()
        self.leave()
        await wait_for_close(partial(self._readiness.wait_stage, Stage.GONE), self._caller(float("inf")))

    def _check(self) -> None:
        if not self._tasks.opened:
            raise ConfigurationError("the node is not open: use it inside 'async with OrbitNode(...) as node'")
        self._tasks.check_home()

    def __repr__(self) -> str:
        return f"<OrbitNode {self.node_id} on {self.address or 'no address'}, {self.stage.name.lower()}>"


def service_names(services: Collection[Any]) -> list[str]:
    """Return the names of ``services``, as health checks use them. Raises the same errors as :class:`Server`."""
    return sorted({path.split("/")[1] for path in handlers_by_path(services)})


def _new_traces() -> NodeTracing:
    try:
        from orbit_net.telemetry._instrumentor import NodeTracing, require_provider  # noqa: PLC0415 - an extra
    except ModuleNotFoundError as error:
        raise ConfigurationError(f"telemetry.traces needs {error.name}: {install_command('otel')}") from None
    require_provider()
    return NodeTracing()


def _new_page(address: str | None, metrics: Metrics) -> MetricsServer | None:
    if address is None:
        return None
    try:
        from orbit_net.telemetry.prometheus import metrics_server  # noqa: PLC0415 - an extra
    except ModuleNotFoundError as error:
        raise ConfigurationError(f"telemetry.metrics needs {error.name}: {install_command('prometheus')}") from None
    return metrics_server(address, metrics=metrics)
