"""A single Raft node starts with a transport that has the three methods of Orbit-RS's trait.

Changed in 0.8.0: `RaftConsensus.start` accepts
0.7.0: rejected
now: a is the leader
"""

import anyio

from orbit_net import orbit_rs as orbit


class Transport:
    async def send_vote_request(self, target, request): ...
    async def send_append_entries(self, target, request): ...
    async def broadcast_heartbeat(self, nodes, request): ...


async def main():
    node = orbit.NodeId("a")
    async with orbit.RaftConsensus(node, [node]) as raft:
        try:
            await raft.start(Transport())
        except orbit.ConfigurationError:
            return "rejected"
        leader = await raft.wait_leader()
        return f"{leader.key} is the leader"


print(anyio.run(main))
