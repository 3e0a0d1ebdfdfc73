"""Reads of the directory that need no round of Raft, and are never older than what this node has already seen.

A *serializable* read is served from one member's copy of the keys, so it is a true state of the directory at some past
revision. A node accepts it only if that revision is at least its *floor*: the highest revision in the responses and
watch events about actors that it had received when it sent the read. This is session consistency: a node reads its own
writes, and its reads are monotonic. A read below the floor is discarded, and the caller uses Raft instead.

A first call
------------

Node C calls an actor that hashing gives to B. Then D calls it::

    C  reads: no key                      no Raft
    C  assigns it to B, under B's lease   the one write, revision 41
    B  reads: my lease, revision 41       no Raft; B activates the actor with the token 41 + offset
    D  reads: B                           no Raft; D sends its call to B

Why a stale read is safe
------------------------

*For finding an owner*, it is as good as an entry of the owner cache: a node that receives a call never takes the
sender's word, and forwards the call if it has no claim. After such a detour or a failure, the lookup uses Raft.

*For a claim*, B must know that a key which had its lease at a past revision still has it. Placement writes only absent
keys, so the key would have to be deleted first, and the nodes delete it in two ways:

1. B's lease ends. B stops using a lease before it can expire, and before B revokes it: see ``Incarnation``.
2. B releases the actor. The response to that raises B's floor, and a claim first completes a release whose response was
   lost. So each read that B accepts afterwards includes the deletion::

       B  releases the actor                 revision 42, which is now B's floor
       A  is assigned the actor, and runs it revision 43
       B  reads from a member at 41          "my lease", but below the floor: discarded
       B  reads through Raft                 A's lease: B forwards the call

If a third party deletes the key or revokes the lease, as an operator or a second process of the same name does, B may
still claim the actor at the earlier revision. That equals a linearizable read with a slow response, and the same things
limit it: the end of B's incarnation, and a fencing token that is lower than the next owner's.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, NamedTuple

from orbit_net._cluster.directory.etcd.batcher import Batcher
from orbit_net._cluster.directory.etcd.client import revision_of
from orbit_net._cluster.directory.etcd.fencing import decode_offset
from orbit_net._cluster.directory.etcd.keys import pairs_of, read_serializable
from orbit_net.proto.etcdserverpb.services import KvStub
from orbit_net.proto.mvccpb import KeyValue

if TYPE_CHECKING:
    from collections.abc import Sequence

    from orbit_net._base.aio.tasks import TaskOwner
    from orbit_net._cluster.directory.etcd.client import EtcdClient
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
