"""A node serves other machines only with security, and one with credentials trusts no local client."""

import socket
import subprocess
import sys
from contextlib import AsyncExitStack

import pytest

from orbit_net.actors import connect
from orbit_net.client import Channel
from orbit_net.errors import ConfigurationError, RpcError
from orbit_net.net import TlsConfig
from orbit_net.node import EmbeddedNode, NodeConfig, OrbitNode
from orbit_net.proto.etcdserverpb import PutRequest
from orbit_net.proto.etcdserverpb.services import KvStub
from orbit_net.proto.orbit.node import DrainRequest
from orbit_net.proto.orbit.node.services import OperatorServiceStub
from orbit_net.security import ClusterSecurity
from orbit_net.server import Server
from support.certificates import HOSTS, Authority
from support.etcd_server import free_ports
from support.timeouts import HANG

pytestmark = pytest.mark.anyio

SECRET = {"secrets": ["a secret only for this test"]}


def orbit_node(listen="127.0.0.1:0", security=None, **node):
    node = {"name": "a", "listen": listen, "data": ":memory:", **node}
    return OrbitNode(NodeConfig.load(environment={}, node=node, directory={"kind": "raft"}, security=security or {}))


@pytest.fixture
def never_listens(monkeypatch):
    async def listen(*arguments, **options):
        raise AssertionError("the node was about to listen")

    monkeypatch.setattr(Server, "listen", listen)
    monkeypatch.setattr(socket, "getaddrinfo", lambda *_, **__: [(0, 0, 0, "", ("192.0.2.1", 1))])


@pytest.mark.parametrize("listen", ["0.0.0.0:1", "[::]:1", "*:1", "192.0.2.1:1", "pod.invalid:1"])
@pytest.mark.parametrize("has_empty_security", [False, True])
async def test_node_without_security_refuses_an_address_beyond_loopback(listen, has_empty_security, never_listens):
    security = ClusterSecurity() if has_empty_security else None
    with pytest.raises(ConfigurationError, match=r"without security.*insecure=True"):
        await EmbeddedNode("a", {"a": "127.0.0.1:1"}, invoke=str, listen=listen, security=security).open()
    section = {"minimum_version": "1.3"} if has_empty_security else None
    with pytest.raises(ConfigurationError, match=r"without security.*node\.insecure"):
        await orbit_node(listen, section, advertise="127.0.0.1:1").open()


INSECURE = """
import anyio
from orbit_net.node import EmbeddedNode, NodeConfig, OrbitNode

async def main():
    node = {"name": "b", "listen": "0.0.0.0:7002", "advertise": "127.0.0.1:7002"}
    config = NodeConfig.load(environment={"ORBIT_NET_NODE_INSECURE": "true"}, node=node)
    async with EmbeddedNode("a", {"a": "127.0.0.1:7001"}, listen="0.0.0.0:7001", insecure=True) as a:
        async with OrbitNode(config) as b:
            print(*a.server.addresses, *b.server.addresses)

anyio.run(main)
"""


@pytest.mark.slow
def test_node_that_is_declared_insecure_listens_beyond_loopback():
    isolated = ["unshare", "--map-root-user", "--net"]
    if sys.platform != "linux" or subprocess.run([*isolated, "true"], check=False).returncode:
        pytest.skip("needs a network namespace")
    ran = subprocess.run([*isolated, sys.executable, "-c", INSECURE], capture_output=True, timeout=HANG, check=True)
    assert ran.stdout.split() == [b"0.0.0.0:7001", b"0.0.0.0:7002"]


async def check_local_client(node, tls, *, is_trusted):
    async with node, Channel(node.address, tls=tls) as channel:
        await node.wait_ready()
        keys, operators = KvStub(channel, timeout=HANG), OperatorServiceStub(channel, timeout=HANG)
        await keys.put(PutRequest(key=b"/mine"))
        for method, request in [(keys.put, PutRequest(key=b"/orbit/x")), (operators.drain, DrainRequest())]:
            if is_trusted:
                await method(request)
            else:
                with pytest.raises(RpcError, match="PERMISSION_DENIED"):
                    await method(request)


@pytest.mark.parametrize(
    ("security", "is_trusted"), [(SECRET, False), ({"trusted": ["192.0.2.0/24"]}, True), (None, True)]
)
async def test_local_client_can_stop_only_a_node_without_a_secret(security, is_trusted):
    await check_local_client(orbit_node(security=security), None, is_trusted=is_trusted)


@pytest.mark.parametrize(
    ("name", "verification", "is_trusted"), [("a", "optional", False), ("web", "optional", True), ("a", "none", True)]
)
async def test_local_client_cannot_stop_a_node_that_verifies_its_own_name(tmp_path, name, verification, is_trusted):
    authority, ca = Authority(), tmp_path / "ca.crt"
    ca.write_bytes(authority.pem)
    files = {key: str(path) for key, path in authority.issue(hosts=[*HOSTS, name]).write(tmp_path).items()}
    node = orbit_node(security={**files, "ca": str(ca), "client_verification": verification})
    await check_local_client(node, TlsConfig(ca=ca), is_trusted=is_trusted)


class Place:
    def __init__(self, reference):
        pass

    async def visit(self):
        return True


TRUSTED = {"trusted": ["127.0.0.0/8"]}


@pytest.mark.slow
@pytest.mark.parametrize("steps", [({}, TRUSTED), (TRUSTED, TRUSTED | SECRET), (TRUSTED | SECRET, SECRET)])
async def test_nodes_one_round_apart_in_the_introduction_of_a_secret_serve_together(steps):
    peers = {name: f"127.0.0.1:{port}" for name, port in zip("ab", free_ports(2), strict=True)}
    async with AsyncExitStack() as stack:
        nodes = []
        for name, security in zip(peers, steps, strict=True):
            own = {"name": name, "data": ":memory:"}
            config = NodeConfig.load(
                environment={}, node=own, peers=peers, directory={"kind": "raft"}, security=security
            )
            nodes.append(OrbitNode(config))
            nodes[-1].register(Place)
            await stack.enter_async_context(nodes[-1])
        for node in nodes:
            await node.wait_ready()
        for address in peers.values():
            async with connect(address) as client:
                for key in "uvwxyz":
                    assert await client.ref("Place", key, timeout=HANG).invoke("visit")
