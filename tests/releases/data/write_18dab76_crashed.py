"""Write data-18dab76-crashed.tar.gz: what commit 18dab76 leaves when it is killed. Only runs with that commit.

python write_18dab76_crashed.py FOLDER && tar -czf data-18dab76-crashed.tar.gz -C FOLDER .
"""

import os
import sys
from contextlib import AsyncExitStack
from pathlib import Path

import anyio
from orbit_net.transactions.records import Applied, Decided, Failed, Finished, Pruned, Undone, Voted

from orbit_net import raft
from orbit_net.model import AddressableReference, Int32Key, Int64Key, NodeId, NoKey, StringKey
from orbit_net.raft import DurableStorage, Entry, HardState, Membership, Snapshot, durable
from orbit_net.server import Server
from orbit_net.transactions import SqliteLog, SqliteVoteLog, TransactionId

JOINT = Membership(
    frozenset("ab"), frozenset("d"), frozenset("ac"), frozenset("c"), (("a", "host-a:1"), ("d", "host-d:1"))
)


def entries(term, first, last):
    return [Entry(term, index, b'{"n":%d}' % index, None, 1_000 + index) for index in range(first, last + 1)]


def segments(folder):
    """Several segments, the first ones compacted; overwritten entries; a joint membership; torn writes."""
    storage = DurableStorage(folder)
    storage.load()
    storage.persist(HardState(1, "a"), Snapshot(membership=Membership.of("ac")), ())
    for first in range(1, 30, 5):
        storage.persist(None, None, entries(1, first, first + 4))
    storage.compact(Snapshot(18, 1, Membership.of("ac"), b"line\n" + bytes(range(256))), 14)
    storage.persist(HardState(3, "b"), None, [*entries(2, 24, 26), Entry(2, 27, membership=JOINT)])
    storage.persist(None, None, entries(3, 28, 29))
    last = max(folder.glob("log-*"))
    os.truncate(last, last.stat().st_size - 7)
    (folder / "snapshot.new").write_bytes((folder / "snapshot").read_bytes()[:40])


def installed(folder):
    """A leader's snapshot is stored, and the log that it replaces is not removed yet."""
    storage = DurableStorage(folder)
    storage.load()
    storage.persist(HardState(1), None, entries(1, 1, 9))
    segment = (folder / "log-000000000001").read_bytes()
    storage.persist(HardState(2), Snapshot(7, 2, Membership.of("ab"), b"installed"), ())
    (folder / "log-000000000001").write_bytes(segment)


async def cluster(folder):
    """Three members that have replicated 30 keys."""
    ids = [NodeId(name) for name in "abc"]
    stores = {node: raft.KeyValueStore() for node in ids}
    members, addresses = {}, {}
    async with AsyncExitStack() as stack:
        for node in ids:
            storage, config = DurableStorage(folder / node.key), raft.RaftConfig(snapshot_threshold=20)
            member = raft.RaftConsensus(node, ids, config, state_machine=stores[node], storage=storage)
            members[node] = await stack.enter_async_context(member)
            server = await stack.enter_async_context(Server([raft.RaftService(member)]))
            [addresses[node]] = await server.listen("127.0.0.1:0")
        for node in ids:
            await members[node].start(raft.GrpcRaftTransport(node, addresses))
        leader = await members[ids[0]].wait_leader()
        for number in range(30):
            await raft.ReplicatedKeyValue(members[leader], stores[leader]).put(f"k{number}", number)


def transactions(folder):
    """Every kind of row and key, all of it still in SQLite's write-ahead logs."""
    node = NodeId("n1")
    ids = [TransactionId(f"00000000-0000-4000-8000-{n:012}", node, 1_000 + n) for n in range(7)]
    keys = (StringKey("größe"), Int32Key(-7), Int64Key(2**40), NoKey())
    typed = tuple(AddressableReference("Account", key) for key in keys)
    text, _, _, keyless = typed
    number = AddressableReference("Account", StringKey("-7"))
    decisions, votes = SqliteLog(folder / "decisions.db"), SqliteVoteLog(folder / "votes.db")
    decisions.load()
    decisions.write([Decided(ids[0], typed), Decided(ids[2], typed), Decided(ids[4], (text, number))])
    decisions.write([Finished(ids[0]), Failed(ids[2], "refused"), Decided(ids[6], typed)])
    votes.load()
    votes.write(
        [Voted(text, ids[0], "1"), Applied(text, ids[0]), Voted(keyless, ids[1], "2"), Applied(keyless, ids[1])]
    )
    votes.write([Pruned(node, 1_000), Voted(number, ids[3], "3"), Undone(number, ids[3])])
    votes.write([Voted(text, ids[4], "4"), Voted(number, ids[4], "5"), Voted(keyless, ids[5], "6")])
    return decisions, votes


if __name__ == "__main__":
    root = Path(sys.argv[1])
    anyio.run(cluster, root / "cluster")
    durable._SEGMENT_BYTES = 300
    segments(root / "segments")
    installed(root / "installed")
    still_open = transactions(root / "tx")
    os._exit(0)
