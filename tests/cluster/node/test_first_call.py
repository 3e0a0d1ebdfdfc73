"""The Raft writes that an actor's first calls cost on three nodes with the built-in key space."""

from contextlib import AsyncExitStack
from statistics import median

import anyio
import pytest

from orbit_net.node import NodeConfig, OrbitNode
from support.etcd_server import free_ports
from support.raftmembers import stand
from support.settle import until
from support.timeouts import HANG

pytestmark = [pytest.mark.anyio, pytest.mark.slow]


class Counter:
    def __init__(self, reference):
        self.value = 0

    async def add(self) -> int:
        self.value += 1
        return self.value


async def test_first_call_appends_one_raft_entry_and_that_of_a_further_node_none():
    async def entries_of(node, key, expected):
        before = leader.status().last_index
        assert await node.actors.actor(Counter, key).add() == expected
        last = leader.status().last_index
        await until(lambda: all(one.raft.status().applied >= last for one in nodes))
        return last - before

    peers = {name: f"127.0.0.1:{port}" for name, port in zip("abc", free_ports(3), strict=True)}
    with anyio.fail_after(HANG) as running:
        async with AsyncExitStack() as stack:
            nodes = []
            for name in peers:
                config = NodeConfig.load(
                    environment={},
                    node={"name": name, "data": ":memory:"},
                    peers=peers,
                    directory={"kind": "raft", "lease": 60},
                    raft={"election_timeout": [100, 200]},
                )
                nodes.append(OrbitNode(config))
                nodes[-1].register(Counter)
                await stack.enter_async_context(nodes[-1])
            leader = nodes[0].raft
            stand(leader)
            await until(lambda: all(len(one.directory.nodes) == 3 for one in nodes))
            first = [await entries_of(nodes[1], key, 1) for key in range(9)]
            further = [await entries_of(nodes[2], key, 2) for key in range(9)]
            # The median, because the first claim of each node also writes the offset of fencing tokens.
            assert (median(first), median(further)) == (1, 0)
            running.cancel()  # a drain would wait for the majority that it ends
