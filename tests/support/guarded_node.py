"""A node that authenticates its clients: ``python -m support.guarded_node NAME FOLDER PEERS``.

It has the built-in key space, the default lease and election timeout, and the service of the isolation benchmark.
"""

import json
import logging
import resource
import sys

import anyio
from benchmarks.isolation.server import new_service

from orbit_net.interceptors import BearerAuthentication
from orbit_net.node import NodeConfig, OrbitNode

TOKEN = "only-for-this-test"
ADDRESS_SPACE = 2 * 2**30
"""Protects the machine, and holds any single request that a node accepts."""


class Tally:
    def __init__(self, reference):
        pass

    async def count(self, items: list) -> int:
        logging.getLogger("test").info("the actor counted %d items", len(items))
        return len(items)


async def verify(token):
    return "client" if token == TOKEN else None


async def serve(name, folder, peers):
    config = NodeConfig.load(
        environment={},
        node={"name": name, "data": folder},
        peers=json.loads(peers),
        directory={"kind": "raft"},
        security={"secrets": ["what the nodes of this test know"]},
        web={"enabled": True},
    )
    async with OrbitNode(config, [new_service()], authenticate=BearerAuthentication(verify)) as node:
        node.register(Tally)
        await node.wait_ready()
        print("ready", flush=True)
        await anyio.sleep_forever()


if __name__ == "__main__":
    resource.setrlimit(resource.RLIMIT_AS, (ADDRESS_SPACE, ADDRESS_SPACE))
    resource.setrlimit(resource.RLIMIT_CORE, (0, 0))
    logging.basicConfig(level=logging.INFO)
    anyio.run(serve, *sys.argv[1:])
