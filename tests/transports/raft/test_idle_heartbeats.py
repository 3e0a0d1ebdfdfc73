"""An idle group with the nodes' own timing sends fewer heartbeats."""

from dataclasses import replace

import anyio
import pytest

from orbit_net.node import EmbeddedNode
from orbit_net.raft import AppendEntriesRequest
from support.raft_in_memory import A, B, C, ForwardingTransport, Ledger, eventually, memory_cluster

pytestmark = [pytest.mark.anyio, pytest.mark.usefixtures("virtual_time")]


@pytest.mark.parametrize(
    ("changes", "expected"),
    [({}, 4), ({"election_timeout": (2, 4)}, 2), ({"heartbeat_interval": 0.05}, 20)],
    ids=["default", "longer elections", "set by the program"],
)
async def test_heartbeats_of_an_idle_group_in_a_second(changes, expected):
    config, sent = replace(EmbeddedNode.DEFAULT_RAFT, **changes), []
    async with memory_cluster((), transport=ForwardingTransport, config=config) as cluster:
        for node in (A, B, C):
            await cluster.start(node, state_machine=Ledger())
        await anyio.sleep(10)
        await eventually(lambda: not any(raft.catching_up for raft in cluster.nodes.values()))
        cluster.drops = lambda message: sent.append(message) if type(message) is AppendEntriesRequest else None
        await anyio.sleep(10)
        assert len(sent) / 2 / 10 == pytest.approx(expected, rel=0.1)
