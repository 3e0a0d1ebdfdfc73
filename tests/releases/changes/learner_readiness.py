"""A rolling restart asks a node that has no vote whether the next one may be stopped.

Changed in 0.4.0: A node with Raft is ready only once
0.3.0: SERVING
now: NOT_SERVING
"""

import asyncio
import socket

from orbit_net.client import Channel
from orbit_net.node import NodeConfig, OrbitNode
from orbit_net.proto.grpc.health.v1 import HealthCheckRequest
from orbit_net.proto.grpc.health.v1.services import HealthStub

with socket.create_server(("127.0.0.1", 0)) as one, socket.create_server(("127.0.0.1", 0)) as other:
    A, B = (f"127.0.0.1:{each.getsockname()[1]}" for each in (one, other))


def node(name, peers, **keys):
    return OrbitNode(
        NodeConfig.load(environment={}, node={"name": name, "data": name, "raft": True, **keys}, peers=peers)
    )


async def main():
    async with node("a", {"a": A}) as leader, node("b", {"a": A, "b": B}, joins=True) as learner:
        await leader.wait_ready()
        await leader.raft.add_node(learner.node_id, B, learner=True)
        await learner.wait_ready()
        async with Channel(B) as channel:
            print((await HealthStub(channel).check(HealthCheckRequest("readiness"))).status.name)


asyncio.run(main())
