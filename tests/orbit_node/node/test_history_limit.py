"""The memory of a node levels off once the history of its key space has reached the limit."""

import gc
import sys
import tracemalloc
from contextlib import asynccontextmanager
from dataclasses import dataclass
from pathlib import Path
from statistics import fmean

import pytest

from orbit_net import _actors, _orbit_node, _transports
from orbit_net._orbit_node.keyspace import server
from orbit_net._orbit_node.keyspace.server import Retention
from orbit_net.actors import Actor
from orbit_net.node import NodeConfig, OrbitNode

pytestmark = [pytest.mark.anyio, pytest.mark.release, pytest.mark.cpython]

HISTORY = 60
"""Revisions. Each call writes three: the actor's owner, its record, and the release."""
CALLS = 100
"""Per measurement, so that each follows several compactions."""
CYCLE = HISTORY // 3
"""Calls that span a compaction and a snapshot. Memory rises and falls with those, so the mean counts."""
CLUSTER_LAYER = tuple(str(Path(package.__file__).parent) for package in (_actors, _orbit_node, _transports))


@dataclass
class Count:
    value: int = 0


class Visitor(Actor[Count]):
    async def visit(self) -> None:
        self.state.value += 1
        self.deactivate()


@asynccontextmanager
async def traced():
    tracemalloc.start()
    try:
        yield
    finally:
        tracemalloc.stop()


def blocks_in_use():
    """Count the cluster layer's blocks alone: an event loop keeps thousands for cancelled timers, for a while."""
    clear_caches = getattr(sys, "_clear_internal_caches", None) or sys._clear_type_cache
    clear_caches()  # the interpreter keeps up to 4,096 attribute names
    gc.collect()
    files = tracemalloc.take_snapshot().statistics("filename")
    return sum(file.count for file in files if file.traceback[0].filename.startswith(CLUSTER_LAYER))


async def blocks_gained(folder, monkeypatch, history):
    """Return the memory blocks that the second half of a run has added."""
    monkeypatch.setattr(server, "Retention", lambda raft, keys, _, size: Retention(raft, keys, history, size))
    node = {"name": "a", "listen": "127.0.0.1:0", "data": str(folder)}
    config = NodeConfig.load(
        environment={}, node=node, directory={"kind": "raft"}, raft={"snapshot_threshold": HISTORY}
    )
    blocks = []
    async with OrbitNode(config) as node, traced():
        node.register(Visitor)
        await node.wait_ready()
        for _ in range(2):
            samples = []
            for number in range(CALLS):
                await node.actors.actor(Visitor, number % 5).visit()
                if number in range(CALLS - CYCLE, CALLS, 3):
                    samples.append(blocks_in_use())
            blocks.append(fmean(samples))
    return blocks[1] - blocks[0]


async def test_memory_stops_growing_beyond_the_history_limit(tmp_path, monkeypatch):
    unlimited = await blocks_gained(tmp_path / "unlimited", monkeypatch, 10**6)
    limited = await blocks_gained(tmp_path / "limited", monkeypatch, HISTORY)
    assert unlimited > 10 * CALLS
    assert limited < unlimited / 3
