"""The gauges of a node that has stopped do not keep their last values."""

import pytest

from orbit_net._base.observe.actors import NodeChecked, StoreChecked
from orbit_net._base.observe.topics import observed
from orbit_net.errors import StorageError
from orbit_net.node import NodeConfig, OrbitNode
from orbit_net.raft import UserCommand
from orbit_net.telemetry.metrics import Metrics
from support.metric_values import counted
from support.raft_in_memory import A, memory_cluster

pytestmark = pytest.mark.anyio

NODE = (str(A),)


@pytest.mark.usefixtures("virtual_time")
async def test_closed_raft_leader_does_not_lead_and_does_not_miss_a_leader():
    with Metrics() as metrics:
        async with memory_cluster([A]):
            assert counted(metrics, "orbit.raft.leads") == counted(metrics, "orbit.raft.knows_leader") == {NODE: 1}
        assert counted(metrics, "orbit.raft.leads") == counted(metrics, "orbit.raft.apply_lag") == {NODE: 0}
        assert counted(metrics, "orbit.raft.knows_leader") == {}


@pytest.mark.usefixtures("virtual_time")
async def test_failed_raft_leader_does_not_lead_and_misses_a_leader():
    with Metrics() as metrics:
        async with memory_cluster([A]) as cluster:
            cluster.disks[A].full = True
            with pytest.raises(StorageError):
                await cluster.nodes[A].propose(UserCommand(1))
            assert counted(metrics, "orbit.raft.leads") == counted(metrics, "orbit.raft.knows_leader") == {NODE: 0}


@pytest.mark.slow
async def test_closed_node_neither_serves_nor_reports_faults():
    names = ["node.serving", "node.unreachable", "node.failing_peers", "node.missing_voters", "state.store.failing"]
    with Metrics() as metrics:
        async with OrbitNode(NodeConfig.load(node={"name": "a", "listen": "127.0.0.1:0"})) as node:
            await node.wait_ready()
            observed.actors.tell(NodeChecked(str(A), serves=True, unreachable=True, failing_peers=2, missing_voters=1))
            observed.actors.tell(StoreChecked(str(A), "unavailable", False))
            assert all(any(counted(metrics, f"orbit.{name}").values()) for name in names)
        assert not any(any(counted(metrics, f"orbit.{name}").values()) for name in names)
