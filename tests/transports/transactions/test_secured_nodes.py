"""Transactions between nodes that authenticate by certificate, over real connections."""

from contextlib import AsyncExitStack, asynccontextmanager

import pytest

from orbit_net.client import Channel, ConnectionPool
from orbit_net.directory import StaticNodeResolver
from orbit_net.errors import ConfigurationError, RpcError, TransactionAborted
from orbit_net.model import NodeCapabilities, NodeId, NodeInfo
from orbit_net.net import TlsConfig
from orbit_net.proto.orbit.transactions import HealthCheckRequest, TransactionMessageRequest
from orbit_net.proto.orbit.transactions.services import TransactionServiceStub
from orbit_net.security import ClusterSecret, ClusterSecurity
from orbit_net.server import Server
from orbit_net.status import Status
from orbit_net.transactions import (
    GrpcTransactionMessageSender,
    Prepare,
    StateKind,
    TransactionId,
    TransactionMessageConverter,
    TransactionNode,
    TransactionOperation,
)
from support.certificates import Authority
from support.timeouts import HANG
from support.tx_logs import memory_logs
from support.txnet import BankAccount, account, transfer

pytestmark = [pytest.mark.anyio, pytest.mark.once]


class Issuer:
    """One authority, for the nodes of a cluster and for others."""

    def __init__(self, directory):
        self.directory = directory
        self.authority = Authority()
        self.ca = directory / "ca.crt"
        self.ca.write_bytes(self.authority.pem)

    def tls(self, name):
        """Return what somebody shows who has a certificate of that name."""
        pair = self.authority.issue("n", hosts=(name, "127.0.0.1")).write(self.directory, name)
        return TlsConfig(ca=self.ca, client_verification="required", **pair)


@asynccontextmanager
async def cluster(issuer, *names):
    """Give nodes by name, which reach each other; each has its certificate."""
    resolver, nodes = StaticNodeResolver([]), {}
    async with AsyncExitStack() as stack:
        for name in names:
            security = ClusterSecurity(tls=issuer.tls(name))
            node = nodes[name] = TransactionNode(NodeId(name), resolver, security=security, **memory_logs())
            node.register(f"Account-{name}", BankAccount())
            await stack.enter_async_context(node)
            server = await stack.enter_async_context(Server([node.service], tls=security.tls))
            [node.target] = await server.listen("127.0.0.1:0")
            port = int(node.target.rpartition(":")[2])
            resolver.add(NodeInfo(node.node_id, "127.0.0.1", port, NodeCapabilities((f"Account-{name}",))))
        yield nodes


@pytest.mark.slow
async def test_non_member_certificate_from_the_cluster_ca_cannot_send_a_prepare(tmp_path):
    issuer = Issuer(tmp_path)
    async with cluster(issuer, "a", "b") as nodes:
        assert (await transfer(nodes["a"], account("a"), account("b"), 10)).kind is StateKind.COMMITTED
        assert (await transfer(nodes["b"], account("a"), account("b"), 10)).kind is StateKind.COMMITTED
        assert [node.service.gate.refused for node in nodes.values()] == [0, 0]
        prepare = Prepare(TransactionId.generate(NodeId("a")), [TransactionOperation("1", account("b"), "debit", {})])
        request = TransactionMessageRequest(
            sender_node_id="a",
            target_actor_type="Account-b",
            target_actor_key="1",
            message=TransactionMessageConverter.to_proto(prepare),
        )
        async with Channel(nodes["b"].target, tls=issuer.tls("shop")) as channel:
            stub = TransactionServiceStub(channel)
            assert (await stub.transaction_health_check(HealthCheckRequest(), timeout=HANG)).version
            with pytest.raises(RpcError, match="the peer is not authenticated as default:a") as raised:
                await stub.send_transaction_message(request, timeout=HANG)
        assert raised.value.status is Status.PERMISSION_DENIED
        assert nodes["b"].service.gate.refused == 1
        assert [nodes[name].state(account(name))["balance"] for name in "ab"] == [80, 120]


@pytest.mark.slow(all_loops=True)
async def test_coordinator_with_a_certificate_for_another_name_cannot_commit(tmp_path):
    issuer = Issuer(tmp_path)
    async with cluster(issuer, "a", "b") as nodes:
        impostor = ClusterSecurity(tls=issuer.tls("shop"))
        async with TransactionNode(NodeId("a"), nodes["a"].sender.resolver, security=impostor, **memory_logs()) as node:
            with pytest.raises(TransactionAborted, match="the peer is not authenticated as default:a"):
                await transfer(node, account("b"), account("a"), 10)


@pytest.mark.slow
async def test_second_coordinator_with_the_same_id_is_warned_of(tmp_path, caplog):
    issuer = Issuer(tmp_path)
    async with cluster(issuer, "a", "b") as nodes:
        first, security = nodes["a"], ClusterSecurity(tls=issuer.tls("a"))
        async with TransactionNode(NodeId("a"), first.sender.resolver, security=security, **memory_logs()) as second:
            for worker in (first, second, first):  # the first two look like a restart
                assert "its own node ID" not in caplog.text
                assert (await transfer(worker, account("a"), account("b"), 1)).kind is StateKind.COMMITTED
    assert "its own node ID" in caplog.text


def test_transaction_sender_rejects_security_together_with_tls_or_a_pool():
    tls, resolver = TlsConfig(), StaticNodeResolver([])
    security = ClusterSecurity(secret=ClusterSecret("known to all nodes"), tls=tls)
    for make in (GrpcTransactionMessageSender, TransactionNode):
        with pytest.raises(ConfigurationError, match="tls or security, not both"):
            make(NodeId("a"), resolver, tls=tls, security=security)
    with pytest.raises(ConfigurationError, match="security or a pool, not both"):
        GrpcTransactionMessageSender(NodeId("a"), resolver, pool=ConnectionPool(), security=security)
    assert (
        TransactionNode(
            NodeId("a"), resolver, pool=ConnectionPool(), security=security, **memory_logs()
        ).service.exposed
        is None
    )
    assert "change them" in TransactionNode(NodeId("a"), resolver, **memory_logs()).service.exposed
