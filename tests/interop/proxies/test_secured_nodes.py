"""Nodes with a shared secret behind HAProxy, Caddy and nginx, configured as in the manual."""

import re
from contextlib import AsyncExitStack, asynccontextmanager

import anyio
import pytest

from orbit_net.client import Channel, ChannelSettings
from orbit_net.directory import StaticNodeResolver
from orbit_net.errors import RpcError, TransactionAborted
from orbit_net.health import GrpcHealthService, HealthRegistry, OrbitHealthService
from orbit_net.model import AddressableReference, NodeCapabilities, NodeId, NodeInfo, StringKey
from orbit_net.proto.orbit.consensus import VoteRequestProto
from orbit_net.proto.orbit.consensus.services import RaftConsensusStub
from orbit_net.proto.orbit.shared import HealthCheckRequest
from orbit_net.proto.orbit.shared.services import HealthServiceStub
from orbit_net.raft import (
    GrpcRaftTransport,
    KeyValueStore,
    MemoryStorage,
    RaftConfig,
    RaftConsensus,
    RaftService,
    ReplicatedKeyValue,
)
from orbit_net.security import ClusterSecret, ClusterSecurity
from orbit_net.server import Server
from orbit_net.status import Status
from orbit_net.transactions import TransactionNode
from support.etcd_server import free_ports
from support.proxies import Caddy, HAProxy, Nginx, needs_namespace, running_proxy
from support.settle import until
from support.timeouts import HANG
from support.tx_logs import memory_logs

pytestmark = [pytest.mark.anyio, pytest.mark.slow, pytest.mark.release, needs_namespace]

each_proxy = pytest.mark.parametrize("kind", [HAProxy, Caddy, Nginx])
A, B, C = NodeId("a"), NodeId("b"), NodeId("c")
ANN = AddressableReference("Account", StringKey("ann"))


def secured(site):
    return ClusterSecurity(tls=site.for_client(), secret=ClusterSecret("the secret of the cluster"))


@asynccontextmanager
async def serving(security, service, port, tls=None):
    async with Server([security.service, service, GrpcHealthService(HealthRegistry())], web=True, tls=tls) as server:
        await server.listen(f"127.0.0.1:{port}")
        yield server


class Account:
    def initial(self, actor):
        return 100

    def apply(self, balance, operation):
        return balance - operation.operation_data


class Bank:
    """Makes the coordinator ``a`` and the participant ``b``, which the others reach through a proxy at ``front``."""

    def __init__(self, folder):
        self._folder = folder
        self.front, self.back, self._own = free_ports(3)

    def node(self, name, node_id, security):
        hosts = NodeCapabilities(("Account",))
        nodes = [NodeInfo(A, "localhost", self._own), NodeInfo(B, "localhost", self.front, hosts)]
        options = {"directory": self._folder / name, "security": security}
        node = TransactionNode(node_id, StaticNodeResolver(nodes), **memory_logs(**options))
        if node_id == B:
            node.register("Account", Account())
        return node

    @asynccontextmanager
    async def coordinator(self, site):
        """Run ``a``. It serves too, because a host with a new folder first asks every listed node."""
        security = secured(site)
        async with self.node("a", A, security) as a, serving(security, a.service, self._own, site.for_server()):
            yield a


async def pay(node, amount):
    async with node.coordinator.transaction() as transaction:
        await transaction.add_operation(ANN, "debit", amount)


@each_proxy
@pytest.mark.parametrize("has_tls", [False, True], ids=["plaintext server", "TLS server"])
async def test_only_the_node_with_the_secret_commits(kind, has_tls, site, tmp_path):
    bank, security = Bank(tmp_path), secured(site)
    edits = kind.to_tls_servers if has_tls else ()
    async with (
        bank.node("b", B, security) as b,
        serving(security, b.service, bank.back, site.for_server() if has_tls else None),
        running_proxy(kind, site, f"127.0.0.1:{bank.back}", port=bank.front, edits=edits) as proxy,
        bank.coordinator(site) as a,
        bank.node("outsider", A, ClusterSecurity(tls=site.for_client(), identify=lambda _: B)) as outsider,
    ):
        for _ in range(2):
            for _ in range(4):
                await pay(a, 1)
                with pytest.raises(TransactionAborted, match="not authenticated as default:a"):
                    await pay(outsider, 10)
            await proxy.reload()
        await until(lambda: b.state(ANN) == 92)


@each_proxy
async def test_node_commits_again_after_the_server_behind_the_proxy_has_restarted(kind, site, tmp_path):
    bank = Bank(tmp_path)
    async with AsyncExitStack() as stack:
        a = await stack.enter_async_context(bank.coordinator(site))
        for balance in (99, 98):
            security = secured(site)
            async with bank.node("b", B, security) as b, serving(security, b.service, bank.back):
                if balance == 99:
                    await stack.enter_async_context(
                        running_proxy(kind, site, f"127.0.0.1:{bank.back}", port=bank.front)
                    )
                await pay(a, 1)
                await until(lambda b=b, balance=balance: b.state(ANN) == balance)


@each_proxy
async def test_raft_nodes_replicate_and_reject_a_peer_without_the_secret(kind, site):
    config = RaftConfig(forward=True, election_timeout=(1, 2), proposal_timeout=HANG)
    async with AsyncExitStack() as stack:
        nodes, clients, proxies = [], [], {}
        for node_id, port in zip((A, B, C), free_ports(3), strict=True):
            security, store = secured(site), KeyValueStore()
            options = {"state_machine": store, "storage": MemoryStorage(), "security": security}
            node = await stack.enter_async_context(RaftConsensus(node_id, [A, B, C], config, **options))
            await stack.enter_async_context(serving(security, RaftService(node), port))
            proxies[node_id] = await stack.enter_async_context(running_proxy(kind, site, f"127.0.0.1:{port}"))
            nodes.append(node)
            clients.append(ReplicatedKeyValue(node, store))
        for node in nodes:
            await node.start(GrpcRaftTransport(node.node_id, {one: proxy.target for one, proxy in proxies.items()}))

        for colour, proxy in zip(("green", "red", "blue"), proxies.values(), strict=True):
            await clients[0].put("colour", colour)
            assert [await client.get("colour") for client in clients] == [colour] * 3
            await proxy.reload()
        assert [node.recognition.refused for node in nodes] == [0, 0, 0]

        async with Channel(proxies[A].target, tls=site.for_client()) as channel:
            for name in (B, C):
                with pytest.raises(RpcError, match="not authenticated") as caught:
                    await RaftConsensusStub(channel).request_vote(VoteRequestProto(term=99, candidate_id=str(name)))
                assert caught.value.status is Status.PERMISSION_DENIED


async def test_caddy_does_not_log_the_token_of_a_call_that_fails(site):
    security, [port] = secured(site), free_ports(1)
    settings = security.introduced(A, ChannelSettings())
    async with (
        serving(security, OrbitHealthService(), port) as server,
        running_proxy(Caddy, site, f"127.0.0.1:{port}") as proxy,
        Channel(proxy.target, tls=site.for_client(), settings=settings) as channel,
    ):
        await HealthServiceStub(channel).check(HealthCheckRequest(), timeout=HANG)
        with anyio.fail_after(HANG):
            await server.aclose()
        with pytest.raises(RpcError, match="HTTP status 50"):
            await HealthServiceStub(channel).check(HealthCheckRequest(), metadata={"x-marker": "here"}, timeout=HANG)
        await proxy.logged("X-Marker", 1)
    assert not re.search("orbit-node-token", proxy.log.read_text(), re.IGNORECASE)
