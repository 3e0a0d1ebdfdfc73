"""Routes inbound actor invocations to a local actor, or forwards them to the node that owns the actor.

:mod:`call_order` explains how forwarded invocations keep their order.
"""

from __future__ import annotations

import logging
from dataclasses import replace
from functools import partial
from math import inf
from typing import TYPE_CHECKING, Final

import anyio

from orbit_net._actors.actor_stats import emit_reroute, searched
from orbit_net._base.log.rate_limit import OUTAGE, LogRateLimiter
from orbit_net._base.observe.topics import observed
from orbit_net._transports.common.directory.placement import choose
from orbit_net._transports.common.model.message import MAX_DECLINED, MAX_HOPS
from orbit_net._transports.streams.call_order import Forwarding, TrailKey, Trails
from orbit_net._transports.streams.chain import chain_of, free
from orbit_net._transports.streams.connection_service import answer_about
from orbit_net._transports.streams.fault import Fault, rejection
from orbit_net._transports.streams.inbound_request import Received, dropped
from orbit_net._transports.streams.pending_invocation import AwaitedInvocation
from orbit_net.errors import LeaseExpired, OrbitError
from orbit_net.model import Failure, Invocation, InvocationReason, NodeStatus, RoutedUnicast, Unicast

if TYPE_CHECKING:
    from collections.abc import Callable

    from orbit_net._base.aio.tasks import TaskOwner
    from orbit_net._orbit_node.hosting.actor_server import ActorServer
    from orbit_net._orbit_node.routing.handover import Handover
    from orbit_net._transports.common.directory.lookup import Lookup
    from orbit_net._transports.streams.call_order import Trail
    from orbit_net._transports.streams.link_pool import LinkPool
    from orbit_net._transports.streams.reply_to import ReplyTo
    from orbit_net._transports.streams.wire_message import WireMessage
    from orbit_net.directory import ActorClaim
    from orbit_net.model import AddressableReference, Message, NodeId, Target

_log: Final = logging.getLogger("orbit_net.messaging")

MAX_DELIVERIES: Final = 64
"""Maximum deliveries of one message, counting retries and reroutes. It ends forwarding loops."""

_REPEATED_LOOKUPS: Final = 2
"""Further lookups if one names this node, which cannot take the actor: one for a drain that starts during the first,
and one for a peer that places the actor here before it learns of that. Rejecting instead could reorder invocations."""


def route(here: NodeId, message: Message | WireMessage) -> Target | Failure | None:
    """Return the rest of the route of ``message``, or None if it ends at the node ``here``, or its rejection.

    A route lists the remaining nodes, next hop first; this node is removed from its head. A route that returns to this
    node or lists a node twice is rejected as a loop.
    """
    target = message.target
    if isinstance(target, RoutedUnicast):
        return _along(here, target.targets)
    # A client without a source ID means the node that it called, whatever name it uses; Orbit-RS sends "server". The
    # actor is still routed to its owner.
    if target is None or target.target == here or message.source is None:
        return None
    if message.attempts >= MAX_DELIVERIES:
        return Failure(f"the message did not reach {target.target} in {message.attempts} deliveries")
    return target


def _along(here: NodeId, targets: tuple[NodeId, ...]) -> Target | Failure | None:
    if len(targets) > MAX_HOPS:
        return Failure(f"the route has {len(targets)} nodes; at most {MAX_HOPS} are allowed")
    # Such a route would circulate for ever.
    if len(set(targets)) != len(targets):
        return Failure("the route names a node twice, which is a loop")
    rest = targets[1:] if targets[0] == here else targets
    if not rest:
        return None
    if here in rest:
        return Failure(f"the route comes back to {here}, which is a loop")
    return RoutedUnicast(rest) if len(rest) > 1 else Unicast(rest[0])


def _retries(reply_to: ReplyTo) -> bool:
    """Return whether the sender is a node or a cluster client, which retries a rejected invocation."""
    return isinstance(reply_to, Received) and reply_to.source is not None


class OwnerSearch:
    """The invocations of one actor that wait for a directory lookup, in arrival order with their attempt counts.

    ``declined`` are the nodes that have forwarded the first one. ``is_expected`` is whether its sender has chosen this
    node by a directory lookup, as a node does and a client does not.
    """

    __slots__ = ("declined", "is_expected", "waiting")

    def __init__(self, declined: tuple[NodeId, ...], *, is_expected: bool) -> None:
        self.declined = declined
        self.is_expected = is_expected
        self.waiting: list[tuple[Invocation, ReplyTo, int]] = []

    def add(self, invocation: Invocation, reply_to: ReplyTo, attempts: int) -> None:
        """Append an invocation."""
        if isinstance(reply_to, Received):
            reply_to.keeper = self
        self.waiting.append((invocation, reply_to, attempts))

    def let_go(self) -> None:
        """Drop the abandoned invocations."""
        waiting, self.waiting = self.waiting, [one for one in self.waiting if one[1].wanted]
        for _, reply_to, _ in waiting:
            if not reply_to.wanted:
                dropped(reply_to)

    def __repr__(self) -> str:
        return f"<OwnerSearch: {len(self.waiting)} invocations>"


class InvocationRouter:
    """Passes invocations to the local ``actors`` or forwards them over ``links``, according to ``directory``.

    ``status`` is the node's status. ``timeout`` limits each lookup, and each forwarded call whose sender has not
    specified a timeout, in seconds.
    """

    def __init__(
        self,
        node_id: NodeId,
        directory: Lookup,
        links: LinkPool,
        actors: ActorServer,
        handover: Handover,
        tasks: TaskOwner,
        *,
        timeout: float,
    ) -> None:
        self.status = NodeStatus.ACTIVE
        self.unresolved: dict[AddressableReference, OwnerSearch] = {}
        """The pending lookups, by actor."""
        self.withdrawn: frozenset[str] = frozenset()
        """The actor types that this node leaves to its peers, because it cannot use its state store."""
        self.unreachable: frozenset[str] = frozenset()
        """The actor types that this node leaves to its peers, because they cannot connect to it."""
        self.lookup_rejection: Callable[[float, int], str | None] | None = None
        """Given an invocation's deadline and earlier attempts, returns why it must not wait for a lookup, or None."""
        self._node_id = node_id
        self._lookup = directory
        self._links = links
        self._actors = actors
        self._handover = handover
        self._tasks = tasks
        self._timeout = timeout
        self._gate = LogRateLimiter(OUTAGE)
        self._trails = Trails(node_id, links.timers)
        self._unlinked: dict[NodeId, list[Forwarding]] = {}
        """The invocations that wait for the address of a peer, in order. The sessions' limits bound them."""

    def _accepts(self, reference: AddressableReference) -> bool:
        """Whether a new activation is accepted: the node is active, has capacity, and has not withdrawn the type."""
        return (
            self.status is NodeStatus.ACTIVE
            and not self._actors.full
            and reference.addressable_type not in self.withdrawn
            and reference.addressable_type not in self.unreachable
            and self._lookup.has_room(len(self._actors))
        )

    def may_activate(self, reference: AddressableReference) -> bool:
        """Whether an actor that the directory's cache gives to this node may be activated without any request."""
        return self._accepts(reference) and not self._lookup.leased and self._handover.is_clear(reference)

    def _rejection_reason(self, reference: AddressableReference) -> str:
        if self.status is not NodeStatus.ACTIVE:
            why = "is shutting down"
        elif reference.addressable_type in self.unreachable:
            why = "cannot be reached by its peers"
        else:
            why = "cannot use its state store" if reference.addressable_type in self.withdrawn else "is at capacity"
        return f"the node {self._node_id} {why}, and no other node accepts the actor"

    def receive(self, message: WireMessage, received: Received) -> None:
        """Deliver, forward or reject a message from a peer. Never blocks."""
        node_id, lookup, invocation, lease = self._node_id, self._lookup, message.content, received.lease
        if not isinstance(invocation, Invocation):
            answer_about(node_id, message, received)
        elif isinstance(rest := route(node_id, message), Failure):
            received.answer(rest)
        elif rest is not None:
            self._send_on(invocation, received, rest, attempts=message.attempts, lease=lease)
        elif lease != 0 and lookup.leased and lease != lookup.incarnation_of(node_id):
            received.answer(Failure(f"the invocation is addressed to another incarnation of {node_id}"))
        else:
            self.deliver(invocation, received, message.attempts, message.source)

    def deliver_local(self, invocation: Invocation, reply_to: ReplyTo, is_owner: bool) -> None:
        """Deliver a local caller's invocation.

        Either the directory has just named this node (``is_owner``), or the invocation follows earlier ones.
        """
        reference = invocation.reference
        has_trail = self._trails and self._key_of(invocation, reply_to, 0) in self._trails
        if not has_trail and (
            self._actors.hosts(reference)
            or (is_owner and reference not in self.unresolved and self.may_activate(reference))
        ):
            self._actors.submit(invocation, reply_to)
        else:
            with free():  # the directory lookup may outlive the caller
                self.deliver(invocation, reply_to)

    def deliver(
        self, invocation: Invocation, reply_to: ReplyTo, attempts: int = 0, source: NodeId | None = None
    ) -> None:
        """Deliver an invocation to its actor, locally or on the owning node. Never blocks."""
        reference = invocation.reference
        if self._trails and self._follow(invocation, reply_to, attempts):
            return
        if self._actors.hosts(reference):
            self._actors.submit(invocation, reply_to)
            return
        for node in invocation.declined:
            self._lookup.disowned(reference, node, found=self._node_id)
        # Preserve the order of one actor's invocations: queue behind a pending lookup, even if the owner is now cached.
        waiting = self.unresolved.get(reference)
        if waiting is not None:
            if not self._rejects_lookup(invocation, reply_to, attempts):
                waiting.add(invocation, reply_to, attempts)
            return
        owner = self._lookup.cached_owner(reference)
        if owner is not None and source is not None and invocation.reason is InvocationReason.REROUTED:
            owner = self._owner_after_reroute(reference, owner, source)
        if not self._tasks.running:
            reply_to.answer(Failure("the node is not running"))
        # The cache is good enough for forwarding, but not for activating: another node may own the actor by now.
        elif owner is None or (owner == self._node_id and not self.may_activate(reference)):
            if self._rejects_lookup(invocation, reply_to, attempts):
                return
            is_expected = not isinstance(reply_to, Received) or reply_to.lease != 0
            waiting = self.unresolved[reference] = OwnerSearch(invocation.declined, is_expected=is_expected)
            waiting.add(invocation, reply_to, attempts)
            self._tasks.start_soon(self._resolve, invocation)
        else:
            self._give(owner, None, invocation, reply_to, attempts)

    def _owner_after_reroute(self, reference: AddressableReference, cached: NodeId, source: NodeId) -> NodeId | None:
        """Return the next node of an invocation that ``source`` has forwarded, or None if that takes a lookup.

        Stale caches can form a loop, and a static directory has no shared record that would correct them. There, each
        further hop must make progress: it leads to a node that the hash ranks higher, or adds this one to ``declined``.
        """
        here, lookup = self._node_id, self._lookup
        owner: NodeId | None = cached
        if cached == source:
            lookup.disowned(reference, cached)
            owner = lookup.cached_owner(reference)
        if owner is None or owner == here or here not in lookup.candidates(reference):
            return owner
        if not self._accepts(reference):
            return None
        if choose(reference, (here, owner)) == here:
            # This node once declined the actor. If a peer still hosts it, the handover finds that peer.
            lookup.disowned(reference, owner, found=here)
            return lookup.cached_owner(reference)
        return owner

    def _rejects_lookup(self, invocation: Invocation, reply_to: ReplyTo, attempts: int) -> bool:
        """Reject an invocation that must not wait for a lookup, and return whether it was rejected."""
        if self.lookup_rejection is None or not _retries(reply_to):
            return False
        reason = self.lookup_rejection(reply_to.until, attempts)
        if reason is not None:
            self._reject(invocation, reply_to, attempts, rejection(Fault.NOT_JOINED, reason, self._node_id))
        return reason is not None

    def reject_unresolved(self, reason: str) -> None:
        """Reject the invocations that wait for a lookup, if their senders can retry on another node."""
        failure = rejection(Fault.NOT_JOINED, reason, self._node_id)
        for search in list(self.unresolved.values()):
            rejected = [one for one in search.waiting if _retries(one[1])]
            search.waiting = [one for one in search.waiting if not _retries(one[1])]
            for invocation, reply_to, attempts in rejected:
                self._reject(invocation, reply_to, attempts, failure)

    def discard_trails(self, node: NodeId) -> None:
        """Let later invocations overtake those that were forwarded to a failed node."""
        self._trails.discard_to(node)

    def _key_of(self, invocation: Invocation, reply_to: ReplyTo, attempts: int) -> TrailKey:
        sender = reply_to.source if isinstance(reply_to, Received) else self._node_id
        return TrailKey(invocation.reference, sender, attempts, invocation.declined)

    def _follow(self, invocation: Invocation, reply_to: ReplyTo, attempts: int) -> bool:
        """Treat an invocation like the earlier ones of its sender that were forwarded; return False if none was."""
        trail = self._trails.get(self._key_of(invocation, reply_to, attempts))
        if trail is None:
            return False
        if trail.rejection is not None:
            reply_to.answer(trail.rejection)
            return True
        self._give(trail.next_hop, None, invocation, reply_to, attempts, trail.declined, trail.reason)
        return True

    def _reject(self, invocation: Invocation, reply_to: ReplyTo, attempts: int, failure: Failure) -> None:
        """Reject an invocation that cannot be routed, and those that its sender has already sent behind it."""
        trail = self._trails.of(self._key_of(invocation, reply_to, attempts))
        self._trails.interrupt(trail, failure)
        reply_to.answer(failure)

    def _give(
        self,
        owner: NodeId,
        claim: ActorClaim | None,
        invocation: Invocation,
        reply_to: ReplyTo,
        attempts: int,
        declined: tuple[NodeId, ...] | None = None,
        reason: InvocationReason = InvocationReason.REROUTED,
    ) -> None:
        """Submit an invocation here, or forward it with a ``reason`` and, if given, a new ``declined``."""
        if owner == self._node_id:
            self._actors.submit(invocation, reply_to, claim)
        elif attempts >= MAX_DELIVERIES:
            why = f"{invocation.reference} was not found after {attempts} deliveries"
            self._reject(invocation, reply_to, attempts, Failure(why))
        else:
            reference, extra = invocation.reference, {"node": str(self._node_id), "peer": str(owner)}
            _log.debug(
                "forwarding an invocation of %s to %s", reference, owner, extra={"actor": str(reference), **extra}
            )
            if observed.actors is not None:
                emit_reroute(invocation, self._node_id, owner)
            # A local caller's chain must travel with the invocation, as for any remote call.
            caller = reply_to.caller if isinstance(reply_to, AwaitedInvocation) else None
            callers = invocation.callers if caller is None else chain_of(caller)
            declined = invocation.declined if declined is None else declined
            rerouted = replace(invocation, reason=reason, callers=callers, declined=declined)
            lease = self._lookup.incarnation_of(owner)
            trail = self._trails.of(self._key_of(invocation, reply_to, attempts))
            if trail.rejection is not None:  # of an invocation that waited for the same lookup
                reply_to.answer(trail.rejection)
                return
            trail.extend(owner, rerouted)
            self._send_on(rerouted, reply_to, Unicast(owner), attempts=attempts + 1, lease=lease, trail=trail)

    async def _resolve(self, first: Invocation) -> None:
        """Look up an actor's owner, then deliver all waiting invocations in order. ``first`` may be abandoned."""
        reference = first.reference
        reason, owner, claim = "", None, None
        takes = self._accepts(reference)
        declined = tuple(dict.fromkeys((*self.unresolved[reference].declined, self._node_id)))[:MAX_DECLINED]
        try:
            with anyio.fail_after(self._timeout):
                owner, claim = await self._search(first, declined, takes=takes)
                for _ in range(_REPEATED_LOOKUPS):
                    if owner != self._node_id or (takes and self._accepts(reference)):
                        break
                    owner = claim = None
                    takes = self._accepts(reference)
                    owner, claim = await self._search(first, declined, takes=takes)
        except (OrbitError, TimeoutError) as error:
            reason = str(error) or "the directory lookup timed out; check that a majority of its nodes is running"
            if isinstance(error, LeaseExpired):
                self._refuse(reference, error)
            elif not takes:
                reason = f"{self._rejection_reason(reference)}: {reason}"
        finally:
            waiting = self.unresolved.pop(reference).waiting
            if owner is None:
                for invocation, reply_to, attempts in waiting:
                    self._reject(invocation, reply_to, attempts, Failure(reason or "the node has stopped"))
                waiting = []
        # Capacity that appeared during the lookup does not count, because no claim was acquired.
        if owner == self._node_id and not (takes and self._accepts(reference)):
            owner, reason = None, self._rejection_reason(reference)
        for invocation, reply_to, attempts in waiting:
            if owner is None:
                self._reject(invocation, reply_to, attempts, Failure(reason))
            elif takes and owner != self._node_id and self._lookup.cached_owner(reference) == self._node_id:
                # A peer still hosts an actor of this node. Marked as rerouted, the invocation would make that peer
                # believe that this node has declined the actor.
                self._give(owner, claim, invocation, reply_to, attempts, (), InvocationReason.INVOCATION)
            elif takes:
                self._give(owner, claim, invocation, reply_to, attempts)
            else:
                self._give(owner, claim, invocation, reply_to, attempts, declined)
        if self._actors.hosts(reference):
            self._handover.activated(reference)
        elif claim is not None:
            await self._lookup.release(reference)  # no invocation activated the actor, so nothing else would release it

    async def _search(
        self, first: Invocation, declined: tuple[NodeId, ...], *, takes: bool
    ) -> tuple[NodeId, ActorClaim | None]:
        """Run one lookup, which places the actor on another node unless this one ``takes`` it."""
        reference = first.reference
        search = partial(self._find, reference) if takes else partial(self._find_elsewhere, reference, declined)
        if observed.directory is None:
            return await search()
        return await searched(first, search)

    async def _find(self, reference: AddressableReference) -> tuple[NodeId, ActorClaim | None]:
        """Return an actor's owner, with the claim if that is this node. Raises :class:`OrbitError`."""
        if not self._lookup.leased:
            owner = await self._lookup.resolve_addressable(reference)
            if owner == self._node_id:
                owner = await self._handover.acquire(reference)
            if owner == self._node_id:
                owner = self._lookup.cached_owner(reference) or owner  # a node may have returned meanwhile
            return owner, None
        # The sender has usually placed the actor here already, so try the claim first.
        claim = await self._lookup.claim(reference, is_expected=self.unresolved[reference].is_expected)
        if claim is None:
            owner = await self._lookup.resolve_addressable(reference)
            if owner != self._node_id:
                return owner, None
            claim = await self._lookup.claim(reference)
        if claim is None:
            raise LeaseExpired(f"the actor is assigned to {self._node_id}, but not under this node's current lease")
        self._gate.reset()
        return self._node_id, claim

    async def _find_elsewhere(
        self, reference: AddressableReference, declined: tuple[NodeId, ...]
    ) -> tuple[NodeId, ActorClaim | None]:
        return await self._lookup.resolve_elsewhere(reference, declined), None

    def _refuse(self, reference: AddressableReference, reason: LeaseExpired) -> None:
        """Log why an actor cannot be activated, at most once a minute."""
        text = "cannot activate %s: %s. Its callers retry elsewhere; if this persists, check the directory"
        extra = {"actor": str(reference), "node": str(self._node_id)}
        _log.log(self._gate.level(anyio.current_time()), text, reference, reason, extra=extra)

    def _send_on(
        self,
        invocation: Invocation,
        reply_to: ReplyTo,
        target: Target,
        *,
        attempts: int,
        lease: int,
        trail: Trail | None = None,
    ) -> None:
        """Forward an invocation to the first node of ``target``, and relay its response. Never blocks."""
        node = target.targets[0] if isinstance(target, RoutedUnicast) else target.target
        until = reply_to.until
        if until == inf and not isinstance(reply_to, AwaitedInvocation):  # a local caller may choose to have no limit
            until = anyio.current_time() + self._timeout
        forwarding = Forwarding(invocation, reply_to, until, target, attempts, lease, trail)
        if not reply_to.wanted:  # cancelled during a lookup or a deactivation
            forwarding.drop()
        # Queue behind those that wait for the link, even if a local caller has opened it meanwhile.
        elif self._unlinked and node in self._unlinked:
            self._unlinked[node].append(forwarding)
        elif (link := self._links.get(node)) is not None:
            link.forward(forwarding)
        elif self._tasks.running:
            self._unlinked[node] = [forwarding]
            with free():  # the lookup serves later invocations too
                self._tasks.start_soon(self._open_link, node)
        else:
            forwarding.fail("the node is not running")

    async def _open_link(self, node: NodeId) -> None:
        """Open the link to a peer, then forward all invocations that have waited for it, in order."""
        link, reason = None, f"timed out resolving the address of {node}"
        try:
            with anyio.move_on_after(self._timeout):
                link = await self._links.open(node)
        except OrbitError as error:
            reason = str(error)
        finally:
            now = self._links.timers.now()
            for forwarding in self._unlinked.pop(node):
                if link is None:
                    forwarding.fail(reason)
                elif now < forwarding.until and forwarding.reply_to.wanted:
                    link.forward(forwarding)
                else:
                    forwarding.drop()

    def __repr__(self) -> str:
        return f"<InvocationRouter at {self._node_id}, {len(self.unresolved)} pending lookups>"
