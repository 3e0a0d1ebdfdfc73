"""The actor node, which hosts local actors and routes invocations to and from its peer nodes."""

from __future__ import annotations

from dataclasses import dataclass
from functools import partial
from random import Random
from typing import TYPE_CHECKING, Any, Self, TypeVar

from orbit_net._actors.actor_type import name_of
from orbit_net._actors.client.caller import Caller
from orbit_net._actors.client.invoker import Invoker
from orbit_net._actors.client.reads import StateReads
from orbit_net._actors.state.listing import KeyIterator, list_ids
from orbit_net._actors.state.store import check_store
from orbit_net._base.aio.closing import run_close
from orbit_net._base.aio.failing_loops import checkpoint_failures
from orbit_net._base.aio.lifecycle import opening
from orbit_net._base.aio.tasks import TaskOwner
from orbit_net._base.public import set_module
from orbit_net._orbit_node.hosting.actor_server import ActorServer, LocalActors
from orbit_net._orbit_node.routing.announcement import Departures, Inquiry, announce
from orbit_net._orbit_node.routing.deadlock import DeadlockDetector
from orbit_net._orbit_node.routing.handover import Handover
from orbit_net._orbit_node.routing.invocation_router import InvocationRouter
from orbit_net._orbit_node.routing.node_service import NodeService
from orbit_net._orbit_node.stores.queries import StoreStates
from orbit_net._rpc.client.channel_factory import ChannelFactory
from orbit_net._transports.common.directory.lookup import Lookup
from orbit_net._transports.streams.inbound_request import Received
from orbit_net._transports.streams.link_pool import LinkPool
from orbit_net._transports.streams.memory_quota import MOST_UNANSWERED
from orbit_net._transports.streams.peer_info import PeerInfo
from orbit_net._transports.streams.settings import LinkSettings, secured
from orbit_net.errors import ConfigurationError
from orbit_net.model import (
    AddressableReference,
    Invocation,
    NodeStatus,
)

if TYPE_CHECKING:
    from collections.abc import AsyncIterable, AsyncIterator, Awaitable, Callable, Iterable, Sequence

    from anyio.abc import ByteStream

    from orbit_net._actors.classes.actor import Actor as Stateful
    from orbit_net._actors.client.typed_caller import TypedCaller
    from orbit_net._actors.state.store import StateStore
    from orbit_net._orbit_node.durable.registry import Registry
    from orbit_net._orbit_node.settings import ActorSettings
    from orbit_net._transports.streams.connection_service import OrbitConnectionService
    from orbit_net._transports.streams.reply_to import ReplyTo
    from orbit_net.client import OutgoingCall, TlsConfig
    from orbit_net.directory import Directory
    from orbit_net.interceptor import Interceptor
    from orbit_net.model import Int32Key, NodeId
    from orbit_net.security import ClusterSecurity

State = TypeVar("State")


@dataclass(slots=True)
class ActorParts:
    """The internal parts of an :class:`ActorNode` that its owner works with."""

    router: InvocationRouter
    local: LocalActors
    new_registry: Callable[[], Registry]
    service: NodeService
    abandon_link: Callable[[NodeId], None]
    """Closes the link to a peer as if that had failed."""
    channels: ChannelFactory
    """Makes channels to peers, with the credentials that the node has loaded."""
    states: Callable[[], StoreStates]
    """Returns what runs queries on the store."""
    registry: Registry | None = None
    checks_schemas: bool = True

    def skip_schema_check(self) -> None:
        """Leave the check of the schemas to the owner, whose store works only once the node is listening."""
        self.checks_schemas = False

    def durable(self) -> Registry:
        """Return the part for subclasses of ``Actor``, which is created when the first one is used."""
        if self.registry is None:
            self.registry = self.new_registry()
        return self.registry


@set_module("orbit_net.actors")
class ActorNode(Caller, StateReads):
    """Hosts actors, and invokes actors on any node of the cluster.

    Serve :attr:`service` with a :class:`~orbit_net.server.Server` so that other nodes can reach this one. Use it with
    ``async with``. Exiting fails pending work immediately; call :meth:`drain` first for a graceful shutdown.

    Args:
        node_id: This node's ID.
        directory: Determines which node owns each actor.
        settings: Timeouts and limits of invocations and of the streams to other nodes.
        actors: Limits and timeouts of the local actors.
        tls: TLS settings for outgoing connections.
        interceptors: Client interceptors for outgoing streams and status calls.
        connector: Opens a byte stream to an address, instead of a socket.
        random: Source of the backoff jitter.
        max_in_flight: Maximum unanswered requests per peer stream. Keep it above the peers'
            ``LinkSettings.max_pending``, or unread requests could run after their callers have given up.
        max_unanswered: Memory limit in bytes for the unanswered requests of all peers. Clients get a smaller share than
            nodes.
        security: Authenticates nodes and authorizes invocations, and has its own TLS settings. With a shared secret,
            also serve ``security.service``. Without it, a peer's claimed node ID is trusted.
        store: Keeps the state and reminders of durable actors. All nodes must share it. The node does not open or close
            it.

    Example::

        node = ActorNode(NodeId("n1"), StaticNodeResolver(nodes, local=NodeId("n1")))
        node.register(Account)
        async with node, Server([node.service]) as server:
            await server.listen("0.0.0.0:50051")
            await node.proxy(Account, "42").debit(amount=100)
    """

    def __init__(
        self,
        node_id: NodeId,
        directory: Directory,
        *,
        settings: LinkSettings | None = None,
        actors: ActorSettings | None = None,
        tls: TlsConfig | None = None,
        interceptors: Sequence[Interceptor[OutgoingCall]] = (),
        connector: Callable[[str], Awaitable[ByteStream]] | None = None,
        random: Random | None = None,
        max_in_flight: int = 2_048,
        max_unanswered: int = MOST_UNANSWERED,
        security: ClusterSecurity | None = None,
        store: StateStore | None = None,
    ) -> None:
        self.node_id = node_id
        if store is not None:
            check_store(store)
        self.store = store
        self.directory = directory
        self.settings, tls = secured(settings or LinkSettings(), tls, security, node_id)
        self._lookup = lookup = Lookup(directory)
        self.actors = ActorServer(
            settings=actors, release=self._release, redeliver=self._deliver_late, has_room=lookup.has_room
        )
        self._random = random or Random()
        channels = ChannelFactory(
            tls=tls, interceptors=interceptors, connector=connector, settings=self.settings.channel_settings()
        )
        self._links = LinkPool(node_id, lookup, self.settings, channels, self._random, security)
        self._draining_peers: set[NodeId] = set()
        self._tasks = TaskOwner("a node")
        inquiry = Inquiry(lookup, channels, self._tasks, self.settings.connect_timeout)
        self._departures = Departures(lookup, inquiry, self.settings.backoff, self._random, self._tasks)
        info = PeerInfo(node_id, lookup, channels)
        self._handover = Handover(node_id, lookup, self.actors, info, self._tasks, self.settings.connect_timeout)
        self._local = local = self.actors._local  # noqa: SLF001 - internal to this package
        self._deadlocks = DeadlockDetector(node_id, lookup, local.activations, info)
        self._router = InvocationRouter(
            node_id, self._lookup, self._links, self.actors, self._handover, self._tasks, timeout=self.settings.timeout
        )
        self._service = NodeService(
            node_id,
            lookup,
            self._router.receive,
            lambda: self._router.status,
            inquiry,
            handover=self._handover,
            deadlocks=self._deadlocks,
            max_in_flight=max_in_flight,
            max_message=self.settings.max_message,
            max_unanswered=max_unanswered,
            security=security,
        )
        self._invoker = Invoker(
            node_id, lookup, self._links, self.settings, self._random, self._router.deliver_local, self._deadlocks
        )
        self._parts = ActorParts(
            self._router, local, self._new_registry, self._service, self._abandon_link, channels, self._state_source
        )
        self._states: StoreStates | None = None
        # A cycle: the registry and the invoker deliver to the local actors.
        local.host_typed = lambda *given: self._parts.durable().register(*given)
        local.reentrant = self._invoker.reentrant
        self._unsubscribe: Callable[[], None] | None = None

    def _new_registry(self) -> Registry:
        from orbit_net._orbit_node.durable.registry import Registry  # noqa: PLC0415
        from orbit_net._orbit_node.durable.turns.host import NodeAccess  # noqa: PLC0415 - plain actors need neither

        access = NodeAccess(
            sender=self,
            new_proxy=self.actor,
            settings=lambda: self.settings,
            store=lambda: self.store,
            is_active=lambda: self._router.status is NodeStatus.ACTIVE,
            hosts=self.actors.hosts,
            nodes=self._lookup.nodes,
            is_placed=lambda reference: not self._lookup.leased or self._lookup.cached_owner(reference) is not None,
        )
        return Registry(access, self._tasks, self._links.timers, self._random, self._router.deliver)

    @property
    def status(self) -> NodeStatus:
        """The node's status: ACTIVE, DRAINING or STOPPED."""
        if self._service.is_leaving and self._router.status is NodeStatus.ACTIVE:
            return NodeStatus.DRAINING  # the drain may be waiting for a handler that polls this
        return self._router.status

    @status.setter
    def status(self, status: NodeStatus) -> None:
        self._router.status = status

    @property
    def service(self) -> OrbitConnectionService:
        """The gRPC service that other nodes call. Add it to a server."""
        return self._service

    def register(
        self,
        actor_class: type,
        *,
        name: str | None = None,
        factory: Callable[[AddressableReference], Any] | None = None,
    ) -> None:
        """Register an actor class on this node; see :meth:`ActorServer.register`."""
        self.actors.register(actor_class, name=name, factory=factory)

    def _class_named(self, name: str) -> type | None:
        return None if self._parts.registry is None else self._parts.registry.classes.get(name)

    def _typed_caller(self) -> TypedCaller:
        return self._parts.durable()

    def keys(self, actor_type: type | str, *, prefix: str = "") -> AsyncIterator[str | int | Int32Key | None]:
        """Iterate over the keys of the actors of a type that have state or reminders, without activating them.

        The store is read a page at a time, so an actor that is created or deleted meanwhile may or may not appear. Each
        key can be passed to :meth:`actor`. Iterating raises :class:`StorageError` if a read fails, and can then go on.

        Args:
            actor_type: The type name or class, which no node has to host.
            prefix: Unless it is empty, only string keys that start with it are returned.
        """
        self._check_loop("a node")
        if self.store is None:
            raise ConfigurationError(f"cannot list actors: the node {self.node_id} has no state store")
        name = actor_type if isinstance(actor_type, str) else name_of(actor_type)
        return KeyIterator(partial(list_ids, self.store), name, prefix)

    def _state_source(self) -> StoreStates:
        self._check_loop("a node")
        if self.store is None:
            raise ConfigurationError(f"cannot read states: the node {self.node_id} has no state store")
        if self._states is None or self._states.store is not self.store:
            self._states = StoreStates(self.store, self._is_hosted)
        return self._states

    def _is_hosted(self, actor_type: str) -> bool:
        if actor_type in self.actors.addressable_types:
            return self._class_named(actor_type) is not None  # a plain class stores nothing
        return any(actor_type in node.capabilities.addressable_types for node in self._lookup.nodes())

    @checkpoint_failures
    async def load(
        self,
        actor_class: type[Stateful[State]],
        rows: Iterable[tuple[Any, State]] | AsyncIterable[tuple[Any, State]],
        *,
        replace: bool = False,
    ) -> int:
        """Store an actor for each ``(key, state)``; see :meth:`orbit_net.node.EmbeddedNode.load`.

        This node must have registered the class. An active actor that is replaced is deactivated first.
        """
        from orbit_net._actors.client.loading import Load  # noqa: PLC0415 - only if used
        from orbit_net._orbit_node.durable.loader import StoreLoader  # noqa: PLC0415

        self._check_loop("a node")
        return await Load(actor_class, StoreLoader(self._parts.durable()).load, replace=replace).run(rows)

    # --- lifecycle -------------------------------------------------------------------------------

    async def open(self) -> Self:
        """Start hosting and invoking actors.

        Raises :class:`ConfigurationError` if the node is reopened, or if a class would silently change stored state.
        """
        self._bind_loop()
        if self._parts.registry is not None:
            self._parts.registry.check()
            if self._parts.checks_schemas:
                await self._parts.registry.check_schemas()
        with opening("an actor node"):
            await self._tasks.open()
            await self.actors.open()
        self._links.start(self._tasks)
        self._invoker.start()
        self._tasks.start_soon(self._deadlocks.run)
        if self._parts.registry is not None:
            self._parts.registry.start()
        self._unsubscribe = self.directory.subscribe(self._node_changed)
        # The directory may be reused from an earlier node object, and already have departures.
        self._lookup.node_status(self.node_id, self.status)
        for info in self._lookup.nodes():
            self._node_changed(info.id, info.status)
        return self

    async def aclose(self) -> None:
        """Stop immediately: pending invocations fail and actors are cancelled. See :meth:`drain`."""
        self._check_loop("a node")
        await run_close(self._aclose, self._local.caller() or self._local.tasks.caller() or self._tasks.caller())

    async def _aclose(self) -> None:
        if self._unsubscribe is not None:
            self._unsubscribe()
        self.status = NodeStatus.STOPPED
        # Stop new invocations, fail remote ones, end the actors that wait for those, and finally fail local callers.
        self._invoker.stop()
        self._links.close()
        try:
            try:
                await self.actors.aclose()
            finally:
                await self._tasks.close()
        finally:
            self._invoker.close()

    async def announce(self) -> None:
        """Announce this node's status to the reachable other nodes of a statically configured cluster."""
        timeout = self.settings.connect_timeout
        await announce(self.node_id, self._router.status, self.directory, timeout, self._links.channels)

    async def drain(self) -> None:
        """Leave the cluster gracefully: deactivate all local actors, and forward their invocations to other nodes.

        Returns once the peers' invocation streams to this node have ended; shut down the gRPC server after that.
        Invocations that this node has sent continue. If the call is cancelled, the node's status stays DRAINING.
        In a method or hook of one of the node's actors, this only starts the drain.
        """
        self._check_loop("a node")
        await run_close(self._drain, self._local.caller())

    async def _drain(self) -> None:
        self.status = NodeStatus.DRAINING
        # Publish the status first, so that new actors are placed elsewhere. Then deactivate the actors, and end each
        # stream once its requests are answered.
        await self.directory.set_status(NodeStatus.DRAINING)
        await self.actors.drain()
        await self.announce()
        self._service.finish()
        await self._service.wait_finished()
        self.status = NodeStatus.STOPPED
        await self.directory.set_status(NodeStatus.STOPPED)
        await self.announce()

    def _node_changed(self, node_id: NodeId, status: NodeStatus) -> None:
        if self._tasks.hand_over(partial(self._node_changed, node_id, status)):
            return
        if node_id == self.node_id:
            if status is NodeStatus.STOPPED:
                # The lease is gone, so another node may own the actors from now on.
                self.actors.deactivate_all()
            return
        if status is NodeStatus.STOPPED:
            if node_id in self._draining_peers:
                self._links.retire(node_id)
            else:
                self._abandon_link(node_id)
        if status is NodeStatus.DRAINING:
            self._draining_peers.add(node_id)
        else:
            self._draining_peers.discard(node_id)
        self._departures.see(node_id, status)
        self._handover.node_changed(node_id, status)

    def _abandon_link(self, node_id: NodeId) -> None:
        self._router.discard_trails(node_id)
        self._invoker.release_lines(node_id)
        self._links.retire(node_id, has_failed=True)

    async def _release(self, reference: AddressableReference) -> None:
        await self._lookup.release(reference)
        self._handover.deactivated(reference)

    def _deliver_late(self, invocation: Invocation, reply_to: ReplyTo) -> None:
        attempts = reply_to.attempts if isinstance(reply_to, Received) else 0
        self._router.deliver(invocation, reply_to, attempts)

    def __repr__(self) -> str:
        return f"<ActorNode {self.node_id} {self.status.name}, {self.actors!r}, {len(self._links)} links>"
