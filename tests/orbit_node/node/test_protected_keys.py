"""``directory.protected``: a client with a token uses the key space, but cannot stop the cluster through it."""

from contextlib import AsyncExitStack, asynccontextmanager
from dataclasses import dataclass, replace
from functools import partial
from itertools import product

import anyio
import pytest

from orbit_net._operations import service as operator_service
from orbit_net._operations.etcd.key_range import bounds, overlaps
from orbit_net._operations.etcd.member_list import number_of
from orbit_net._orbit_node.keyspace.services import protection
from orbit_net.actors import Actor, connect
from orbit_net.cli import main
from orbit_net.client import Channel, ChannelSettings
from orbit_net.errors import ConfigurationError, RpcError
from orbit_net.interceptors import BearerAuthentication, BearerToken
from orbit_net.model import NodeId
from orbit_net.node import NodeConfig, OrbitNode, current_node
from orbit_net.proto import etcdserverpb as pb
from orbit_net.proto.etcdserverpb.services import ClusterStub, KvStub, LeaseStub, MaintenanceStub
from support.certificates import HOSTS, Site
from support.etcd_server import free_ports
from support.settle import until
from support.timeouts import HANG

pytestmark = pytest.mark.anyio

SECRET = {"secrets": ["only for this example"], "trust_loopback": True}
NODES = pb.RangeRequest(key=b"/orbit/default/nodes/", range_end=b"/orbit/default/nodes0")
TOKEN = BearerToken("ann", allow_plaintext=True)
DENIED = r"PERMISSION_DENIED.*directory\.protected"
WARNING = "any client with a token can stop the cluster"


@dataclass
class Count:
    value: int = 0


class Counter(Actor[Count]):
    async def add(self) -> int:
        self.state.value += 1
        return self.state.value


async def verify(token):
    return token if token == "ann" else None


@asynccontextmanager
async def three_nodes(security_of=lambda _: SECRET, protected="abc"):
    peers = {name: f"127.0.0.1:{port}" for name, port in zip("abc", free_ports(3), strict=True)}
    with anyio.fail_after(2 * HANG):
        async with AsyncExitStack() as stack:
            nodes = []
            for name in peers:
                config = NodeConfig.load(
                    environment={},
                    node={"name": name, "data": ":memory:"},
                    peers=peers,
                    directory={"kind": "raft", "lease": 30, "protected": name in protected},
                    raft={"election_timeout": ["500ms", "1s"]},
                    security=security_of(name),
                )
                nodes.append(OrbitNode(config, authenticate=BearerAuthentication(verify)))
                nodes[-1].register(Counter)
                await stack.enter_async_context(nodes[-1])
            for node in nodes:
                await node.wait_ready()
            yield nodes


def lone_node(**directory):
    return NodeConfig.load(
        environment={},
        node={"name": "a", "listen": "127.0.0.1:0", "data": ":memory:"},
        directory={"kind": "raft", **directory},
        security=SECRET,
    )


async def renew(channel, lease):
    return [one.ttl async for one in LeaseStub(channel).lease_keep_alive([pb.LeaseKeepAliveRequest(id=lease)])]


def harmful_calls(channel, registration):
    kv, leases, key, lease = KvStub(channel), LeaseStub(channel), registration.key, registration.lease
    puts = [
        pb.PutRequest(key=key),
        pb.PutRequest(key=key, ignore_lease=True),
        pb.PutRequest(key=b"/orbit/default/nodes/new"),
        pb.PutRequest(key=b"/orbit/default/fence"),
        pb.PutRequest(key=b"/orbit/default:state/format"),
        pb.PutRequest(key=b"mine", lease=lease),
    ]
    deletions = [
        pb.DeleteRangeRequest(key=key),
        pb.DeleteRangeRequest(key=b"\0", range_end=b"\0"),
        pb.DeleteRangeRequest(key=b"/", range_end=b"/orbit/e"),
    ]
    yield from (partial(kv.put, one) for one in puts)
    yield from (partial(kv.delete_range, one) for one in deletions)
    operations = [pb.RequestOp(request_put=one) for one in puts]
    operations += [pb.RequestOp(request_delete_range=one) for one in deletions]
    for operation in operations:
        inner = pb.RequestOp(request_txn=pb.TxnRequest(failure=[operation]))
        yield partial(kv.txn, pb.TxnRequest(success=[operation]))
        yield partial(kv.txn, pb.TxnRequest(success=[inner]))
    yield partial(leases.lease_revoke, pb.LeaseRevokeRequest(id=lease))
    yield partial(leases.lease_revoke, pb.LeaseRevokeRequest(id=lease), metadata={"orbit-sent-on-by": "default:b"})
    yield partial(leases.lease_grant, pb.LeaseGrantRequest(id=lease, ttl=60))
    yield partial(leases.lease_grant, pb.LeaseGrantRequest(id=2**63 - 1, ttl=60))
    yield partial(renew, channel, lease)


async def test_protection_limits_the_cost_of_a_clients_transaction():
    scan = pb.RequestOp(request_range=pb.RangeRequest(key=b"a", range_end=b"b"))
    put = pb.RequestOp(request_put=pb.PutRequest(key=b"z"))
    nested = pb.RequestOp(request_txn=pb.TxnRequest(success=[scan] * 60))
    with anyio.fail_after(HANG):
        async with OrbitNode(lone_node(protected=True)) as node, Channel(node.address) as channel:
            await node.wait_ready()
            assert (await KvStub(channel).txn(pb.TxnRequest(success=[scan] * 127 + [put]))).succeeded
            with pytest.raises(RpcError, match=r"RESOURCE_EXHAUSTED.*visit more than 500000 keys"):
                await KvStub(channel).txn(pb.TxnRequest(success=[nested] * 60 + [put]))


async def use_own_keys(channel, chosen_id):
    kv, leases = KvStub(channel), LeaseStub(channel)
    for wanted in (0, chosen_id):
        lease = (await leases.lease_grant(pb.LeaseGrantRequest(id=wanted, ttl=60))).id
        await kv.put(pb.PutRequest(key=b"/orbit", lease=lease))
        await kv.txn(pb.TxnRequest(success=[pb.RequestOp(request_put=pb.PutRequest(key=b"/orbit0", lease=lease))]))
        assert await renew(channel, lease) == [60]
        assert (await kv.delete_range(pb.DeleteRangeRequest(key=b"/", range_end=b"/orbit/"))).deleted == 1
        await leases.lease_revoke(pb.LeaseRevokeRequest(id=lease))


@pytest.mark.release
@pytest.mark.parametrize("identity", ["secret", "certificate"])
async def test_client_with_a_token_changes_its_own_keys_and_leases_but_not_the_clusters(identity, tmp_path, caplog):
    site = Site(tmp_path)

    def security_of(name):
        if identity == "secret":
            return SECRET
        files = site.authority.issue(hosts=(*HOSTS, name)).write(tmp_path, name)
        paths = {key: str(at) for key, at in {**files, "ca": site.ca}.items()}
        return {"client_verification": "required", "trust_loopback": True, **paths}

    tls = None if identity == "secret" else site.with_certificate()
    async with three_nodes(security_of) as nodes:
        for number, node in enumerate(nodes, 1):  # the leader and both followers
            async with Channel(node.address, tls=tls, interceptors=[TOKEN]) as channel:
                before = (await KvStub(channel).range(NODES)).kvs
                for call in harmful_calls(channel, before[0]):
                    with pytest.raises(RpcError, match=DENIED):
                        await call()
                await use_own_keys(channel, number)
                after = (await KvStub(channel).range(NODES)).kvs
                assert [one.lease for one in after] == [one.lease for one in before]
                assert len(after) == 3
        async with connect([node.address for node in nodes], tls=tls, interceptors=[TOKEN]) as cluster:
            assert [await cluster.actor(Counter, key).add() for key in range(8)] == [1] * 8
            await nodes[2].drain()
            assert [await cluster.actor(Counter, key).add() for key in range(8)] == [2] * 8
    assert "lost its lease" not in caplog.text
    assert WARNING not in caplog.text


@pytest.mark.release
async def test_lease_of_a_node_that_is_not_protected_yet_is_protected_on_the_others(caplog):
    async with three_nodes(protected="a") as nodes, Channel(nodes[0].address, interceptors=[TOKEN]) as channel:
        registrations = (await KvStub(channel).range(NODES)).kvs
        assert len(registrations) == 3
        for one in registrations:
            with pytest.raises(RpcError, match=DENIED):
                await LeaseStub(channel).lease_revoke(pb.LeaseRevokeRequest(id=one.lease))
    assert caplog.text.count(WARNING) == 2


@pytest.mark.release
async def test_only_an_operator_compacts_or_moves_the_leader_and_may_do_so_through_a_follower(monkeypatch):
    async with three_nodes() as nodes:
        follower = next(node for node in nodes if not node.raft.is_leader())
        with monkeypatch.context() as patch:
            patch.setattr(operator_service, "is_local", lambda peer: False)
            async with Channel(follower.address, interceptors=[TOKEN]) as channel:
                with pytest.raises(RpcError, match=DENIED):
                    await KvStub(channel).compact(pb.CompactionRequest(revision=2))
                with pytest.raises(RpcError, match=DENIED):
                    await MaintenanceStub(channel).move_leader(pb.MoveLeaderRequest(target_id=1))
        async with Channel(follower.address, interceptors=[TOKEN]) as channel:
            await KvStub(channel).compact(pb.CompactionRequest(revision=2))
        # The command line is on the follower's machine.
        monkeypatch.setattr(operator_service, "is_local", lambda peer: current_node() is follower)
        arguments = ["move-leader", "--plaintext", "-H", "authorization: Bearer ann", follower.address]
        assert await anyio.to_thread.run_sync(main, [*arguments, follower.node_id.key]) == 0
        await until(follower.raft.is_leader)


@pytest.mark.release
async def test_removed_node_keeps_its_lease_to_hand_over_its_actors():
    async with three_nodes() as nodes:
        removed = next(node for node in nodes if not node.raft.is_leader())
        other = next(node for node in nodes if node is not removed)
        await until(lambda: len(other.directory.nodes) == 3)
        async with Channel(other.address, interceptors=[TOKEN]) as channel:
            await ClusterStub(channel).member_remove(pb.MemberRemoveRequest(id=number_of(removed.node_id)))
        as_removed = removed.config.security.introduced(removed.node_id, ChannelSettings())
        async with Channel(other.address, settings=as_removed) as channel:
            assert await renew(channel, removed.directory._membership.incarnation.lease) == [30]


@pytest.mark.release
async def test_new_node_registers_once_it_has_been_added():
    async with three_nodes() as nodes:
        [port] = free_ports(1)
        config = replace(
            nodes[0].config,
            node=replace(nodes[0].config.node, name="d", joins=True),
            peers={**nodes[0].config.peers, "d": f"127.0.0.1:{port}"},
        )
        async with OrbitNode(config) as new, Channel(nodes[0].address, interceptors=[TOKEN]) as channel:
            await ClusterStub(channel).member_add(pb.MemberAddRequest(peer_ur_ls=[f"http://{new.address}"]))
            await new.wait_ready()
            assert (await KvStub(channel).range(NODES)).count == 4


async def test_members_lease_is_protected_before_it_has_a_key_and_members_write_beyond_the_clients_quota(monkeypatch):
    config = lone_node(protected=True)
    as_node = config.security.introduced(NodeId("a"), ChannelSettings())
    async with OrbitNode(config) as node, Channel(node.address) as client:
        await node.wait_ready()
        async with Channel(node.address, settings=as_node) as member:
            lease = (await LeaseStub(member).lease_grant(pb.LeaseGrantRequest(ttl=60))).id
            with pytest.raises(RpcError, match=DENIED):
                await LeaseStub(client).lease_revoke(pb.LeaseRevokeRequest(id=lease))
            monkeypatch.setattr(protection, "_CLIENT_SHARE", 0)
            with pytest.raises(RpcError, match="database space exceeded"):
                await KvStub(client).put(pb.PutRequest(key=b"mine"))
            await KvStub(client).delete_range(pb.DeleteRangeRequest(key=b"mine"))
            await KvStub(member).put(pb.PutRequest(key=b"/orbit/x", lease=lease))


async def test_clients_write_the_clusters_keys_if_protection_is_off():
    async with OrbitNode(lone_node(protected=False)) as node, Channel(node.address) as channel:
        await node.wait_ready()
        [registration] = (await KvStub(channel).range(NODES)).kvs
        await KvStub(channel).put(pb.PutRequest(key=b"/orbit/x", lease=registration.lease))
        await LeaseStub(channel).lease_grant(pb.LeaseGrantRequest(id=2**63 - 1, ttl=60))


async def test_node_that_authenticates_warns_once_unless_its_key_space_is_restricted(caplog):
    config, authenticate = lone_node(protected=False), BearerAuthentication(verify)
    for node, warnings in (
        (OrbitNode(config, authenticate=authenticate), 1),
        (OrbitNode(config), 0),
        (OrbitNode(lone_node(), authenticate=authenticate), 0),
        (OrbitNode(lone_node(kind="static"), authenticate=authenticate), 0),
        (OrbitNode(replace(config, security=replace(config.security, authorize=repr)), authenticate=authenticate), 0),
    ):
        caplog.clear()
        async with node:
            assert caplog.text.count(WARNING) == warnings


async def test_protection_that_could_not_work_is_an_error():
    with pytest.raises(ConfigurationError, match=r"directory\.protected needs \[security\]"):
        OrbitNode(replace(lone_node(protected=True), security=None))
    with pytest.raises(ConfigurationError, match="etcd's roles"):
        lone_node(protected=True, kind="etcd", endpoints=["127.0.0.1:2379"])


def test_range_that_holds_a_key_with_the_prefix_overlaps_it():
    keys = [bytes(key) for length in (1, 2, 3) for key in product(b"\0/0a", repeat=length)]
    for key, range_end in product(keys, [b"", *keys]):
        start, end = bounds(key, range_end)
        if end is None or start < end:
            inside = [one for one in keys if start <= one and (end is None or one < end)]
            assert overlaps(b"a/", key, range_end) == any(one.startswith(b"a/") for one in inside)
