"""Every connection of the cluster layer notices silence, keeps its server's ping policy, and spares a busy peer."""

import re
from contextlib import AsyncExitStack, asynccontextmanager, suppress
from dataclasses import dataclass
from math import inf
from pathlib import Path

import anyio
import pytest

import orbit_net
from orbit_net._orbit_node.etcd.settings import LocalFirst
from orbit_net._orbit_node.node.store.backend import new_store
from orbit_net._rpc.http2.keepalive import Keepalive, KeepaliveAction, KeepalivePacer, PacedKeepalive
from orbit_net._rpc.transport.connection import Connection
from orbit_net._rpc.transport.delivery import Delivery
from orbit_net._tools.cli.cluster.status import watch_of
from orbit_net._tools.cli.connection import ConnectionOptions
from orbit_net._transports.common.silence import PeerKind, keepalive_for, noticing_silence
from orbit_net.actors import Actor, ActorNode, LinkSettings, connect, transactional
from orbit_net.client import ChannelSettings, KeepaliveSettings, TransportConfig
from orbit_net.directory import EtcdClient, StaticNodeResolver
from orbit_net.errors import ConnectionLost, LeaseExpired, OrbitError
from orbit_net.model import NodeCapabilities, NodeId, NodeInfo
from orbit_net.node import NodeConfig, OrbitNode
from orbit_net.proto.etcdserverpb import PutRequest
from orbit_net.proto.etcdserverpb.services import KvStub
from orbit_net.server import Server
from orbit_net.testing import virtual_time
from orbit_net.transactions import GrpcTransactionMessageSender
from support.cluster import Ledger
from support.etcd_server import free_ports
from support.keyspace_cluster import keyspace_cluster
from support.slow_link import SlowLink, SlowNetwork
from support.timeouts import HANG

pytestmark = pytest.mark.anyio

PACKAGE = Path(orbit_net.__file__).parent
CONNECTIONS = {
    "_transports/streams/link.py": ["Actor links"],
    "_orbit_node/actor_node.py": ["Requests beside the links"],
    "_orbit_node/etcd/client.py": ["Directory", "State in etcd or the key space"],
    "_transports/transactions/claims/client.py": ["Claims"],
    "_orbit_node/homes/directory.py": ["Homes"],
    "_orbit_node/keyspace/server.py": ["Key space forwarding"],
    "_node/group_services.py": ["Key space forwarding"],
    "_actors/client/cluster_client.py": ["`connect()`"],
    "_orbit_node/node/reach/probe.py": ["Probes"],
    "_transports/raft/sending/grpc_transport.py": ["Raft"],
    "_transports/common/postgres/connection.py": ["State in PostgreSQL"],
    "_transports/transactions/sending/grpc_transport.py": ["Transactions"],
    "_transports/streams/link_pool.py": ["Actor links"],
    "_transports/common/postgres/sockets.py": ["State in PostgreSQL"],
}
"""The modules that open connections, and their entries in ``common/silence.py``, which a new one must use."""
OPENS = re.compile(
    r"\b(Channel|ChannelFactory|ConnectionPool|NodeLink|open_socket|connect_tcp|create_connection)\((?!\")"
    r"|(partial|class \w+)\((Channel|ChannelFactory|ConnectionPool)\b"
)
"""A call or a subclass of something that connects. Examples in docstrings have a literal target."""
EAGER = TransportConfig(keep_alive_interval=1, keep_alive_timeout=2)
"""Asks for more pings than any server permits."""


def test_every_module_that_opens_connections_is_listed_with_the_rule_for_silence():
    paths = [
        path
        for package in ("_actors", "_node", "_operations", "_orbit_node", "_transports")
        for path in (PACKAGE / package).rglob("*.py")
    ]
    found = {path.relative_to(PACKAGE).as_posix() for path in paths if OPENS.search(path.read_text("utf-8"))}
    assert found == set(CONNECTIONS)
    listed = (PACKAGE / "_transports/common/silence.py").read_text("utf-8").replace("``", "`")
    assert [row for rows in CONNECTIONS.values() for row in rows if f"\n- {row}:" not in listed] == []


@dataclass
class Count:
    value: int = 0


class Counter(Actor[Count]):
    async def add(self) -> None:
        self.state.value += 1

    @transactional
    async def add_to(self, keys: list[int]) -> None:
        for key in keys:
            await self.actor(Counter, key).add()


@pytest.mark.slow
async def test_every_connection_of_running_nodes_follows_their_transport_settings(tmp_path, monkeypatch):
    keepalives, create = [], Connection.__init__

    def record(self, transport, **options):
        if options["client"]:
            keepalives.append(options["upkeep"].keepalive)
        create(self, transport, **options)

    monkeypatch.setattr(Connection, "__init__", record)
    peers = {name: f"127.0.0.1:{port}" for name, port in zip("ab", free_ports(2), strict=True)}
    transport = {"keep_alive_interval": 17, "keep_alive_timeout": 19, "tcp_keepalive": 23}
    with anyio.fail_after(HANG) as running:
        async with AsyncExitStack() as stack:
            nodes = []
            for name in peers:
                own = {"name": name, "data": str(tmp_path / name)}
                config = NodeConfig.load(node=own, peers=peers, directory={"kind": "raft"}, transport=transport)
                nodes.append(OrbitNode(config))
                nodes[-1].register(Counter)
                await stack.enter_async_context(nodes[-1])
            for node in nodes:
                await node.wait_ready()
            await nodes[0].actors.actor(Counter, "all").add_to(list(range(8)))
            running.cancel()  # a drain would wait for the majority that it ends
    assert {(type(one), one.time, one.timeout, one.tcp_time) for one in keepalives} == {(PacedKeepalive, 17, 19, 23)}


async def test_clients_and_watchers_follow_the_default_transport_settings():
    links = connect("a:1", settings=LinkSettings(timeout=5))._node.settings
    [watched] = watch_of(["a:1"], ConnectionOptions(plaintext=True), 1, 1)._channels.values()
    assert links.channel_settings().keepalive == watched.settings.keepalive == keepalive_for(PeerKind.NODE)


async def test_two_phase_commit_paces_the_pings_of_its_transport_settings():
    sender = GrpcTransactionMessageSender(NodeId("a"), StaticNodeResolver([]), config=EAGER)
    assert sender.pool._channels.make("b:1").settings.keepalive == keepalive_for(PeerKind.NODE, EAGER)


def test_keepalive_of_the_user_keeps_its_times():
    given = ChannelSettings(keepalive=KeepaliveSettings(time=inf, timeout=3, permit_without_calls=True))
    keepalive = noticing_silence(given, PeerKind.ETCD, EAGER).keepalive
    assert (keepalive.time, keepalive.timeout, keepalive.permit_without_calls) == (inf, 3, False)


def test_disabled_pings_stay_disabled():
    channel = noticing_silence(ChannelSettings(), PeerKind.NODE, TransportConfig(keep_alive_interval=None))
    assert LinkSettings(channel=channel).channel_settings().keepalive.time is None


@pytest.mark.parametrize(("query", "idle"), [("", 17), ("?keepalives_idle=99", 99)])
def test_postgresql_probes_follow_the_transport_settings_unless_the_url_has_its_own(monkeypatch, query, idle):
    pytest.importorskip("pg8000")
    made = []
    monkeypatch.setattr(
        "orbit_net._orbit_node.stores.postgres.postgres_backend", lambda one, *_, **__: made.append(one)
    )
    monkeypatch.setattr("orbit_net._orbit_node.node.store.backend.BatchedStore", lambda *_: None)
    state = {"postgres": f"postgresql://orbit@db/orbit{query}"}
    new_store(NodeConfig.load(node={"name": "a"}, state=state, transport={"keep_alive_interval": 17}))
    times = [int(made[0].parameters[f"keepalives_{name}"]) for name in ("idle", "interval", "count")]
    assert times == [idle, 3, 4]


# --- actor links -----------------------------------------------------------------------------------


@asynccontextmanager
async def linked_actor(link, transport=None):
    """Yield the network, and a reference to an actor on a default ``Server`` at the other end of ``link``."""
    infos = [NodeInfo(NodeId("a"), "a", 1, NodeCapabilities(("Ledger",)))]
    settings = (
        LinkSettings(channel=noticing_silence(ChannelSettings(), PeerKind.NODE, transport)) if transport else None
    )
    Ledger.log, Ledger.gates = {}, {"open": anyio.Event()}
    Ledger.gates["open"].set()
    async with virtual_time(), anyio.create_task_group() as tasks:
        network = SlowNetwork(tasks, link)
        host = ActorNode(NodeId("a"), StaticNodeResolver(infos, local=NodeId("a")))
        host.register(Ledger)
        caller = ActorNode(NodeId("c"), StaticNodeResolver(infos), settings=settings, connector=network.connect)
        async with Server([host.service]) as server, host, caller:
            network.serve(infos[0].target, server.serve_stream)
            yield network, lambda timeout: caller.ref(Ledger, "x", timeout=timeout)
            await network.close()


async def seconds_until_success(call):
    began = anyio.current_time()
    with anyio.fail_after(120):
        while True:
            with suppress(OrbitError):
                await call()
                return anyio.current_time() - began
            await anyio.sleep(0.5)


@pytest.mark.parametrize(("transport", "limit"), [(None, 41), (EAGER, 13)])
async def test_link_connects_again_after_silence(transport, limit):
    async with linked_actor(link := SlowLink(0.01, 100), transport) as (network, actor):
        await actor(2).invoke("add", 1)
        link.silence()
        network.link = None
        assert await seconds_until_success(lambda: actor(2).invoke("add", 1)) < limit


async def test_idle_link_keeps_the_ping_policy_of_a_default_server():
    async with linked_actor(SlowLink(0.01, 100), EAGER) as (network, actor):
        for _ in range(2):
            await actor(2).invoke("add", 1)
            await anyio.sleep(150)
        assert len(network.connects) == 1


@pytest.mark.slow
async def test_transfer_that_outlasts_the_keepalive_completes():
    async with linked_actor(SlowLink(0.2, 0.064), EAGER) as (network, actor):
        began = anyio.current_time()
        assert await actor(300).invoke("wait", "open", "x" * 400_000) == "open"
        assert anyio.current_time() - began > 45
        assert len(network.connects) == 1


@pytest.mark.parametrize(("is_tcp", "seconds"), [(True, 200), (False, 40)])
async def test_silent_peer_whose_host_acknowledges_has_the_timeout_of_the_invocation(monkeypatch, is_tcp, seconds):
    monkeypatch.setattr(Delivery, "is_tcp", is_tcp)
    monkeypatch.setattr(Delivery, "sample", lambda self, now: setattr(self, "is_reachable", True))
    async with linked_actor(link := SlowLink(0.01, 100)) as (_, actor):
        await actor(2).invoke("add", 1)
        link.silence()
        began = anyio.current_time()
        with pytest.raises((ConnectionLost, TimeoutError)):
            await actor(200).invoke("add", 1)
        assert anyio.current_time() - began == pytest.approx(seconds, abs=1)


def test_wait_for_a_busy_peer_is_extended_once_and_ends_when_its_host_is_gone():
    def actions(*steps):
        deadlines = iter([100, 200])
        settings = PacedKeepalive(time=30, timeout=10, awaited_until=lambda: next(deadlines))
        pacer = KeepalivePacer(Keepalive(30, 10, without_calls=True), settings)
        return [pacer.act(now, 0, calls=True, data_at=0, is_host_up=is_up) for now, is_up in steps]

    nothing, ping, close = KeepaliveAction
    assert actions((30, True), (40, True), (99, True), (100, True)) == [ping, nothing, nothing, close]
    assert actions((30, True), (40, True), (50, False)) == [ping, nothing, close]


# --- etcd's API ------------------------------------------------------------------------------------


@asynccontextmanager
async def keyspace_behind(link, names="a"):
    """Yield a key space on default ``Server``s without Orbit's services, whose node ``a`` is behind ``link``."""
    async with virtual_time(), keyspace_cluster(names) as cluster, anyio.create_task_group() as tasks:
        network = SlowNetwork(tasks, link)
        network.serve("a:1", cluster["a"].server.serve_stream)
        cluster.network.serve("a:1", lambda stream: _relay(stream, network))
        yield cluster, network
        await network.close()


async def _relay(near, network):
    async def copy(source, sink):
        with suppress(anyio.BrokenResourceError, anyio.ClosedResourceError):
            async for data in source:
                await sink.send(data)
        tasks.cancel_scope.cancel()

    async with near, await network.connect("a:1") as far, anyio.create_task_group() as tasks:
        tasks.start_soon(copy, near, far)
        tasks.start_soon(copy, far, near)


async def test_etcd_client_connects_again_after_silence():
    link = SlowLink(0.01, 100)
    async with keyspace_behind(link) as (_, network), EtcdClient(["a:1"], connector=network.connect) as client:
        await client.range(b"key")
        link.silence()
        network.link = None
        assert await seconds_until_success(lambda: client.range(b"key")) < 41


@pytest.mark.slow
async def test_quiet_watch_and_idle_etcd_client_keep_the_ping_policy_of_a_default_server():
    async with keyspace_behind(None) as (_, network), EtcdClient(["a:1"], connector=network.connect) as client:
        with anyio.move_on_after(150):
            raise await client.watch(b"key", 1, lambda _: None, silence=3_000)
        await anyio.sleep(150)
        await client.range(b"key")
        assert len(network.connects) == 1


@pytest.mark.slow
async def test_forwarding_works_soon_after_a_partition_that_lost_its_connection_attempts():
    async with keyspace_behind(link := SlowLink(0.01, 100), "ab") as (cluster, network):

        def put():
            return KvStub(cluster["b"].channel).put(PutRequest(key=b"key"), timeout=2)

        await put()
        link.silence()
        with anyio.move_on_after(61):
            await seconds_until_success(put)
            pytest.fail("the partition let a request through")
        network.link = None
        assert await seconds_until_success(put) < 7


@asynccontextmanager
async def client_with_two_silent_endpoints():
    """Yield the client of a node that is cut off from the leader: only its last endpoint responds."""
    async with keyspace_behind(None) as (_, network):
        for target in ("own:1", "leader:1"):
            network.links[target] = SlowLink(0.01, 100)
            network.links[target].silence()
        async with EtcdClient(LocalFirst(["own:1", "leader:1", "a:1"]), connector=network.connect) as client:
            yield client, network


async def test_lease_is_renewed_in_time_through_the_only_endpoint_that_responds():
    async with client_with_two_silent_endpoints() as (client, network):
        async with EtcdClient(["a:1"], connector=network.connect) as direct:
            lease = await direct.grant(10)
        await client.keep_alive(lease, timeout=10 / 3)
        with pytest.raises(LeaseExpired):
            await client.keep_alive(lease + 1, timeout=10 / 3)


async def test_failed_failback_returns_to_the_endpoint_that_worked():
    async with client_with_two_silent_endpoints() as (client, _):
        await client.range(b"key")
        began = anyio.current_time()
        await client.range(b"key")
        assert anyio.current_time() - began == pytest.approx(client.settings.try_timeout, abs=0.5)
