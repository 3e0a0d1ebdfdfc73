"""The actor directory in etcd: nodes register under leases, and actors are assigned to nodes by compare-and-swap."""

from __future__ import annotations

import logging
from typing import TYPE_CHECKING, Self

import anyio

from orbit_net._base.aio.lifecycle import Openable, opening
from orbit_net._base.aio.tasks import TaskOwner
from orbit_net._base.public import set_module
from orbit_net._orbit_node.etcd.client import EtcdClient, end_of, first_pair, revision_of
from orbit_net._orbit_node.etcd.invalid_values import InvalidValueLog
from orbit_net._orbit_node.etcd.keys import Keys
from orbit_net._orbit_node.etcd.membership import Membership
from orbit_net._orbit_node.etcd.node_record import decode_node, encode_node
from orbit_net._orbit_node.etcd.ownership import Ownership
from orbit_net._orbit_node.etcd.roster import Roster
from orbit_net._rpc.call_variables import outside_call
from orbit_net._transports.common.directory.subscribers import Subscribers
from orbit_net.errors import ConfigurationError, DecodeError, LeaseExpired, NodeNotFound, OrbitError
from orbit_net.model import NodeStatus
from orbit_net.proto.mvccpb import EventEventType

if TYPE_CHECKING:
    from collections.abc import Awaitable, Callable, Collection, Sequence

    from anyio.abc import ByteStream

    from orbit_net._orbit_node.etcd.keys import Member
    from orbit_net._orbit_node.etcd.settings import EtcdSettings
    from orbit_net._transports.common.directory.incarnation import ActorClaim, Incarnation
    from orbit_net._transports.common.directory.placement import Placement
    from orbit_net._transports.common.directory.resolver import NodeChange
    from orbit_net.model import AddressableReference, NodeCapabilities, NodeId, NodeInfo, NodeLease
    from orbit_net.net import TlsConfig
    from orbit_net.proto.etcdserverpb import WatchResponse


_log = logging.getLogger("orbit_net.directory")


@set_module("orbit_net.directory")
class EtcdNodeResolver(Openable):
    """A directory of nodes and actor owners in etcd, shared by all nodes of a namespace. Use it with ``async with``.

    Entering registers ``node`` under a lease that is kept alive, and exiting revokes the lease, which releases its
    actors. A crashed node is removed when its lease expires; a restarted one replaces its old registration immediately.
    If this node loses its lease, subscribers see it as STOPPED, then as ACTIVE under a new lease, and it no longer owns
    its earlier actors. While etcd is unreachable, cached lookups succeed and others raise :class:`OrbitTimeout`.

    Args:
        endpoints: The targets of the etcd members.
        node: The node to register. Without it, call :meth:`join` later or use the directory only for lookups.
        namespace: The cluster's namespace.
        placement: Restricts which nodes may host an actor. It must be the same on all nodes.
        user: The etcd user name.
        password: That user's password.
        tls: TLS settings for etcd.
        settings: The key prefix, lease TTL and timeouts.
        connector: Opens a byte stream to an endpoint, instead of a socket.
    """

    def __init__(
        self,
        endpoints: Sequence[str],
        *,
        node: NodeInfo | None = None,
        namespace: str = "default",
        placement: Placement | None = None,
        user: str | None = None,
        password: str | None = None,
        tls: TlsConfig | None = None,
        settings: EtcdSettings | None = None,
        connector: Callable[[str], Awaitable[ByteStream]] | None = None,
    ) -> None:
        _check_node(node, namespace)
        self._client = EtcdClient(
            endpoints, user=user, password=password, tls=tls, settings=settings, connector=connector
        )
        self.settings = self._client.settings
        self._namespace = namespace
        self._keys = Keys(self.settings.prefix, namespace)
        complaints = InvalidValueLog()
        self._members = Roster(self._keys, complaints, self._member_changed)
        self._tasks = TaskOwner("a resolver")
        self._ownership = Ownership(
            self._client,
            self._keys,
            self._members,
            self._sync,
            complaints,
            self._tasks,
            placement=placement,
            max_cached=self.settings.max_cached,
        )
        self._subscribers = Subscribers()
        self._membership: Membership | None = None
        self._joining = node
        self._own: NodeId | None = None
        self.syncs = 0
        """How many times the member list has been loaded: once, and again after each end of the watch."""

    # --- lifecycle -------------------------------------------------------------------------------

    async def open(self) -> Self:
        """Load the cluster's nodes from etcd, register this node if one was given, and watch for changes.

        Raises :class:`OrbitTimeout` if etcd is unreachable.
        """
        self._bind_loop()
        self._tasks.check_new()
        with opening("a resolver"):
            await self._client.open()
            await self._tasks.open()
        try:
            revision = await self._sync()
            if self._joining is not None:
                await self.join(self._joining)
        except BaseException:
            await self.aclose()
            raise
        with outside_call():
            self._tasks.start_soon(self._follow, revision)
        return self

    async def aclose(self) -> None:
        """Deregister the node, which releases its actors, and close the connections."""
        self._check_loop("a directory")
        try:
            await self._tasks.close(self._leave)
        finally:  # also if the caller is cancelled
            await self._client.aclose()

    async def _leave(self) -> None:
        if self._membership is not None:
            self._membership.leaving = True
            with anyio.move_on_after(2.0):
                await self._membership.leave()

    def _check(self) -> None:
        if not self._tasks.running:
            raise ConfigurationError("the resolver is not open: use it inside 'async with'")

    # --- membership ------------------------------------------------------------------------------

    async def join(self, node: NodeInfo) -> None:
        """Register a node under a lease, once its server is listening. A resolver can register only one node.

        Raises :class:`ConfigurationError` for a second node or another namespace, and :class:`OrbitTimeout` if etcd is
        unreachable.
        """
        _check_node(node, self._namespace)
        if self._membership is not None:
            raise ConfigurationError(f"this resolver has already registered the node {self._membership.node.id}")
        self._check()
        key = self._keys.node(node.id)
        membership = Membership(self._client, key, node, self._members.note, self._changed)
        self._own = node.id  # the watch event may arrive before the response
        try:
            await membership.register(take_over=True)
        except BaseException:
            self._own = None
            raise
        self._membership = membership
        with outside_call():  # the membership outlives the call that starts it
            self._tasks.start_soon(membership.stay)

    @property
    def node(self) -> NodeInfo | None:
        """The node that this resolver has registered in etcd, or None if it only does lookups."""
        return None if self._membership is None else self._membership.node

    @property
    def lease(self) -> int | None:
        """The ID of this node's lease, or None while it is not registered."""
        incarnation = None if self._membership is None else self._membership.incarnation
        return None if incarnation is None else incarnation.lease

    @property
    def node_lease(self) -> NodeLease | None:
        """This node's membership lease as of its last keepalive, or None while it is not registered."""
        return None if self._membership is None else self._membership.node_lease

    def _changed(self, status: NodeStatus) -> None:
        assert self.node is not None
        if status is NodeStatus.STOPPED:
            self._members.drop(self.node.id)
            self._ownership.renounce()
        self._subscribers.notify(self.node.id, status)

    async def set_status(self, status: NodeStatus) -> None:
        """Publish this node's status in etcd: DRAINING stops new actor placements, and STOPPED revokes its lease.

        Raises :class:`OrbitTimeout` if etcd is unreachable.
        """
        self._check()
        if self._membership is not None:
            self._ownership.status = status
            await self._membership.set_status(status)

    async def set_capabilities(self, capabilities: NodeCapabilities) -> None:
        """Publish new capabilities of this node, such as further actor types. Raises like :meth:`set_status`."""
        self._check()
        if self._membership is not None:
            await self._membership.set_capabilities(capabilities)

    # --- the watch -------------------------------------------------------------------------------

    async def _sync(self) -> int:
        """Reload all members, clear the owner cache, and return the revision of the read."""
        earlier = list(self._members)
        answer = await self._client.range(self._keys.nodes, end_of(self._keys.nodes))
        self.syncs += 1
        revision = revision_of(answer)
        self._ownership.clear()
        self._members.read(answer.kvs, revision, earlier)
        return revision

    async def _follow(self, revision: int) -> None:
        """Watch for changes. Whenever the watch ends, reload, since missed events are not replayed."""
        while True:
            # From the revision that was read, not the next: newer versions of etcd report no progress before a watch
            # has reached its first revision. Seeing the last change again does no harm.
            reason = await self._client.watch(
                self._keys.root, revision, self._see, silence=max(2.0, self.settings.lease)
            )
            _log.debug("the etcd watch ended: %s", reason)
            while True:
                await anyio.sleep(self.settings.pause)
                try:
                    revision = await self._sync()
                    if self._membership is not None and await self._ownership.claims_are_lost():
                        self._membership.lost("the directory lacks its claims, as after a restore from a backup")
                    self._ownership.claims.note_missed_events(revision)
                    break
                except OrbitError as error:
                    text = "etcd watch ended and resync failed, retrying: %s"
                    _log.log(self._client.away.level(anyio.current_time()), text, error)

    def _see(self, response: WatchResponse) -> None:
        for event in response.events:
            pair = event.kv
            if pair is None:
                continue
            if pair.key.startswith(self._keys.actors):
                self._ownership.see(event, pair)
            elif pair.key.startswith(self._keys.nodes):
                if event.type is EventEventType.DELETE:
                    self._members.miss(pair.key, pair.mod_revision)
                else:
                    self._members.see(pair)

    def _member_changed(self, member: Member, status: NodeStatus) -> None:
        membership = self._membership
        if member.info.id != self._own:
            self._subscribers.notify(member.info.id, status)
        # This node's own changes are published directly. Any other change under its name comes from another process.
        elif membership is None:
            return
        elif status is NodeStatus.STOPPED:
            membership.lost("its directory entry expired or was deleted, or another process registered under its name")
        elif member.lease != self.lease:
            self._members.drop(member.info.id)

    # --- lookups ---------------------------------------------------------------------------------

    @property
    def nodes(self) -> tuple[NodeInfo, ...]:
        """The registered nodes, from the local cache."""
        return tuple(member.info for member in self._members)

    def knows(self, node_id: NodeId) -> bool:
        """Return whether a node is registered, according to the local cache."""
        return self._members.get(node_id) is not None

    async def resolve_node(self, node_id: NodeId) -> str:
        """Return the gRPC address of a registered node. Raises :class:`NodeNotFound`, :class:`OrbitTimeout`."""
        self._check()
        member = self._members.get(node_id)
        if member is None:
            pair = first_pair(await self._client.range(self._keys.node(node_id)))
            member = None if pair is None else self._members.read_member(pair)
        if member is None:
            raise NodeNotFound(f"the node {node_id} is not registered")
        return member.info.target

    async def resolve_addressable(self, reference: AddressableReference) -> NodeId:
        """Return an actor's owner. An unowned actor is placed on an active node that hosts its type.

        Of concurrent placements, exactly one succeeds. Raises :class:`AddressableNotFound` if no active node hosts the
        type, and :class:`OrbitTimeout` if etcd is unreachable.
        """
        return await self.resolve_elsewhere(reference, ())

    async def resolve_elsewhere(self, reference: AddressableReference, without: Collection[NodeId]) -> NodeId:
        """Return the node that owns an actor, placing the actor if needed, but never on a node in ``without``.

        If this node is in ``without``, it first gives up its ownership of the actor. Raises like
        :meth:`resolve_addressable`.
        """
        self._check()
        if self.node is not None and self.node.id in without:
            await self.release(reference)
        return await self._ownership.resolve(reference, without)

    async def claim(self, reference: AddressableReference) -> ActorClaim | None:
        """Return this node's right to run an actor, with its fencing token.

        Returns None unless etcd records the actor as owned by this node under its current membership lease.

        Raises :class:`LeaseExpired` if the node has no lease, and :class:`OrbitTimeout` if etcd is unreachable.
        """
        incarnation = self._valid_incarnation()
        return None if incarnation is None else await self._ownership.claim(reference, incarnation)

    async def _resolve_for_routing(self, reference: AddressableReference) -> NodeId:
        """Like :meth:`resolve_addressable`, but without Raft if the actor has an owner. ``Lookup`` calls it."""
        self._check()
        return await self._ownership.resolve(reference, reads_first=True)

    async def _claim_for_routing(self, reference: AddressableReference, *, is_expected: bool) -> ActorClaim | None:
        """Like :meth:`claim`, but usually without Raft. ``Lookup`` calls it."""
        incarnation = self._valid_incarnation()
        if incarnation is None:
            return None
        return await self._ownership.claim_for_routing(reference, incarnation, is_expected=is_expected)

    def _valid_incarnation(self) -> Incarnation | None:
        """Return this node's incarnation, or None if the resolver only does lookups. Raises :class:`LeaseExpired`."""
        self._check()
        if self._membership is None:
            return None
        incarnation = self._membership.incarnation
        if incarnation is None or incarnation.is_over(anyio.current_time()):
            raise LeaseExpired(f"the node {self._membership.node.id} has no lease and cannot host actors")
        return incarnation

    def has_room(self, active: int) -> bool:
        """Return whether this node has capacity for another actor in addition to ``active`` ones."""
        return self.node is None or self.node.capabilities.has_room(active)

    def incarnation_of(self, node_id: NodeId) -> int:
        """Return a node's lease ID from the local cache, or 0 if it is not registered."""
        member = self._members.get(node_id)
        return 0 if member is None else member.lease

    def cached_owner(self, reference: AddressableReference) -> NodeId | None:
        """Return an actor's cached owner, if that node is still a member."""
        return self._ownership.cached(reference)

    def disowned(self, reference: AddressableReference, node_id: NodeId, *, found: NodeId | None = None) -> None:
        """Evict an actor's cached owner, because that node forwarded an invocation instead of running it."""
        self._ownership.forget(reference)

    def forget(self, reference: AddressableReference) -> None:
        """Evict an actor's owner from the local cache, so that the next lookup queries etcd."""
        self._ownership.forget(reference)

    async def release(self, reference: AddressableReference) -> None:
        """Delete this node's ownership of an actor from etcd, so that any node may host the actor next."""
        self._check()
        incarnation = None if self._membership is None else self._membership.incarnation
        if incarnation is not None:
            await self._ownership.release(reference, incarnation)

    def node_status(self, node_id: NodeId, status: NodeStatus) -> None:
        """Ignore a status that another node announces directly: this directory takes node statuses only from etcd."""

    def others(self) -> tuple[NodeId, ...]:
        """Return the nodes to which this node must announce its status directly.

        There are none, because all nodes learn of status changes by watching etcd.
        """
        return ()

    def subscribe(self, change: NodeChange) -> Callable[[], None]:
        """Call ``change`` whenever a node joins, drains or stops. Returns a function that unsubscribes."""
        return self._subscribers.add(change)

    def __repr__(self) -> str:
        where = "not registered" if self.lease is None else f"lease {self.lease:x}"
        return f"<EtcdNodeResolver of {len(self._members)} nodes, {len(self._ownership)} owners cached, {where}>"


# --- for the node; not public --------------------------------------------------------------------


def prefer_hosts(resolver: EtcdNodeResolver, prefer: Callable[[list[NodeId]], list[NodeId]]) -> None:
    """Make a resolver place each new actor on one of ``prefer(possible hosts)``."""
    resolver._ownership.prefer = prefer  # noqa: SLF001


async def release_unclaimed(resolver: EtcdNodeResolver) -> None:
    """Release the actors that are assigned to the resolver's node, but do not run there. Raises :class:`OrbitError`."""
    membership = resolver._membership  # noqa: SLF001
    if membership is not None and membership.incarnation is not None:
        await resolver._ownership.release_unclaimed(membership.incarnation)  # noqa: SLF001


def _check_node(node: NodeInfo | None, namespace: str) -> None:
    if node is None:
        return
    if node.id.namespace != namespace:
        raise ConfigurationError(f"the node {node.id} is not in the namespace {namespace!r}")
    try:
        decode_node(encode_node(node))
    except DecodeError as error:  # the other nodes would ignore it
        raise ConfigurationError(f"the node {node.id} cannot be registered: {error}") from error
