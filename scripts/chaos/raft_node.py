"""A Raft node with injected faults: ``raft_node.py BACKEND NAME DIRECTORY ENTRY CONDITIONS NAME=HOST…``.

``CONDITIONS`` is a comma-separated list of the conditions defined below.
"""

from __future__ import annotations

import logging
import sys
import time
from pathlib import Path

import anyio

sys.path.append(str(Path(__file__).resolve().parents[1]))

from clusters.raft.node import run

from orbit_net._transports.common.wal import LocalFiles, OpenFile
from orbit_net.raft import CoreConfig, DurableStorage, KeyValueStore, RaftConfig

SLOW_DISK, MANY_KEYS, LEASE_READS, REPLACE_DAMAGED = "slow-disk", "many-keys", "lease-reads", "replace-damaged"
SYNC = 0.08
"""Seconds that a slow disk takes for a sync."""
KEYS = 100_000
"""How many the store begins with, the same on every node."""


class SlowFiles(LocalFiles):
    """A disk with slow syncs."""

    def open(self, path: Path, *, create: bool = False) -> OpenFile:
        """Open a file whose syncs are slow."""
        return _SlowFile(super().open(path, create=create))


class _SlowFile:
    def __init__(self, file: OpenFile) -> None:
        self._file = file
        self.size, self.read, self.write = file.size, file.read, file.write
        self.truncate, self.close = file.truncate, file.close

    def sync(self) -> None:
        time.sleep(SYNC)
        self._file.sync()


def main() -> None:
    """Serve until killed."""
    backend, name, directory, entry, given, *others = sys.argv[1:]
    conditions = given.split(",")
    storage = DurableStorage(
        directory,
        replace_damaged=REPLACE_DAMAGED in conditions,
        files=SlowFiles() if SLOW_DISK in conditions else None,
    )
    store = KeyValueStore()
    if MANY_KEYS in conditions:
        for number in range(KEYS):
            store.values[f"old-{number}"] = f"a value that has been there for a long time: {number}"
    config = RaftConfig(core=CoreConfig(lease_reads=LEASE_READS in conditions))
    hosts = dict(other.split("=") for other in others)
    logging.getLogger("orbit_net").setLevel(logging.CRITICAL)  # injected faults would flood the log
    anyio.run(run, name, hosts, entry, storage, store, config, backend=backend)


if __name__ == "__main__":
    main()
