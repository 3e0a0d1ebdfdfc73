"""Records in etcd which node owns each actor: placement, the owner cache, and fencing tokens."""

from __future__ import annotations

import time
from typing import TYPE_CHECKING, Final

import anyio
from anyio.lowlevel import checkpoint

from orbit_net._base.aio.gather import gather
from orbit_net._base.lru import BoundedDict
from orbit_net._orbit_node.etcd.batcher import Batcher
from orbit_net._orbit_node.etcd.claims import Claims
from orbit_net._orbit_node.etcd.client import first_pair, keys_of, revision_of
from orbit_net._orbit_node.etcd.fencing import OffsetUpdate, decode_offset, raised_offset, refreshed_offset
from orbit_net._orbit_node.etcd.keys import Assignment, decode_owner, pairs_of, place, read_claims, release
from orbit_net._orbit_node.etcd.session import DirectorySession
from orbit_net._transports.common.directory.incarnation import watched_claim
from orbit_net._transports.common.directory.placement import NO_WAIT, can_host, check_type_names, choose, why_no_host
from orbit_net.errors import AddressableNotFound, RpcError
from orbit_net.model import NodeStatus
from orbit_net.proto.mvccpb import EventEventType, KeyValue
from orbit_net.status import Status

if TYPE_CHECKING:
    from collections.abc import Awaitable, Callable, Collection, Sequence

    from orbit_net._base.aio.tasks import TaskOwner
    from orbit_net._orbit_node.etcd.client import EtcdClient
    from orbit_net._orbit_node.etcd.invalid_values import InvalidValueLog
    from orbit_net._orbit_node.etcd.keys import Keys
    from orbit_net._orbit_node.etcd.roster import Roster
    from orbit_net._orbit_node.etcd.session import Snapshot
    from orbit_net._transports.common.directory.incarnation import ActorClaim, Incarnation
    from orbit_net._transports.common.directory.placement import Placement
    from orbit_net.model import AddressableReference, NodeId
    from orbit_net.proto.mvccpb import Event


_PLACEMENTS: Final = 20
"""Attempts to place an actor while the membership keeps changing."""
_LAST_LOOKUP: Final = 2.0
"""Seconds for which a node that has left asks for an actor that no known node can host. The directory may have stopped
with the other nodes, and Docker kills the process 10 s after its signal."""
_ABSENT: Final = KeyValue()
_SWEEP_BATCH: Final = 64
"""Keys of a lease that are examined concurrently, so that their requests share a transaction."""
_MAX_DOUBTED: Final = 4_096
"""Actors whose next lookup uses Raft. It usually follows within a backoff, and an evicted one risks only a detour."""


class Ownership:
    """Places actors on ``members`` and caches up to ``max_cached`` owners. ``sync`` reloads the members.

    An actor's key is attached to its owner's lease, so it identifies one incarnation of that node, and only that one
    may run the actor. Routing finds and claims actors without Raft; :mod:`session` explains why that is safe.
    """

    def __init__(
        self,
        client: EtcdClient,
        keys: Keys,
        members: Roster,
        sync: Callable[[], Awaitable[object]],
        complaints: InvalidValueLog,
        tasks: TaskOwner,
        *,
        placement: Placement | None,
        max_cached: int,
    ) -> None:
        self.prefer: Callable[[list[NodeId]], list[NodeId]] = list
        """Narrows the possible hosts of a new actor. It may differ between nodes: the first placement wins."""
        self.status = NodeStatus.ACTIVE
        """The status that this node has last set."""
        self._client = client
        self._keys = keys
        self._members = members
        self._sync = sync
        self._complaints = complaints
        self._placement = placement
        self._owners: BoundedDict[AddressableReference, tuple[NodeId, int]] = BoundedDict(max_cached)
        self._doubted: BoundedDict[AddressableReference, None] = BoundedDict(_MAX_DOUBTED)
        self._releases: dict[AddressableReference, int] = {}  # releases whose outcome is unknown
        self._level = 0  # the highest level of fencing tokens that was read
        self._offset_update: OffsetUpdate | None = None  # for the next placement to carry
        self._session = DirectorySession(client, keys.fence, tasks)
        self.claims = Claims(self._session, keys, tasks)
        self._placing = Batcher(tasks, self._assign)
        self._finding = Batcher(tasks, self._find)
        self._claiming = Batcher(tasks, self._read_claims)
        self._releasing = Batcher(tasks, self._delete)

    def __len__(self) -> int:
        return len(self._owners)

    # --- owner cache -----------------------------------------------------------------------------

    def cached(self, reference: AddressableReference) -> NodeId | None:
        """Return the cached owner if it is still registered under the same lease."""
        found = self._owners.get(reference)
        if found is None:
            return None
        owner, lease = found
        member = self._members.get(owner)
        return owner if member is not None and member.lease == lease else None

    def forget(self, reference: AddressableReference) -> None:
        """Evict an actor from the owner cache, and make its next lookup linearizable."""
        self._owners.pop(reference, None)
        self._doubted[reference] = None

    def clear(self) -> None:
        """Clear the owner cache."""
        self._owners.clear()

    def see(self, event: Event, pair: KeyValue) -> None:
        """Update the owner cache and this node's claims from a watch event."""
        self._session.advance(pair.mod_revision)
        reference = self._keys.reference(pair.key)
        if reference is None:
            return
        is_put = event.type is EventEventType.PUT
        self.claims.note_change(reference, pair.mod_revision, pair.lease if is_put else 0)
        if reference not in self._owners:
            return
        owner = decode_owner(pair.value) if is_put else None
        if owner is None:
            del self._owners[reference]
        else:
            self._owners[reference] = owner, pair.lease

    # --- placing ---------------------------------------------------------------------------------

    async def resolve(
        self, reference: AddressableReference, without: Collection[NodeId] = (), *, reads_first: bool = False
    ) -> NodeId:
        """Return an actor's owner. An unowned actor is first placed on a node that is not in ``without``.

        With ``reads_first``, an owner is found without Raft, and may be as stale as a cached one.
        """
        # Retry if the membership changes during a placement.
        for _ in range(_PLACEMENTS):
            owner = self.cached(reference)
            if owner is not None:
                self._owners.move_to_end(reference)
                return owner
            found = await self._place(reference, without, reads_first=reads_first)
            if found is not None:
                self._owners[reference] = found
                self._doubted.pop(reference, None)
                return found[0]
        raise self._nowhere(reference, f"failed to place actor {reference}: the nodes that host its type keep changing")

    def _hosts(self, reference: AddressableReference, without: Collection[NodeId]) -> list[NodeId]:
        infos = [member.info for member in self._members]
        check_type_names(self._placement, reference, infos)
        return [info.id for info in infos if info.id not in without and can_host(info, reference, self._placement)]

    async def _place(
        self, reference: AddressableReference, without: Collection[NodeId], *, reads_first: bool
    ) -> tuple[NodeId, int] | None:
        """Return the owner and its lease, placing the actor if needed. Returns None if the membership has changed."""
        actor, members = self._keys.actor(reference), self._members
        owner = choose(reference, self.prefer(self._hosts(reference, without)))
        member = None if owner is None else members.get(owner)
        if member is None:
            pair = None
            with anyio.move_on_after(_LAST_LOOKUP if self.status is NodeStatus.STOPPED else None):
                pair = await self._finding.submit(actor, len(actor))
            found = self._owner_in(pair, reference)
            if found is None and not self._hosts(reference, without):
                others = [one.info for one in members if one.info.id not in without]
                raise self._nowhere(reference, why_no_host(reference, others))
            return found
        if reads_first and reference not in self._doubted:
            found = await self._read_owner(actor)
            if found is not None:
                return found
        node = self._keys.node(member.info.id)
        assignment = Assignment(actor, str(member.info.id).encode(), member.lease, node, member.revision)
        try:
            conflict = await self._placing.submit(assignment, len(actor) + len(node))
        except RpcError as error:
            if error.status is Status.RESOURCE_EXHAUSTED:
                # Under the alarm NOSPACE etcd rejects every transaction that might write, but it still serves reads.
                found = self._owner_in(first_pair(await self._client.range(actor)), reference)
                if found is not None:
                    return found
            if error.status is not Status.NOT_FOUND:
                raise
            members.gone(member)  # its lease has expired; the watch event will follow
            return None
        # Compare-and-swap: if two nodes place the actor concurrently, one succeeds and the other reads the winner.
        if conflict is None:
            return member.info.id, member.lease
        there, changed = conflict.get(actor), conflict.get(node)
        if there is None and changed is None:
            members.gone(member)
        elif there is None and changed is not None:
            members.see(changed)
        return self._owner_in(there, reference)

    async def _read_owner(self, actor: bytes) -> tuple[NodeId, int] | None:
        """Return the owner and its lease, if a read without Raft shows one that is registered under that lease."""
        snapshot = await self._session.read(actor)
        if snapshot is None:
            return None
        if snapshot.pair is None:
            self._prepare_offset_update(snapshot)
            return None
        owner = decode_owner(snapshot.pair.value)
        member = None if owner is None else self._members.get(owner)
        if member is None or member.lease != snapshot.pair.lease:
            return None
        return member.info.id, member.lease

    def _prepare_offset_update(self, snapshot: Snapshot) -> None:
        """Let the next placement raise the offset of fencing tokens if that is due, which saves its claim a write."""
        if not self._level:  # only a node that has issued tokens applies its clock to them
            return
        offset = refreshed_offset(snapshot.offset, snapshot.revision, now=time.time())
        if offset is not None:
            self._offset_update = OffsetUpdate(self._keys.fence, offset, snapshot.offset_revision)

    async def _find(self, actors: Sequence[bytes]) -> dict[bytes, KeyValue | None]:
        """Return the keys of actors that no known node can host, and reload the members if one has no owner.

        When all nodes have lost their leases, every lookup comes here. Sent singly, they would keep the nodes from
        registering again.
        """
        found = pairs_of(await self._session.transact(read_claims(actors, self._keys.fence)))
        if any(actor not in found for actor in actors):
            await self._sync()  # a node may have joined before its watch event has arrived
        return {actor: found.get(actor) for actor in actors}

    async def _assign(self, assignments: Sequence[Assignment]) -> dict[Assignment, dict[bytes, KeyValue] | None]:
        """Return None for each assignment that was made, and the current keys for each whose own condition failed."""
        results: dict[Assignment, dict[bytes, KeyValue] | None] = {}
        update, self._offset_update = self._offset_update, None
        for _ in range(2):  # the second transaction is without the actors that have an owner
            answer = await self._session.transact(place(assignments, update))
            if answer.succeeded:
                return results | dict.fromkeys(assignments)
            found = pairs_of(answer)
            for one in assignments:
                if one.actor in found or found.get(one.node, _ABSENT).mod_revision != one.revision:
                    results[one] = found
            assignments = [one for one in assignments if one not in results]
            if not assignments:
                break
        return results

    def _owner_in(self, pair: KeyValue | None, reference: AddressableReference) -> tuple[NodeId, int] | None:
        if pair is None:
            return None
        owner = decode_owner(pair.value)
        if owner is None:
            self._complaints.tell(pair, "actor owner", "not a node ID")
            raise self._nowhere(reference, f"the owner of {reference} in etcd is not a valid node ID")
        return owner, pair.lease

    def _nowhere(self, reference: AddressableReference, reason: str) -> AddressableNotFound:
        is_stopping = self.status in (NodeStatus.DRAINING, NodeStatus.STOPPED)
        error = AddressableNotFound(reason + NO_WAIT if is_stopping else reason)
        # After an etcd outage, a lookup can precede the nodes' registration. That is retryable only for a type that has
        # been hosted before. A stopping node does not wait, or nodes that stop together would wait for each other.
        error.retryable = not is_stopping and reference.addressable_type in self._members.types
        return error

    # --- this node's claims ----------------------------------------------------------------------

    async def claim(self, reference: AddressableReference, incarnation: Incarnation) -> ActorClaim | None:
        """Return this node's claim on an actor, or None unless it is assigned to this incarnation.

        Call this only while the actor is not active here.
        """
        with self.claims.attempt(reference):
            return await self._claim(reference, incarnation)

    async def claim_for_routing(
        self, reference: AddressableReference, incarnation: Incarnation, *, is_expected: bool
    ) -> ActorClaim | None:
        """Like :meth:`claim`, but first read without Raft.

        Such a read may miss a recent assignment. So if a lookup has named this node (``is_expected``), Raft confirms
        that there is no claim. Otherwise the caller's lookup follows, and finds that assignment.
        """
        with self.claims.attempt(reference):
            if reference in self._releases:
                return await self._claim(reference, incarnation)
            seen = self._level
            snapshot = await self._session.read(self._keys.actor(reference))
            if snapshot is None:
                return await self._claim(reference, incarnation)
            pair = snapshot.pair
            if pair is None or pair.lease != incarnation.lease:
                return await self._claim(reference, incarnation) if is_expected else None
            if raised_offset(snapshot.offset, snapshot.revision, seen=seen, now=time.time()) is not None:
                return await self._claim(reference, incarnation)
            self._level = max(self._level, snapshot.offset + snapshot.revision)
            return self._hold(reference, incarnation, pair, snapshot.offset)

    async def _claim(self, reference: AddressableReference, incarnation: Incarnation) -> ActorClaim | None:
        # A release whose response was lost may still be applied. It would then free the key of a running actor and
        # allow a second activation. So complete the release first; any key after that is a new one.
        if reference in self._releases:
            await self.release(reference, incarnation)
        actor = self._keys.actor(reference)
        pair, offset = await self._claiming.submit(actor, len(actor))
        if pair is None or pair.lease != incarnation.lease:
            return None
        return self._hold(reference, incarnation, pair, offset)

    def _hold(
        self, reference: AddressableReference, incarnation: Incarnation, pair: KeyValue, offset: int
    ) -> ActorClaim | None:
        key = self.claims.hold(reference, pair.mod_revision, pair.lease)
        return None if key is None else watched_claim(incarnation, offset + pair.mod_revision, key)

    async def _read_claims(self, actors: Sequence[bytes]) -> dict[bytes, tuple[KeyValue | None, int]]:
        """Return each actor's key and the offset of its fencing token, which is raised first if it is too low.

        One transaction reads both: a former owner must not combine its old key with a newer offset.
        """
        seen, fence = self._level, self._keys.fence
        answer = await self._session.transact(read_claims(actors, fence))
        found = pairs_of(answer)
        stored = found.pop(fence, _ABSENT)
        if not found:
            return dict.fromkeys(actors, (None, 0))
        offset = decode_offset(stored.value)
        raised = raised_offset(offset, revision_of(answer), seen=seen, now=time.time())
        if raised is not None:
            request = read_claims(actors, fence, OffsetUpdate(fence, raised, stored.mod_revision))
            answer = await self._session.transact(request)
            found = pairs_of(answer)
            offset = decode_offset(found.get(fence, _ABSENT).value)
        if offset:
            self._level = max(self._level, offset + revision_of(answer))
        return {actor: (found.get(actor), offset) for actor in actors}

    async def claims_are_lost(self) -> bool:
        """Return whether the directory lacks a claim of this node, as it does when it was restored from a backup.

        A backup lacks the end of the history, so it is enough to check the newest claim.
        """
        held = self.claims.held
        if not held:
            return False
        reference, key = max(held.items(), key=lambda item: item[1].revision)
        pair = first_pair(await self._client.range(self._keys.actor(reference)))
        return held.get(reference) is key and (pair is None or pair.mod_revision != key.revision)

    async def release(self, reference: AddressableReference, incarnation: Incarnation) -> None:
        """Release an actor that this node owns."""
        self._owners.pop(reference, None)
        is_known = reference in self.claims.held or reference in self._releases
        if not is_known and await self.claim(reference, incarnation) is None:
            return
        if reference in self.claims.held:
            self._releases[reference] = self.claims.held.pop(reference).revision
        revision = self._releases[reference]
        actor = self._keys.actor(reference)
        await self._releasing.submit((actor, revision), len(actor))
        if self._releases.get(reference) == revision:
            del self._releases[reference]

    async def release_unclaimed(self, incarnation: Incarnation) -> None:
        """Release the actors that are assigned to this incarnation, but that it does not run."""
        keys = await keys_of(self._client, incarnation.lease)
        for start in range(0, len(keys), _SWEEP_BATCH):
            actors = [key for key in keys[start : start + _SWEEP_BATCH] if key.startswith(self._keys.actors)]
            references = [reference for key in actors if (reference := self._keys.reference(key)) is not None]
            unused = [(one, incarnation) for one in references if one not in self.claims.held]
            await (gather(self._release_unclaimed, unused) if unused else checkpoint())

    async def _release_unclaimed(self, reference: AddressableReference, incarnation: Incarnation) -> None:
        actor = self._keys.actor(reference)
        pair, _ = await self._claiming.submit(actor, len(actor))
        if pair is None or pair.lease != incarnation.lease or incarnation.is_over(anyio.current_time()):
            return
        # A call may arrive at any time. A claim that has started keeps the actor. One that starts later finds the
        # release, and completes it first. So there must be no checkpoint between this check and the release.
        if reference not in self.claims.held and reference not in self.claims.attempts:
            self._releases.setdefault(reference, pair.mod_revision)  # an unfinished release keeps its own revision
            await self.release(reference, incarnation)

    async def _delete(self, claims: Sequence[tuple[bytes, int]]) -> dict[tuple[bytes, int], None]:
        """Return the claims that are certainly gone. A changed key keeps the others from being deleted."""
        answer = await self._session.transact(release(claims))
        return dict.fromkeys(claims) if answer.succeeded or len(claims) == 1 else {}

    def renounce(self) -> None:
        """Drop all claims, because their incarnation has ended."""
        self.claims.held.clear()
        self._releases.clear()
        self._session.reset()
