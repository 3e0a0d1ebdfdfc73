"""Reads the actor directory in etcd without consensus, and never returns older data than this node has already seen.

A *serializable* read is served from one etcd member's copy of the keys, without going through Raft. Its result may be
stale, but it is a true state of the directory at some past revision.

To avoid going back in time, each node tracks its *floor*: the highest revision that it has seen in responses and watch
events about actors. Suppose that the floor is 42 when the node sends a read. The node accepts a result of revision 42
or higher. It discards a result of revision 41, and reads again through Raft. This is session consistency: a node reads
its own writes, and its reads are monotonic.

A first call
------------

Node C calls an actor that hashing gives to B. Then D calls it::

    C  reads: no key                      no Raft
    C  assigns it to B, under B's lease   the one write, revision 41
    B  reads: my lease, revision 41       no Raft; B activates the actor with the token 41 + offset
    D  reads: B                           no Raft; D sends its call to B

Why a stale read is safe
------------------------

*Finding an owner.* A stale read may send a call to the wrong node, just as a stale cache entry may. That is harmless:
the node that receives a call checks for itself that it owns the actor, and forwards the call if it does not. After a
forwarded or failed call, the next lookup reads through Raft.

*Claiming an actor.* A node claims an actor just before activating it, and here a stale read needs more care. Suppose
that node B reads that the actor's key is attached to B's lease. That was true at a past revision, and B must know that
it is still true.

It stays true until the key is deleted, because a key is never overwritten. Nodes delete the key in two ways, and B
knows of the deletion in both:

1. B's lease ends, and etcd deletes the keys that are attached to it. B has stopped using the lease by then. B treats
   the lease as ended a little before it can expire (see ``Incarnation``), and also before revoking it.
2. B releases the actor, by deleting the key itself. B does not claim the actor again until etcd has confirmed the
   deletion, and repeats the request if necessary. The confirmation has the revision of the deletion, so B then discards
   any read from an earlier revision::

       B  releases the actor                 revision 42, which is now B's floor
       A  is assigned the actor, and runs it revision 43
       B  reads from a member at 41          "my lease", but below the floor: discarded
       B  reads through Raft                 A's lease: B forwards the call

A stale read is not safe if a third party deletes the actor's key or revokes B's lease. The third party could be an
operator, or a second process with B's name. B might not learn of that deletion, so its floor would stay below the
deletion's revision. B could then accept an older read, and claim an actor that is no longer assigned to B.

Reading through Raft would not remove this risk, because the deletion can also happen while a slow response is on its
way.

Two safeguards limit the harm of such a deletion:

- B stops the actor as soon as it notices the loss of its lease, or that of the actor's key (see :mod:`claims`).
- B's fencing token is lower than the next owner's, so a store can reject B's writes until then.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, NamedTuple

from orbit_net._orbit_node.etcd.batcher import Batcher
from orbit_net._orbit_node.etcd.client import revision_of
from orbit_net._orbit_node.etcd.fencing import decode_offset
from orbit_net._orbit_node.etcd.keys import pairs_of, read_serializable
from orbit_net.proto.etcdserverpb.services import KvStub
from orbit_net.proto.mvccpb import KeyValue

if TYPE_CHECKING:
    from collections.abc import Sequence

    from orbit_net._base.aio.tasks import TaskOwner
    from orbit_net._orbit_node.etcd.client import EtcdClient
    from orbit_net.client import CallOptions, Channel
    from orbit_net.proto.etcdserverpb import TxnRequest, TxnResponse


class Snapshot(NamedTuple):
    """An actor's key, if it has one, and the offset of fencing tokens, both as of ``revision``."""

    pair: KeyValue | None
    revision: int
    offset: int
    offset_revision: int


class DirectorySession:
    """Runs a node's transactions on actors' keys, and keeps the floor for its reads. ``fence`` is the offset's key."""

    def __init__(self, client: EtcdClient, fence: bytes, tasks: TaskOwner) -> None:
        self._client = client
        self._fence = fence
        self._floor = 0
        self._reading = Batcher(tasks, self._read)

    def advance(self, revision: int) -> None:
        """Record that this node has seen a revision."""
        self._floor = max(self._floor, revision)

    def reset(self) -> None:
        """Drop the floor, which a restored directory may not reach for long. Safe only when an incarnation ends."""
        self._floor = 0

    async def transact(self, request: TxnRequest) -> TxnResponse:
        """Run a transaction, and raise the floor to its revision."""
        answer = await self._client.transact(request)
        self.advance(revision_of(answer))
        return answer

    async def read(self, actor: bytes) -> Snapshot | None:
        """Read an actor's key without Raft. Returns None if the member that responds is behind this node."""
        return await self._reading.submit(actor, len(actor))

    async def _read(self, actors: Sequence[bytes]) -> dict[bytes, Snapshot | None]:
        request = read_serializable([*actors, self._fence])

        async def once(channel: Channel, options: CallOptions) -> tuple[int, dict[bytes, KeyValue]]:
            # Return no header. The client would wait until the node's own member has applied its revision, and the
            # leader sends that member the commit index of another node's write only up to two ticks later.
            answer = await KvStub(channel).txn(request, **options)
            return revision_of(answer), pairs_of(answer)

        floor = self._floor  # what arrives during the read is concurrent with it
        revision, found = await self._client.ask(once)
        if revision < floor:
            return dict.fromkeys(actors)
        self.advance(revision)
        stored = found.get(self._fence, KeyValue())
        offset = decode_offset(stored.value)
        return {actor: Snapshot(found.get(actor), revision, offset, stored.mod_revision) for actor in actors}
