"""The directory in etcd: members under leases, actors placed by compare-and-swap, a cache that watches keep true."""

from __future__ import annotations

import logging
from typing import TYPE_CHECKING, Self

import anyio

from orbit_net._base.aio.lifecycle import opening
from orbit_net._base.aio.tasks import Openable, TaskOwner
from orbit_net._base.public import set_module
from orbit_net._cluster.directory.etcd.client import EtcdClient, end_of, first_pair, revision_of
from orbit_net._cluster.directory.etcd.invalid_values import InvalidValueLog
from orbit_net._cluster.directory.etcd.keys import Keys
from orbit_net._cluster.directory.etcd.membership import Membership
from orbit_net._cluster.directory.etcd.ownership import Ownership
from orbit_net._cluster.directory.etcd.roster import Roster
from orbit_net._cluster.directory.node_record import decode_node, encode_node
from orbit_net._cluster.directory.subscribers import Subscribers
from orbit_net._rpc.deadline import detached
from orbit_net.errors import ConfigurationError, DecodeError, LeaseExpired, NodeNotFound, OrbitError
from orbit_net.model import AddressableLease, NodeStatus
from orbit_net.proto.mvccpb import EventEventType

if TYPE_CHECKING:
    from collections.abc import Awaitable, Callable, Collection, Sequence

    from anyio.abc import ByteStream

    from orbit_net._cluster.directory.etcd.keys import Member
    from orbit_net._cluster.directory.etcd.settings import EtcdSettings
    from orbit_net._cluster.directory.incarnation import ActorClaim
    from orbit_net._cluster.directory.placement import Placement
    from orbit_net._cluster.directory.resolver import NodeChange
    from orbit_net.model import AddressableReference, NodeCapabilities, NodeId, NodeInfo, NodeLease
    from orbit_net.net import TlsConfig
    from orbit_net.proto.etcdserverpb import WatchResponse


_log = logging.getLogger("orbit_net.directory")


@set_module("orbit_net.directory")
class EtcdNodeResolver(Openable):
    """Nodes and owners of actors in etcd, shared by every node of ``namespace``.

    With ``node`` given, entering registers it under a lease that is kept alive; without it, :meth:`join` does, or the
    resolver only asks. Leaving revokes the lease, which frees its actors. A node that dies is gone when its lease runs
    out; one that is started again takes over from its life before at once. When *this* node loses its lease, because
    etcd could not be reached for so long, subscribers are told that it is STOPPED, and ACTIVE when it is registered
    again under another one: nothing that was claimed under the first is run any more. Entering raises
    :class:`OrbitTimeout` when etcd does not answer.

    Its coroutines raise :class:`ConfigurationError` at once before it is entered and after it was left.

    ``placement`` says which nodes may have an actor, the same on all of them (:func:`~orbit_net.directory.by_tags`).

    While etcd is away, what is cached goes on being answered and the rest raises :class:`OrbitTimeout`.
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
        self._ownership = Ownership(
            self._client,
            self._keys,
            self._members,
            self._sync,
            complaints,
            placement=placement,
            most=self.settings.max_cached,
        )
        self._subscribers = Subscribers()
        self._tasks = TaskOwner("a resolver")
        self._membership: Membership | None = None
        self._joining = node
        self._own: NodeId | None = None
        self.syncs = 0
        """How often the members were read anew, because the watch had ended."""

    # --- life ------------------------------------------------------------------------------------

    async def open(self) -> Self:
        """Read the nodes, join if there is one to register, and follow the changes. Raises :class:`OrbitTimeout`."""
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
        with detached():
            self._tasks.start_soon(self._follow, revision)
        return self

    async def aclose(self) -> None:
        """Leave: the node is no member any more, and its actors are free."""
        try:
            await self._tasks.close(self._leave)
        finally:  # who is cancelled meanwhile is told so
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
        """Register a node under a lease, once its server listens; a resolver registers one node.

        Raises :class:`ConfigurationError` for a second one or another namespace, :class:`OrbitTimeout` when etcd does
        not answer; the node is not registered then.
        """
        _check_node(node, self._namespace)
        if self._membership is not None:
            raise ConfigurationError(f"the node {self._membership.node.id} is registered by this resolver already")
        self._check()
        key = self._keys.node(node.id)
        membership = Membership(self._client, key, node, self._members.note, self._changed)
        self._own = node.id  # the watch may tell of it before etcd's answer is here
        try:
            await membership.register(take_over=True)
        except BaseException:
            self._own = None
            raise
        self._membership = membership
        with detached():  # membership outlives the call that begins it
            self._tasks.start_soon(membership.stay)

    @property
    def node(self) -> NodeInfo | None:
        """This node as it is registered, or None for a resolver that only asks."""
        return None if self._membership is None else self._membership.node

    @property
    def lease(self) -> int | None:
        """The lease that this node is registered under; None while it is not."""
        incarnation = None if self._membership is None else self._membership.incarnation
        return None if incarnation is None else incarnation.lease

    @property
    def node_lease(self) -> NodeLease | None:
        """Until when this node is a member for certain, as of its last keepalive; None while it is not registered."""
        return None if self._membership is None else self._membership.node_lease

    def _changed(self, status: NodeStatus) -> None:
        assert self.node is not None
        if status is NodeStatus.STOPPED:
            self._members.drop(self.node.id)
            self._ownership.renounce()
        self._subscribers.notify(self.node.id, status)

    async def set_status(self, status: NodeStatus) -> None:
        """Say that this node drains (it gets no new actors), or has stopped (its lease is revoked).

        Raises :class:`OrbitTimeout` when etcd did not hear of it.
        """
        self._check()
        if self._membership is not None:
            await self._membership.set_status(status)

    async def set_capabilities(self, capabilities: NodeCapabilities) -> None:
        """Say what this node offers from now on: further types of actors. Raises as :meth:`set_status` does."""
        self._check()
        if self._membership is not None:
            await self._membership.set_capabilities(capabilities)

    # --- the watch -------------------------------------------------------------------------------

    async def _sync(self) -> int:
        """Read all members anew and forget the owners; return the revision that this is true at."""
        earlier = list(self._members)
        answer = await self._client.range(self._keys.nodes, end_of(self._keys.nodes))
        self.syncs += 1
        revision = revision_of(answer)
        self._ownership.clear()
        self._members.read(answer.kvs, revision, earlier)
        return revision

    async def _follow(self, revision: int) -> None:
        """Watch for ever; each time the watch ends, read anew, for what was missed is not told again."""
        while True:
            # From the revision that was read, not the next: newer versions of etcd report no progress before a watch
            # has reached its first revision. Seeing the last change again does no harm.
            reason = await self._client.watch(
                self._keys.root, revision, self._see, silence=max(2.0, self.settings.lease)
            )
            _log.debug("the watch has ended: %s", reason)
            while True:
                await anyio.sleep(self.settings.pause)
                try:
                    revision = await self._sync()
                    if self._membership is not None and await self._ownership.claims_are_lost():
                        self._membership.lost("the directory lacks its claims, as after a restore from a backup")
                    break
                except OrbitError as error:
                    text = "changes in the directory are not heard of, and etcd is asked again: %s"
                    _log.log(self._client.away.level(anyio.current_time()), text, error)

    def _see(self, news: WatchResponse) -> None:
        for event in news.events:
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
        # What this node says is told when it is said. What it did not say, another process of its name does.
        elif membership is None:
            return
        elif status is NodeStatus.STOPPED:
            membership.lost("etcd has its key no more, or another process has registered under its name")
        elif member.lease != self.lease:
            self._members.drop(member.info.id)

    # --- questions -------------------------------------------------------------------------------

    @property
    def nodes(self) -> tuple[NodeInfo, ...]:
        """The registered nodes, as far as it is known here."""
        return tuple(member.info for member in self._members)

    def knows(self, node_id: NodeId) -> bool:
        """Whether a node is registered, as far as it is known here."""
        return self._members.get(node_id) is not None

    async def resolve_node(self, node_id: NodeId) -> str:
        """Return the target of a registered node. Raises :class:`NodeNotFound`, :class:`OrbitTimeout`."""
        self._check()
        member = self._members.get(node_id)
        if member is None:
            pair = first_pair(await self._client.range(self._keys.node(node_id)))
            member = None if pair is None else self._members.read_member(pair)
        if member is None:
            raise NodeNotFound(f"the node {node_id} is not registered")
        return member.info.target

    async def resolve_addressable(self, reference: AddressableReference) -> NodeId:
        """Return the owner of an actor; one that nobody owns is given to an active node that hosts its type.

        Of any number of nodes that do this at once, exactly one places the actor. Raises :class:`AddressableNotFound`
        when no active node hosts the type, :class:`OrbitTimeout` when etcd does not answer.
        """
        return await self.resolve_elsewhere(reference, ())

    async def resolve_elsewhere(self, reference: AddressableReference, without: Collection[NodeId]) -> NodeId:
        """Return the owner of an actor that these nodes do not take, as :meth:`resolve_addressable` does.

        What this node owns it lets go of, if it is among them.
        """
        self._check()
        if self.node is not None and self.node.id in without:
            await self.release(reference)
        return await self._ownership.resolve(reference, without)

    async def claim(self, reference: AddressableReference) -> ActorClaim | None:
        """Return this node's right to run an actor that was given to it under its present lease; None for any other.

        Raises :class:`LeaseExpired` while the node has no lease, :class:`OrbitTimeout` when etcd does not answer.
        """
        self._check()
        if self._membership is None:
            return None
        incarnation = self._membership.incarnation
        if incarnation is None or incarnation.is_over(anyio.current_time()):
            raise LeaseExpired(f"the node {self._membership.node.id} has no lease, and runs no actors now")
        return await self._ownership.claim(reference, incarnation)

    def has_room(self, active: int) -> bool:
        """Whether this node may host another actor beside so many, by what it has registered."""
        return self.node is None or self.node.capabilities.has_room(active)

    def lease_of(self, reference: AddressableReference) -> AddressableLease | None:
        """Return the right of this node to host an actor; None where another node owns it, or this one has no lease."""
        lease = self.node_lease
        if lease is None or self.cached_owner(reference) != lease.node_id:
            return None
        return AddressableLease(reference, lease.node_id, lease.expires_at, lease.renew_at)

    def incarnation_of(self, node_id: NodeId) -> int:
        """Return the lease that a node is registered under, as far as it is known here; 0 where it is not."""
        member = self._members.get(node_id)
        return 0 if member is None else member.lease

    def cached_owner(self, reference: AddressableReference) -> NodeId | None:
        """Return the owner if it is known and still a member."""
        return self._ownership.cached(reference)

    def disowned(self, reference: AddressableReference, node_id: NodeId, *, found: NodeId | None = None) -> None:
        """Forget the owner, for it says that it is not."""
        self._ownership.forget(reference)

    def forget(self, reference: AddressableReference) -> None:
        """Ask etcd at the next question for this actor."""
        self._ownership.forget(reference)

    async def release(self, reference: AddressableReference) -> None:
        """Free an actor that this node owns."""
        self._check()
        incarnation = None if self._membership is None else self._membership.incarnation
        if incarnation is not None:
            await self._ownership.release(reference, incarnation)

    def node_status(self, node_id: NodeId, status: NodeStatus) -> None:
        """What a node says by other ways is not heard: etcd knows."""

    def others(self) -> tuple[NodeId, ...]:
        """Nobody has to be told: etcd tells them."""
        return ()

    def subscribe(self, change: NodeChange) -> Callable[[], None]:
        """Have ``change`` called for each node that joins, drains or is gone; return what ends that."""
        return self._subscribers.add(change)

    def __repr__(self) -> str:
        where = "not registered" if self.lease is None else f"lease {self.lease:x}"
        return f"<EtcdNodeResolver of {len(self._members)} nodes, {len(self._ownership)} owners cached, {where}>"


def _check_node(node: NodeInfo | None, namespace: str) -> None:
    if node is None:
        return
    if node.id.namespace != namespace:
        raise ConfigurationError(f"the node {node.id} is not of the namespace {namespace!r}")
    try:
        decode_node(encode_node(node))
    except DecodeError as error:  # the other nodes would leave it out
        raise ConfigurationError(f"the node {node.id} cannot be registered: {error}") from error
