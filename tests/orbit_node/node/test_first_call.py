"""The Raft messages that an actor's first calls cost on three nodes with the built-in key space."""

from contextlib import AsyncExitStack
from statistics import median_low

import anyio
import pytest

from orbit_net._transports.raft.core.raft import RaftCore
from orbit_net._transports.raft.running.driver import Driver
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


async def test_first_call_appends_one_raft_entry_and_that_of_a_further_node_none(monkeypatch):
    async def cost_of(node, key, expected):
        """Return the entries and the messages."""
        messages.clear()
        before = leader.status().last_index
        assert await node.actors.actor(Counter, key).add() == expected
        last = leader.status().last_index
        await until(lambda: set(leader.status().matches.values()) == {last})
        return last - before, len(messages)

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
            messages, receive = [], Driver.receive
            monkeypatch.setattr(RaftCore, "tick", lambda *_: None)  # no heartbeats, and no late commit index
            monkeypatch.setattr(Driver, "receive", lambda self, one: (messages.append(one), receive(self, one)))
            first = [await cost_of(nodes[1], key, 1) for key in range(9)]
            further = [await cost_of(nodes[2], key, 2) for key in range(9)]
            # The median, because the first claim of each node also writes the offset of fencing tokens.
            assert (median_low(first), median_low(further)) == ((1, 4), (0, 0))
            running.cancel()  # a drain would wait for the majority that it ends
