"""One process of the example in docs/examples/counters, with frequent snapshots.

The arguments are the event loop, ``old`` or ``new``, and the example's own. The old version lacks ``assign``. While the
file ``cut NODE`` exists, Raft's messages from and to that node are lost.
"""

import os
import sys
from dataclasses import replace
from pathlib import Path

import anyio

import orbit_net
from orbit_net.model import NodeId
from orbit_net.raft import GrpcRaftTransport

EXAMPLE = Path(__file__).parents[2] / "docs" / "examples" / "counters"


class PartitionedTransport(GrpcRaftTransport):
    def send(self, message):
        if not any(Path(f"cut {NodeId.parse(end).key}").exists() for end in (message.sender, message.target)):
            super().send(message)


def main(loop, version, *arguments):
    sys.path.insert(0, os.environ.get("EXAMPLE", str(EXAMPLE)))  # that of an earlier release
    import database
    import manage
    import replica

    print("orbit_net", orbit_net.__version__, file=sys.stderr, flush=True)
    if version == "old":
        del database.CHANGES["assign"]
    database.BATCH = 16
    replica.CONFIG = replace(replica.CONFIG, snapshot_threshold=10, election_timeout=(0.4, 0.8))
    replica.GrpcRaftTransport = PartitionedTransport
    anyio.run(manage.main, list(arguments), backend=loop)


if __name__ == "__main__":
    main(*sys.argv[1:])
