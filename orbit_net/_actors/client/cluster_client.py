"""Invokes actors from a program outside the cluster, through any of its nodes.

``connect`` opens a stream to each node that you list. If a node is down, the client stops using it immediately. If a
node stops responding without closing its connection, the client stops using it after about 7 s. Invocations that were
already sent to the unresponsive node wait for their timeout. Each client has a random node ID in the namespace
``client``.

A client from ``connect()`` retries a rejected invocation on another node, and avoids the rejecting node for 2 s. If the
client knows no other node, it retries the same node every 0.25 s until the call's timeout. A call to a single node that
is still starting therefore succeeds once that node has joined.
"""

from __future__ import annotations

from contextvars import Context
from dataclasses import replace
from random import Random
from secrets import token_hex
from typing import TYPE_CHECKING, Any, Final, Self, TypeVar, overload

import anyio

from orbit_net._actors.actor_type import name_of
from orbit_net._actors.client.caller import Caller
from orbit_net._actors.client.invoker import Invoker
from orbit_net._actors.client.reads import StateReads, watch_query
from orbit_net._actors.client.remote_states import MAX_CONNECTIONS, RemoteStates
from orbit_net._actors.client.states import StateIterator
from orbit_net._actors.state.listing import KeyIterator
from orbit_net._base.aio.closing import run_close
from orbit_net._base.aio.failing_loops import checkpoint_failures
from orbit_net._base.aio.lifecycle import Openable, close_in_turn, opening
from orbit_net._base.aio.tasks import Signal, TaskOwner
from orbit_net._base.lru import BoundedDict
from orbit_net._base.public import set_module
from orbit_net._base.validation import Timeout, invalid_argument
from orbit_net._rpc.client.channel_factory import ChannelFactory
from orbit_net._transports.common.directory.lookup import Lookup
from orbit_net._transports.common.directory.static import StaticNodeResolver
from orbit_net._transports.streams.caller_credentials import CallerCredentials
from orbit_net._transports.streams.fault import Fault
from orbit_net._transports.streams.link import NodeLink
from orbit_net._transports.streams.link_pool import LinkPool
from orbit_net._transports.streams.settings import LinkSettings, secured
from orbit_net.errors import ConfigurationError, OrbitError, OrbitTimeout, RpcError
from orbit_net.model import NodeId
from orbit_net.proto.orbit.node import ListActorsRequest
from orbit_net.proto.orbit.node.services import StateServiceStub
from orbit_net.status import Status

if TYPE_CHECKING:
    from collections.abc import AsyncIterable, AsyncIterator, Awaitable, Callable, Iterable, Sequence
    from ssl import SSLContext
    from uuid import UUID

    from anyio.abc import ByteStream

    from orbit_net._actors.classes.actor import Actor as Stateful
    from orbit_net._actors.client.loading import Load
    from orbit_net._actors.client.reference import ActorRef
    from orbit_net._actors.client.typed_caller import TypedCaller
    from orbit_net._transports.streams.call_order import Line, Route
    from orbit_net._transports.streams.pending_invocation import AwaitedInvocation
    from orbit_net._transports.streams.reply_to import ReplyTo
    from orbit_net.client import OutgoingCall, TlsConfig
    from orbit_net.interceptor import Interceptor
    from orbit_net.model import AddressableReference, Int32Key, Invocation, Key
    from orbit_net.security import ClusterSecurity

Actor = TypeVar("Actor")
State = TypeVar("State")

_CACHED_OWNERS: Final = 100_000
_PROBE_PAUSE: Final = 2.0
"""Seconds between checks of a node."""
_SILENCE: Final = 0.2
"""Seconds without a response, after a timeout or a failed check, until a node counts as failed. The timeout alone may
be that of one slow actor, which must not reorder the invocations of others."""
_AVOIDED: Final = 2.0
"""Seconds for which a node that is not in the directory is avoided. Trying it again costs a round trip and a retry."""
_JOIN_POLL: Final = 0.25
"""The longest backoff, in seconds, after such a node's rejection. If it is the only node, a longer one could outlast
the deadline of an invocation although the node has joined in time."""
_TRY_ANOTHER: Final = (Status.UNAVAILABLE, Status.DEADLINE_EXCEEDED, Status.UNIMPLEMENTED)


class _TokenRequired(RpcError, OrbitTimeout):
    """All nodes demand a token. Programs catch :class:`OrbitTimeout` for any call that no node has accepted."""


class _GatewayInvoker(Invoker):
    """Sends each invocation to one of the given nodes, which forwards it if the actor is elsewhere.

    It prefers the leader of a Raft group, or else the node that last ran the actor. It avoids a node from its first
    failure until it responds again, and one that has just rejected an invocation because it is not in the directory.
    """

    def use(self, gateways: Sequence[NodeLink], credentials: CallerCredentials, tasks: TaskOwner) -> None:
        self._gateways = gateways
        self._credentials = credentials
        self._tasks = tasks
        self._responding: dict[NodeLink, NodeId] = {}
        self._silent: dict[NodeLink, float] = {}
        """The nodes that have not responded since a timeout or a failed check, with the time of that."""
        self._not_joined: dict[NodeLink, float] = {}
        """The nodes that are not in the directory, with the time until which they are avoided."""
        self._check_now = {link: Signal() for link in gateways}
        self._owners: BoundedDict[AddressableReference, NodeLink] = BoundedDict(_CACHED_OWNERS)
        self._leader: NodeLink | None = None

    def start(self) -> None:
        super().start()
        for link in self._gateways:
            # The opener may be serving one user, whose variables the interceptors would apply to every caller.
            Context().run(self._tasks.start_soon, link.run)
            self._tasks.start_soon(self._probe, link)

    def stop(self) -> None:
        super().stop()
        for link in self._gateways:
            link.close()

    @property
    def targets(self) -> list[str]:
        """The addresses of the nodes, first those that work."""
        candidates = self._candidates()
        return [link.target for link in sorted(self._gateways, key=lambda link: link not in candidates)]

    def _candidates(self) -> Sequence[NodeLink]:
        """Return the nodes that respond and have joined, or else those that respond, or else all."""
        if self._not_joined:
            now = anyio.current_time()
            self._not_joined = {link: until for link, until in self._not_joined.items() if now < until}
        working = [link for link in self._responding if link not in self._not_joined]
        return working or list(self._responding) or self._gateways

    async def _probe(self, link: NodeLink) -> None:
        """Keep checking the node: one that is paused or cut off does not close its connection."""
        while True:
            try:
                self._responding[link] = await link.info(timeout=self.settings.connect_timeout)
            except OrbitError:
                self._responding.pop(link, None)
                self._silent.setdefault(link, anyio.current_time())
            else:
                self._silent.pop(link, None)
            with anyio.move_on_after(_PROBE_PAUSE):
                await self._check_now[link].wait()

    def _cached_route(self, reference: AddressableReference, via: Sequence[NodeId], attempts: int) -> Route:
        link = self._leader or self._owners.get(reference)
        if link is None or attempts or link not in self._responding or link in self._not_joined:
            candidates = self._candidates()
            link = candidates[(hash(reference) + attempts) % len(candidates)]
        return None, link

    def _is_usable(self, route: Route) -> bool:
        return route[1] not in self._silent or not self._responding

    def _held_until(self, line: Line, now: float) -> float:
        if line.sent and line.route is not None and not self._is_usable(line.route):
            _, link = line.route
            assert link is not None
            failed_at = self._silent[link] + _SILENCE
            if now < failed_at:
                return failed_at
            line.release()
        return super()._held_until(line, now)

    def _learn_host(self, reference: AddressableReference, route: Route, host: NodeId | None) -> bool:
        _, used = route
        assert used is not None
        if self._silent:
            self._silent.pop(used, None)
        link: NodeLink | None = used
        if self._responding.get(used) != host:
            link = next((one for one, node in self._responding.items() if node == host), None)
        self._leader = link if used.names_leader else None
        if self._leader is None:
            self._owners[reference] = link or used
        return link is not None and link is not used

    def _note_error(self, route: Route, error: OrbitError) -> None:
        _, link = route
        assert link is not None
        self._responding.pop(link, None)
        if isinstance(error, OrbitTimeout):
            self._silent.setdefault(link, anyio.current_time())
            self._check_now[link].set()
        elif all(gateway.needs_token for gateway in self._gateways):
            remedy = "pass connect() the cluster's security=, or interceptors=[BearerToken(token)]"
            raise _TokenRequired(Status.UNAUTHENTICATED, f"{error}; {remedy}") from error

    def _note_rejection(self, route: Route, rejected: AwaitedInvocation) -> None:
        _, link = route
        assert link is not None
        # The rejection may also come from a node to which this one has forwarded the invocation.
        if rejected.fault is Fault.NOT_JOINED and rejected.source == self._responding.get(link):
            self._not_joined[link] = anyio.current_time() + _AVOIDED

    def _retry_delay(self, attempts: int, last: AwaitedInvocation | None) -> float:
        delay = super()._retry_delay(attempts, last)
        if last is not None and last.fault in (Fault.NOT_JOINED, Fault.HOP_NOT_JOINED):
            return min(delay, _JOIN_POLL)
        return delay


def _refuse_local(invocation: Invocation, reply_to: ReplyTo, is_owner: bool) -> None:
    raise AssertionError("each route of a client has a link")


class _ClientCaller(Caller):
    """A caller that is no member of the cluster, and hosts nothing."""

    def __init__(
        self,
        targets: Sequence[str],
        *,
        tls: TlsConfig | None = None,
        security: ClusterSecurity | None = None,
        interceptors: Sequence[Interceptor[OutgoingCall]] = (),
        settings: LinkSettings | None = None,
        connector: Callable[[str], Awaitable[ByteStream]] | None = None,
        random: Random | None = None,
    ) -> None:
        node_id, lookup = NodeId(token_hex(8), "client"), Lookup(StaticNodeResolver([]))
        self.settings, tls = secured(settings or LinkSettings(), tls, security, node_id)
        self._random = random or Random()
        self._tasks = tasks = TaskOwner("a cluster client")
        self._typed: TypedCaller | None = None
        channels = ChannelFactory(
            tls=tls, interceptors=interceptors, connector=connector, settings=self.settings.channel_settings()
        )
        self._links = LinkPool(node_id, lookup, self.settings, channels, self._random, security)
        credentials = CallerCredentials(
            channels.interceptors,
            lambda: [channels.authority(one) for one in targets],
            own_context=lambda: tasks.context,
        )
        gateways = [
            NodeLink(
                node_id,
                None,
                target,
                settings=self.settings,
                tls=channels.credentials(target),
                interceptors=credentials,
                connector=channels.connector(target),
                timers=self._links.timers,
            )
            for target in targets
        ]
        self._invoker = invoker = _GatewayInvoker(
            node_id, lookup, self._links, self.settings, self._random, _refuse_local, None
        )
        invoker.use(gateways, credentials, self._tasks)
        self._gateways = invoker
        # With a channel's own backoff, of minutes, a watch would stay stale long after the calls have resumed.
        scaled = replace(
            self.settings.channel_settings(),
            max_connections_per_subchannel=MAX_CONNECTIONS,
            backoff=self.settings.backoff,
        )
        readers = ChannelFactory(tls=channels.loaded, interceptors=interceptors, connector=connector, settings=scaled)
        self.states = RemoteStates(readers, lambda: invoker.targets, lambda: self._tasks.running)

    def _class_named(self, name: str) -> None:
        return None

    def _typed_caller(self) -> TypedCaller:
        if self._typed is None:
            from orbit_net._actors.client import typed_caller  # noqa: PLC0415 - only if used

            self._typed = typed_caller.TypedCaller(self, lambda: self.settings, self._random)
        return self._typed

    async def open(self) -> Self:
        """Start connecting."""
        self._bind_loop()
        with opening("a cluster client"):
            await self._tasks.open()
        self._links.start(self._tasks)
        self._invoker.start()
        return self

    async def aclose(self) -> None:
        """Fail the pending invocations, and close the connections."""
        self._check_loop("a cluster client")
        await run_close(self._aclose, self._tasks.caller())

    async def _aclose(self) -> None:
        self._invoker.stop()
        self._links.close()
        await close_in_turn(self._tasks.close, self.states.aclose)

    async def list_ids(self, actor_type: str, prefix: str, after: str) -> tuple[list[str], str]:
        """Return a page of stored actors from the first node that can serve it."""
        if not self._tasks.running:
            raise ConfigurationError("the client is not open: use it inside 'async with'")
        request, errors = ListActorsRequest(type=actor_type, prefix=prefix, page_token=after), []
        for target in self._gateways.targets:
            try:
                # A channel for each page, so that an iterator which is abandoned holds nothing.
                async with self._links.channels.make(target) as channel:
                    page = await StateServiceStub(channel).list_actors(request, timeout=self.settings.timeout)
            except RpcError as error:
                if error.status not in _TRY_ANOTHER:
                    raise
                errors.append(error)
            else:
                return [actor.id for actor in page.actors], page.next_page_token
        raise errors[0]

    def new_load(self, actor_class: type, *, replace: bool) -> Load:
        """Return a load through the nodes."""
        from orbit_net._actors.client.loading import Load  # noqa: PLC0415 - only if used
        from orbit_net._actors.client.remote_loads import RemoteLoads  # noqa: PLC0415

        nodes = RemoteLoads(self.states.channel, lambda: self._gateways.targets, self.settings.timeout)
        return Load(actor_class, nodes.send, replace=replace)


@set_module("orbit_net.actors")
class ClusterClient(StateReads, Openable):
    """A client of a cluster's actors. Get one from :func:`connect`, and use it with ``async with``."""

    def __init__(self, targets: str | Sequence[str], **options: Any) -> None:
        listed: Any = targets.split(",") if isinstance(targets, str) else targets
        if not (
            isinstance(listed, list | tuple) and listed and all(isinstance(one, str) and one.strip() for one in listed)
        ):
            raise invalid_argument("targets", targets, "the addresses of nodes, such as 'a:7001,b:7002'")
        self._node = _ClientCaller([target.strip() for target in listed], **options)
        self._count = len(listed)

    async def open(self) -> Self:
        """Start connecting in the background. Invocations wait for a connection, until their timeout."""
        self._bind_loop()
        await self._node.open()
        return self

    async def aclose(self) -> None:
        """Close the connections. Pending invocations fail."""
        await self._node.aclose()

    def actor(
        self,
        actor_class: type[Actor],
        key: Key | str | int | UUID | None = None,
        *,
        timeout: Timeout = None,
        idempotency_key: str | None = None,
    ) -> Actor:
        """Return a typed proxy of an actor; see :meth:`ActorNode.actor`."""
        return self._node.actor(actor_class, key, timeout=timeout, idempotency_key=idempotency_key)

    def ref(
        self,
        actor_type: type | str,
        key: Key | str | int | UUID | None = None,
        *,
        timeout: Timeout = None,
        idempotent: Sequence[str] = (),
    ) -> ActorRef:
        """Return a handle that invokes methods by name, for a program without the class; see :meth:`ActorNode.ref`."""
        return self._node.ref(actor_type, key, timeout=timeout, idempotent=idempotent)

    def keys(self, actor_type: type | str, *, prefix: str = "") -> AsyncIterator[str | int | Int32Key | None]:
        """Iterate over the keys of the stored actors of a type; see :meth:`ActorNode.keys`.

        On a secured cluster this needs more than a user's token. Iterating raises :class:`RpcError`.
        """
        name = actor_type if isinstance(actor_type, str) else name_of(actor_type)
        return KeyIterator(self._node.list_ids, name, prefix)

    def _state_source(self) -> RemoteStates:
        return self._node.states

    @overload
    def watch(
        self,
        actor_type: type[Stateful[State]],
        *,
        prefix: str = "",
        key: Key | str | int | UUID | None = None,
        initial: bool = True,
    ) -> AsyncIterator[tuple[Any, State | None]]: ...

    @overload
    def watch(
        self, actor_type: str, *, prefix: str = "", key: Key | str | int | UUID | None = None, initial: bool = True
    ) -> AsyncIterator[tuple[Any, Any]]: ...

    def watch(
        self,
        actor_type: type | str,
        *,
        prefix: str = "",
        key: Key | str | int | UUID | None = None,
        initial: bool = True,
    ) -> AsyncIterator[tuple[Any, Any]]:
        """Iterate over the states of a type, and then their changes; see :meth:`orbit_net.node.EmbeddedNode.watch`.

        If its node is lost, it continues on another, and waits while none responds.
        """
        states = self._node.states
        return StateIterator(states.watch, watch_query(actor_type, prefix, key), states.resumes, initial=initial)

    @checkpoint_failures
    async def load(
        self,
        actor_class: type[Stateful[State]],
        rows: Iterable[tuple[Any, State]] | AsyncIterable[tuple[Any, State]],
        *,
        replace: bool = False,
    ) -> int:
        """Store an actor for each ``(key, state)``; see :meth:`orbit_net.node.EmbeddedNode.load`.

        On a secured node it needs an operator, or the cluster's secret if the node has neither ``authorize`` nor
        ``identify``. If its node is lost, it continues on another, and does not count the actors that the lost one has
        written last. It raises :class:`RpcError` if no node is available within the client's timeout.
        """
        return await self._node.new_load(actor_class, replace=replace).run(rows)

    def __repr__(self) -> str:
        return f"<ClusterClient of {self._count} nodes>"


class WrappedClient(ClusterClient):
    """The client inside a blocking one, which reads the rows of a load in its caller's thread."""

    def new_load(self, actor_class: type, *, replace: bool) -> Load:
        """Return a load through the nodes."""
        return self._node.new_load(actor_class, replace=replace)


def connect(
    targets: str | Sequence[str],
    *,
    tls: TlsConfig | SSLContext | None = None,
    security: ClusterSecurity | None = None,
    interceptors: Sequence[Interceptor[OutgoingCall]] = (),
    settings: LinkSettings | None = None,
) -> ClusterClient:
    """Return a client that invokes the actors of a cluster. :func:`orbit_net.sync.connect` is the blocking form.

    One reachable node is enough to reach every actor. Listing all of them saves a hop, and lets the client use
    another node when one fails. Invocations that were already sent to the failed node may still fail or time out.
    A node that has not joined the cluster rejects an invocation without executing it, and the client tries another.

    If all nodes demand a token and the client has no credentials, invocations raise :class:`RpcError` with
    UNAUTHENTICATED, which is also an :class:`OrbitTimeout`. A token that cannot open the first stream is retried
    until the timeout, because it may be in rotation. Later, a rejected one raises :class:`InvocationFailed`.

    Args:
        targets: The addresses of nodes, as a list or separated by commas.
        tls: TLS settings, with a client certificate if the nodes require one.
        security: Instead of ``tls``, to prove the cluster's shared secret too.
        interceptors: Client interceptors for the streams to each node. The function of a ``BearerToken`` or of
            ``CallCredentials`` runs for each invocation, in its caller's context. Each credential gets its own stream.
            Other interceptors run once for each stream, and see none of the program's context variables.
        settings: Timeouts and limits. ``LinkSettings.timeout`` is the default limit of an invocation.

    Example::

        async with connect("a:7001,b:7002") as cluster:
            await cluster.actor(Wallet, "ann").deposit(Decimal(5))
    """
    return ClusterClient(targets, tls=tls, security=security, interceptors=interceptors, settings=settings)
