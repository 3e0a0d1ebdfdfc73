"""The memory of a node levels off once the history of its key space has reached the limit."""

import gc
import sys
from dataclasses import dataclass

import pytest

from orbit_net._cluster.keyspace import server
from orbit_net._cluster.keyspace.server import Retention
from orbit_net.actors import Actor
from orbit_net.node import NodeConfig, OrbitNode

pytestmark = [pytest.mark.anyio, pytest.mark.slow, pytest.mark.cpython]

HISTORY = 60
"""Revisions. Each call writes three: the actor's owner, its record, and the release."""
CALLS = 100
"""Per measurement, so that each follows several compactions."""


@dataclass
class Count:
    value: int = 0


class Visitor(Actor[Count]):
    async def visit(self) -> None:
        self.state.value += 1
        self.deactivate()


async def blocks_gained(folder, monkeypatch, history):
    """Return the memory blocks that the second half of a run has added."""
    monkeypatch.setattr(server, "Retention", lambda raft, keys, _, size: Retention(raft, keys, history, size))
    node = {"name": "a", "listen": "127.0.0.1:0", "data": str(folder)}
    config = NodeConfig.load(
        environment={}, node=node, directory={"kind": "raft"}, raft={"snapshot_threshold": HISTORY}
    )
    blocks = []
    async with OrbitNode(config) as node:
        node.register(Visitor)
        await node.wait_ready()
        for _ in range(2):
            for number in range(CALLS):
                await node.actors.actor(Visitor, number % 5).visit()
            gc.collect()
            blocks.append(sys.getallocatedblocks())
    return blocks[1] - blocks[0]


async def test_memory_stops_growing_beyond_the_history_limit(tmp_path, monkeypatch):
    unlimited = await blocks_gained(tmp_path / "unlimited", monkeypatch, 10**6)
    limited = await blocks_gained(tmp_path / "limited", monkeypatch, HISTORY)
    assert unlimited > 10 * CALLS
    assert limited < unlimited / 3
