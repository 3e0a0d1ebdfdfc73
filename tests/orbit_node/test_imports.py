"""The structure of the package of actors."""

import subprocess
import sys

import pytest

PROGRAM = """
import sys

import anyio

from orbit_net.actors import connect
from orbit_net.node import NodeConfig, OrbitNode


class Counter:
    def __init__(self, reference):
        pass

    async def one(self):
        return 1


async def main():
    node = OrbitNode(NodeConfig.load(node={"name": "a", "listen": "127.0.0.1:0", "data": ":memory:"}))
    node.register(Counter)
    async with node, connect(node.address) as cluster:
        print(await cluster.actor(Counter).one(), [name for name in sys.modules if ".durable" in name])


anyio.run(main)
"""


@pytest.mark.release
@pytest.mark.once
def test_plain_actors_do_not_import_the_durable_package():
    done = subprocess.run([sys.executable, "-c", PROGRAM], capture_output=True, text=True)
    assert done.stdout == "1 []\n", done.stderr
