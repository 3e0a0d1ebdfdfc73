"""Logs with fixed content and fixed IDs: every kind of record, before and after a checkpoint.

Run with commit 3c412de, this module wrote tests/releases/data/data-3c412de-checkpoints.tar.gz::

    python stored_logs.py FOLDER && tar -czf data-3c412de-checkpoints.tar.gz -C FOLDER .
"""

import sys
from pathlib import Path
from random import Random

from orbit_net._transports.transactions.core.records import Applied, Decided, Failed, Finished, Pruned, Undone, Voted
from orbit_net.model import AddressableReference, Int32Key, Int64Key, NodeId, NoKey, StringKey
from orbit_net.raft import DurableStorage, Entry, HardState, Membership, Snapshot
from orbit_net.transactions import DiskLog, DiskVoteLog, TransactionId

NODE = NodeId("n1")
IDS = [
    TransactionId(f"00000000-0000-4000-8000-{n:012}", NODE, 1_000 + n, 77, n + 1, n % 2, (("trace", "t"),) * (n % 2))
    for n in range(8)
]
ACTORS = tuple(
    AddressableReference("Account", key) for key in (StringKey("größe"), Int32Key(-7), Int64Key(2**40), NoKey())
)
TEXT, KEYLESS = ACTORS[0], ACTORS[3]
JOINT = Membership(frozenset("ab"), frozenset("d"), frozenset("ac"), frozenset("c"), (("a", "host-a:1"),), 99)
ENTRIES = (Entry(2, 2, b'{"n":2}', None, 1_002), Entry(2, 3, b"", JOINT))
STATE = (b"first piece", bytes(600))  # so many zeros are stored masked


def write_logs(folder, files=None):
    """Write a Raft log into ``folder / "raft"``, and the logs of a transaction node into ``folder / "tx"``."""
    storage = DurableStorage(folder / "raft", files=files, random=Random(1))
    storage.load()
    storage.persist(HardState(1, None, newcomer=True), None, [Entry(1, 1), Entry(1, 2, b'"overwritten"')])
    storage.compact(Snapshot(1, 1, Membership.of("ac"), STATE), 2)
    storage.persist(HardState(2, "b"), None, ENTRIES)
    storage.close()

    decisions = DiskLog(folder / "tx" / "decisions", files=files, random=Random(2))
    decisions.load()
    decisions.write([Decided(IDS[0], ACTORS), Decided(IDS[1], ACTORS), Decided(IDS[2], ACTORS), Failed(IDS[2], "no")])
    decisions.checkpoint()
    decisions.write([Finished(IDS[0]), Decided(IDS[3], (TEXT,))])
    decisions.close()

    votes = DiskVoteLog(folder / "tx" / "votes", files=files, random=Random(3))
    votes.load()
    votes.write([Voted(KEYLESS, IDS[0], "1"), Applied(KEYLESS, IDS[0]), Pruned(NODE, 77, 1)])
    votes.write([Voted(TEXT, IDS[1], "2"), Applied(TEXT, IDS[1]), Voted(TEXT, IDS[3], "3")])
    votes.write([Voted(KEYLESS, IDS[4], None)])
    votes.checkpoint()
    votes.write([Applied(TEXT, IDS[3]), Voted(TEXT, IDS[5], "5"), Undone(TEXT, IDS[5]), Voted(TEXT, IDS[6], "6")])
    votes.close()


if __name__ == "__main__":
    write_logs(Path(sys.argv[1]))
