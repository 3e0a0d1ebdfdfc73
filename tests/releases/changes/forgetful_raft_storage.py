"""A Raft node acknowledges a write with its default storage, which forgets that write at a restart.

Changed in 0.8.0: warnings when Raft
0.7.0: silent
now: warned
"""

import logging
from logging.handlers import BufferingHandler

import anyio

from orbit_net import orbit_rs as orbit
from orbit_net.raft import KeyValueStore, ReplicatedKeyValue


async def main():
    node, store = orbit.NodeId("a"), KeyValueStore()
    async with orbit.RaftConsensus(node, [node], state_machine=store) as raft:
        await raft.start(orbit.GrpcRaftTransport(node, {}))
        await raft.wait_leader()
        await ReplicatedKeyValue(raft, store).put("x", 1)


log = BufferingHandler(capacity=100)
logging.getLogger("orbit_net").addHandler(log)
anyio.run(main)
print("warned" if any("storage=" in record.getMessage() for record in log.buffer) else "silent")
