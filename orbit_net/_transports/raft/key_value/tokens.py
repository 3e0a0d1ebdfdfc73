"""The fencing tokens of locks, which keep rising through any restore from a backup.

A token is the log index of the write that took the lock. A restore skips :data:`RESTORED` entries, but a second restore
of one backup arrives at the same index. So a restored group adds an offset, which its first lock derives from the
clock. Its tokens then start at the time in microseconds, and stay below it, since no group writes that fast.
"""

from __future__ import annotations

import time
from typing import TYPE_CHECKING, Final

from orbit_net._transports.raft.system_client import SystemClient

if TYPE_CHECKING:
    from orbit_net._transports.raft.node import RaftNode

RESTORED: Final = 10**12
"""The log index that only a restored or forced group reaches: three years at 10,000 writes a second."""


async def token_for(node: RaftNode, index: int) -> int:
    """Return the token of a write that ``node`` has applied. Raises like a proposal."""
    if index < RESTORED:
        return index
    system = SystemClient(node)
    row = f"tokens/{node.started().core.cluster_id.number}"  # a backup has the rows of other cluster IDs only
    offset = system.table.get(row)
    if offset is None:
        proposed = max(0, time.time_ns() // 1_000 - index)
        offset = await system.write_once(row, str(proposed), node.config.proposal_timeout)
    return index + int(offset)
