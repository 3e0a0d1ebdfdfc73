"""``orbit-net top`` of a cluster that is one: three nodes with Raft and actors, of which the leader is lost."""

import re
from contextlib import AsyncExitStack

import anyio
import pytest

from orbit_net.node import NodeConfig, OrbitNode
from support.etcd_server import free_ports
from support.patience import HANG
from support.terminal import Terminal

pytestmark = pytest.mark.anyio


class Account:
    """Counts."""

    def __init__(self, context):
        self.balance = 0

    async def add(self, amount: int) -> int:
        """Return the sum."""
        self.balance += amount
        return self.balance


@pytest.fixture(params=["asyncio"])
def anyio_backend(request):
    """The command is a program of its own, which sees the same whatever the nodes run on."""
    return request.param


@pytest.mark.slow
async def test_a_leader_is_lost():
    """What the screen says is so: who leads, what the actors do, who is gone, and who leads then."""
    peers = {name: f"127.0.0.1:{port}" for name, port in zip("abc", free_ports(3), strict=True)}
    async with AsyncExitStack() as stack:
        nodes = {}
        for name, address in peers.items():
            own = {"name": name, "listen": address, "raft": True, "data": ":memory:"}
            node = OrbitNode(NodeConfig.load(environment={}, node=own, peers=peers))
            node.register(Account)
            stack.push_async_callback(node.aclose)
            nodes[name] = await node.open()
        with anyio.fail_after(HANG):
            for node in nodes.values():
                await node.wait_ready()
        for number in range(9):
            await nodes["a"].actors.ref("Account", f"{number}").invoke("add", amount=1)
        with Terminal("top", "--plaintext", peers["b"], "--interval", "0.2") as terminal:
            await terminal.shows("3 nodes  ·", " in term", "a      serving", "b      serving", "c      serving")
            await terminal.shows("Account       9")
            leader = re.search(r"·  leader (\w) in", terminal.screen)[1]
            await nodes[leader].aclose()
            await terminal.shows(f"{leader}      no answer", "1 not responding", "TROUBLE")
            others = "".join(sorted(set(peers) - {leader}))
            await terminal.reads(rf"1 not responding  ·  leader [{others}] in term")
