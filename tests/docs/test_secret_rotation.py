"""The runbook's rotation of the cluster's secret, with the values of its table, on three nodes with Raft."""

import re
from dataclasses import dataclass
from pathlib import Path

import anyio
import pytest

from orbit_net.actors import Actor
from orbit_net.client import ConnectionPool
from orbit_net.errors import OrbitError
from orbit_net.model import NodeId
from orbit_net.node import NodeConfig, OrbitNode
from orbit_net.proto.orbit.node import ListActorsRequest
from orbit_net.proto.orbit.node.services import StateServiceStub
from orbit_net.security import ClusterSecret, ClusterSecurity
from support.etcd_server import free_ports
from support.timeouts import HANG

pytestmark = [pytest.mark.anyio, pytest.mark.once, pytest.mark.slow, pytest.mark.release]

RUNBOOK = (Path(__file__).parents[2] / "docs" / "operations" / "runbook.md").read_text("utf-8")
ROUNDS = re.findall(r"^\| \d \| `([A-Z,]+)` \|", RUNBOOK, re.MULTILINE)
OLD, NEW = "the-secret-that-is-retired", "the-secret-that-replaces-it"


@dataclass
class Count:
    value: int = 0


class Counter(Actor[Count]):
    async def add(self) -> int:
        self.state.value += 1
        return self.state.value


class Cluster:
    def __init__(self, tasks, folder):
        self._tasks, self._folder = tasks, folder
        self._stopped = {}
        self.peers = {name: f"127.0.0.1:{port}" for name, port in zip("abc", free_ports(3), strict=True)}
        self.nodes = {}

    async def start(self, name, secrets):
        config = NodeConfig.load(
            environment={"ORBIT_NET_SECURITY_SECRETS": secrets.replace("OLD", OLD).replace("NEW", NEW)},
            node={"name": name, "data": str(self._folder / name)},
            peers=self.peers,
            directory={"kind": "raft", "lease": 30},
            raft={"election_timeout": ["500ms", "1s"]},
            security={"trust_loopback": False},
            drain={"notice": 0},
        )
        self.nodes[name] = OrbitNode(config)
        self.nodes[name].register(Counter)
        self._stopped[name] = anyio.Event()
        await self._tasks.start(self._run, name)

    async def _run(self, name, *, task_status):
        async with self.nodes[name] as node:
            task_status.started()
            await node.run(signals=())
        self._stopped[name].set()

    async def restart(self, name, secrets):
        self.nodes[name].leave()
        await self._stopped[name].wait()
        await self.start(name, secrets)
        await self.nodes[name].wait_ready()


def pool_with(secret):
    return ConnectionPool(authenticate=ClusterSecurity(secret=ClusterSecret(secret)).prover(NodeId("a")))


async def list_actors(pool, address):
    """Make a call that only a member may make."""
    stub = StateServiceStub(await pool.get_connection(address))
    return (await stub.list_actors(ListActorsRequest(), timeout=HANG)).actors


async def test_rotation_keeps_the_cluster_serving_and_shuts_out_connections_of_the_old_secret(tmp_path):
    async with pool_with(OLD) as old, pool_with(NEW) as new, anyio.create_task_group() as tasks:
        cluster = Cluster(tasks, tmp_path)
        for name in cluster.peers:
            await cluster.start(name, "OLD")
        for node in cluster.nodes.values():
            await node.wait_ready()
        count = 0
        for secrets in ROUNDS:
            for name, address in cluster.peers.items():
                if secrets == ROUNDS[-1]:
                    assert await list_actors(old, address)  # this connection is open when the node stops
                await cluster.restart(name, secrets)
                for node in cluster.nodes.values():
                    count += 1
                    assert await node.actors.actor(Counter, "one").add() == count
        for address in cluster.peers.values():
            assert await list_actors(new, address)
            with pytest.raises(OrbitError, match="secret"):
                await list_actors(old, address)
        tasks.cancel_scope.cancel()
