"""Nodes in one process that know each other by certificates: a directory of their own, a node that joins and leaves."""

from contextlib import AsyncExitStack, asynccontextmanager

import anyio
import pytest

from orbit_net._cluster.node.readiness import Stage
from orbit_net.client import Channel
from orbit_net.errors import ConfigurationError, RpcError
from orbit_net.model import NodeId
from orbit_net.net import TlsConfig
from orbit_net.node import NodeConfig, OrbitNode
from orbit_net.proto.orbit.node import DrainRequest, GetReportRequest
from orbit_net.proto.orbit.node.services import OperatorServiceStub
from orbit_net.security import node_uri
from support.bank_node import Counter, Purse, purse
from support.certificates import HOSTS
from support.etcd_server import free_ports
from support.patience import HANG

pytestmark = pytest.mark.anyio


def sections(name, peers, site, tmp_path):
    """Return the configuration of a node, with a certificate of its own."""
    pair = site.authority.issue(name, hosts=(*HOSTS, node_uri(NodeId(name))))
    files = {key: str(path) for key, path in pair.write(tmp_path, name).items()}
    return {
        "node": {"name": name, "data": str(tmp_path / name)},
        "peers": peers,
        "directory": {"kind": "raft", "lease": 30},
        "security": {**files, "ca": str(site.ca), "client_verification": "required"},
        "raft": {"election_timeout": ["500ms", "1s"], "heartbeat_interval": "100ms"},
    }


@asynccontextmanager
async def cluster(names, site, tmp_path):
    """Give the nodes by their names, ready, and what their configurations have in common."""
    peers = {name: f"127.0.0.1:{port}" for name, port in zip(names, free_ports(len(names)), strict=True)}
    async with AsyncExitStack() as stack:
        nodes = {}
        for name in peers:
            node = OrbitNode(NodeConfig.load(environment={}, **sections(name, peers, site, tmp_path)))
            node.register(Counter)
            node.take_part("Purse", Purse())
            nodes[name] = await stack.enter_async_context(node)
        for node in nodes.values():
            await node.wait_ready()
        yield nodes, peers


@pytest.mark.slow
async def test_a_secured_cluster(site, tmp_path):
    """Each part knows the other nodes by their certificates; strangers get in nowhere."""
    with anyio.fail_after(HANG):
        async with cluster("ab", site, tmp_path) as (nodes, _):
            a, b = nodes["a"], nodes["b"]
            for key in ("k1", "k2", "k3", "k4"):
                counts = [await node.actors.proxy(Counter, key).add(1) for node in (a, b)]
                assert counts == [1, 2]
            async for attempt in a.transactions.coordinator.attempts():
                async with attempt as transaction:
                    for number, name in enumerate(("ann", "ben", "cat", "dan")):
                        await transaction.add_operation(purse(name), "change", number)
            async with Channel(a.address, tls=site.for_client()) as channel:
                with pytest.raises(RpcError):
                    await OperatorServiceStub(channel).get_report(GetReportRequest())
            own = TlsConfig(certificate=tmp_path / "b.crt", private_key=tmp_path / "b.key", ca=site.ca)
            async with Channel(a.address, tls=own) as channel:
                operator = OperatorServiceStub(channel)
                report = await operator.get_report(GetReportRequest())
                assert {member.node_id for member in report.members} == {"a", "b"}
                assert {(member.node_id, member.votes) for member in report.raft.members} == {("a", True), ("b", True)}
                await operator.drain(DrainRequest())
            await a.wait_stage(Stage.GONE)
            # A majority of two is both: the cluster stands still now, and b is alive.
            assert b.stage is Stage.SERVING


@pytest.mark.slow
async def test_a_node_that_joins(site, tmp_path):
    """A further node waits until it is added, and has its place then."""
    with anyio.fail_after(HANG):
        async with cluster("a", site, tmp_path) as (nodes, peers):
            peers = {**peers, "b": f"127.0.0.1:{free_ports(1)[0]}"}
            config = sections("b", peers, site, tmp_path)
            config["node"]["joins"] = True
            async with OrbitNode(NodeConfig.load(environment={}, **config)) as late:
                late.register(Counter)
                assert late.raft.get_cluster_nodes() == []
                await nodes["a"].raft.add_node(late.node_id, late.address)
                await late.wait_ready()
                assert late.raft.get_leader() == nodes["a"].node_id
                assert {info.id.key for info in late.directory.nodes} == {"a", "b"}
                await late.drain()


@pytest.mark.slow
async def test_a_port_that_is_taken(site, tmp_path):
    """The error says so, and everything that was open is closed again."""
    with anyio.fail_after(HANG):
        async with cluster("a", site, tmp_path) as (nodes, peers):
            other = tmp_path / "other"
            other.mkdir()
            second = OrbitNode(NodeConfig.load(environment={}, **sections("a", peers, site, other)))
            with pytest.raises(ConfigurationError, match="in use"):
                await second.open()
            assert second.raft.storage.directory == other / "a" / "raft"
            assert nodes["a"].stage is Stage.SERVING
