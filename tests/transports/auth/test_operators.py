"""``trust_loopback``, and the warnings about what clients may do by default."""

from contextlib import AsyncExitStack
from dataclasses import dataclass

import anyio
import pytest

from orbit_net._operations.etcd import guard
from orbit_net.actors import Actor
from orbit_net.cli import main
from orbit_net.client import Channel
from orbit_net.errors import RpcError
from orbit_net.node import NodeConfig, OrbitNode
from orbit_net.proto import etcdserverpb as pb
from orbit_net.proto.etcdserverpb.services import ClusterStub, KvStub, LeaseStub
from orbit_net.security import ClusterSecurity
from support.certificates import HOSTS, Site
from support.etcd_server import free_ports
from support.keyspace_cluster import keyspace_cluster
from support.timeouts import HANG

pytestmark = [pytest.mark.anyio, pytest.mark.slow]

SECRET = "only for this example"


@dataclass
class Count:
    value: int = 0


class Counter(Actor[Count]):
    async def add(self) -> int:
        self.state.value += 1
        return self.state.value


def new_node(name, peers, **security):
    own = {"name": name, "data": ":memory:", "listen": peers.get(name, "127.0.0.1:0")}
    directory, raft = {"kind": "raft", "lease": 30}, {"election_timeout": ["500ms", "1s"]}
    config = NodeConfig.load(environment={}, node=own, peers=peers, directory=directory, raft=raft, security=security)
    node = OrbitNode(config)
    node.register(Counter)
    return node


@pytest.mark.release
@pytest.mark.parametrize(("identity", "names"), [("secret", "a"), ("secret", "ab"), ("certificate", "ab")])
async def test_without_trust_in_loopback_operators_must_authenticate(identity, names, tmp_path, monkeypatch, capsys):
    if identity == "secret":
        monkeypatch.setenv("ORBIT_NET_SECURITY_SECRETS", SECRET)
        security, client, operator = {"secrets": [SECRET]}, ["--plaintext"], ["--as-node", "a"]
    else:
        site = Site(tmp_path)
        certificate, key = map(str, site.authority.issue(hosts=(*HOSTS, *names)).write(tmp_path).values())
        security = {"certificate": certificate, "private_key": key, "ca": str(site.ca)}
        security["client_verification"] = "optional"
        client, operator = ["--cacert", str(site.ca)], ["--cert", certificate, "--key", key]
    ports = zip(names, free_ports(len(names)), strict=True)
    peers = {} if names == "a" else {name: f"127.0.0.1:{port}" for name, port in ports}
    with anyio.fail_after(2 * HANG):
        async with AsyncExitStack() as stack:
            nodes = [new_node(name, peers, trust_loopback=False, **security) for name in names]
            for node in nodes:
                await stack.enter_async_context(node)
            for count, node in enumerate(nodes, 1):
                await node.wait_ready()
                assert await node.actors.actor(Counter, 1).add() == count
            address = nodes[0].address
            drain = ["call", address, "orbit.node.OperatorService/Drain", "-d", "{}"]
            for command in (["backup", address, str(tmp_path / "backup")], drain):
                assert await anyio.to_thread.run_sync(main, [*command, *client]) != 0
                assert "trust_loopback" in "".join(capsys.readouterr())
                assert nodes[0].stage.name == "SERVING"
                assert await anyio.to_thread.run_sync(main, [*command, *client, *operator]) == 0


async def test_unprotected_node_warns_when_a_client_revokes_its_lease(caplog):
    with anyio.fail_after(HANG):
        async with new_node("a", {}, trusted=["192.0.2.0/24"]) as node, Channel(node.address) as channel:
            await node.wait_ready()
            leases = LeaseStub(channel)
            own = await leases.lease_grant(pb.LeaseGrantRequest(ttl=60))
            await leases.lease_revoke(pb.LeaseRevokeRequest(id=own.id))
            assert "directory.protected" not in caplog.text
            request = pb.RangeRequest(key=b"/orbit/default/nodes/", range_end=b"/orbit/default/nodes0")
            [registration] = (await KvStub(channel).range(request)).kvs
            await leases.lease_revoke(pb.LeaseRevokeRequest(id=registration.lease))
            assert "set directory.protected" in caplog.text


@pytest.mark.parametrize(
    ("security", "is_local", "status"),
    [
        (ClusterSecurity(), True, "NOT_FOUND"),
        (ClusterSecurity(), False, "PERMISSION_DENIED"),
        (ClusterSecurity(authorize=lambda _: None), False, "NOT_FOUND"),
        (ClusterSecurity(trust_loopback=False), True, "PERMISSION_DENIED"),
    ],
)
async def test_embedded_key_space_lets_only_operators_change_the_members(security, is_local, status, monkeypatch):
    monkeypatch.setattr(guard, "is_local", lambda peer: is_local)
    async with keyspace_cluster(security=security) as cluster:
        with pytest.raises(RpcError, match=status):
            await ClusterStub(cluster["a"].channel).member_remove(pb.MemberRemoveRequest(id=1))
