"""A server of one's own serves Raft, transactions and the key space to other machines only with security."""

import socket
import ssl
from contextlib import asynccontextmanager
from types import SimpleNamespace

import anyio
import pytest

from orbit_net import sync
from orbit_net._rpc.server import exposure
from orbit_net.actors import OrbitConnectionService
from orbit_net.directory import StaticNodeResolver
from orbit_net.errors import ConfigurationError
from orbit_net.keyspace import Keyspace, KeyspaceServer
from orbit_net.model import NodeId
from orbit_net.raft import MemoryStorage, RaftConsensus, RaftMember, RaftService, start_raft_server
from orbit_net.security import ClusterSecret, ClusterSecurity
from orbit_net.server import Server
from orbit_net.transactions import MemoryLog, MemoryVoteLog, TransactionNode
from support.certificates import Site

pytestmark = pytest.mark.anyio

A = NodeId("a")
SECURITY = ClusterSecurity(secret=ClusterSecret("a secret only for this test"))
LOOPBACK = "127.0.0.1:0"
PUBLIC = "192.0.2.1:1"
REFUSAL = r"without security on .*insecure=True"


def raft(security=None):
    return [RaftService(RaftConsensus(A, [A], security=security))]


def transactions(security=None):
    node = TransactionNode(A, StaticNodeResolver([]), log=MemoryLog(), votes=MemoryVoteLog(), security=security)
    return [node.service]


def key_space(security=None):
    keyspace = Keyspace()
    consensus = RaftConsensus(A, [A], state_machine=keyspace, storage=MemoryStorage(), security=security)
    return KeyspaceServer(consensus, keyspace, addresses={}).services


each_part = pytest.mark.parametrize("part", [raft, transactions, key_space])


@pytest.fixture
def public_loopback(monkeypatch):
    """Make servers take loopback for a public address, so that no test listens on a real one."""
    monkeypatch.setattr(exposure, "is_loopback", lambda host: False)


@asynccontextmanager
async def listening(services, **options):
    async with Server(services, **options) as server:
        await server.listen(LOOPBACK)
        yield server


@each_part
@pytest.mark.parametrize("address", ["0.0.0.0:1", "[::]:1", "*:1", PUBLIC, "pod.invalid:1"])
async def test_part_without_security_does_not_listen_beyond_loopback(part, address, monkeypatch):
    monkeypatch.setattr(socket, "getaddrinfo", lambda *_, **__: [(0, 0, 0, "", ("192.0.2.1", 1))])
    async with Server(part()) as server:
        with pytest.raises(ConfigurationError, match=REFUSAL):
            await server.listen(address)
        assert not server.addresses


async def test_given_sockets_are_judged_by_their_own_addresses(public_loopback):
    with socket.create_server(("127.0.0.1", 0)) as listener:
        async with Server(raft()) as server:
            with pytest.raises(ConfigurationError, match=REFUSAL):
                await server.listen("localhost:0", sockets=[listener])


async def test_key_space_with_empty_security_does_not_listen_beyond_loopback():
    async with Server(key_space(ClusterSecurity())) as server:
        with pytest.raises(ConfigurationError, match=REFUSAL):
            await server.listen(PUBLIC)


async def test_part_without_security_is_not_added_to_a_public_server(public_loopback):
    async with listening([]) as server:
        with pytest.raises(ConfigurationError, match=REFUSAL):
            server.add_service(*raft())
        server.add_service(*raft(SECURITY))  # the same methods, so the first has added none


async def test_added_part_keeps_a_server_on_loopback():
    async with Server([]) as server:
        await server.listen("127.0.0.1:0")
        server.add_service(*raft())
        with pytest.raises(ConfigurationError, match=REFUSAL):
            await server.listen(PUBLIC)


@each_part
@pytest.mark.parametrize("insecure", [False, True])
async def test_part_listens_with_security_or_warns_if_declared_insecure(part, insecure, caplog, public_loopback):
    async with listening(part(None if insecure else SECURITY), insecure=insecure) as server:
        assert server.addresses
    assert ("unauthenticated cluster services" in caplog.text) is insecure


async def test_invocations_without_security_listen_with_a_warning(caplog, public_loopback):
    async with listening([OrbitConnectionService(A, str)]):
        assert "they may invoke any actor" in caplog.text


async def test_only_required_client_certificates_replace_security(tmp_path, public_loopback):
    site = Site(tmp_path)
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.verify_mode = ssl.CERT_REQUIRED
    for tls in (site.for_mtls(), context):
        async with listening(raft(), tls=tls) as server:
            assert server.addresses
    async with Server(raft(), tls=site.for_mtls()) as server:
        with pytest.raises(ConfigurationError, match=REFUSAL):
            await server.listen(PUBLIC, tls=site.for_server())


async def start_blocking(**options):
    def start():
        with sync.Server(raft(), **options) as server:
            return server.listen(LOOPBACK)

    return await anyio.to_thread.run_sync(start)


async def start_member(**options):
    member = RaftMember(A, {A: "127.0.0.1:1"}, state_machine=Keyspace(), storage=MemoryStorage())
    async with member.server(**options) as server:
        return await server.listen(LOOPBACK)


async def start_consensus(**options):
    async with RaftConsensus(A, [A]) as consensus:
        with anyio.CancelScope() as scope:
            status = SimpleNamespace(started=lambda targets: scope.cancel())
            await start_raft_server(consensus, LOOPBACK, task_status=status, **options)
    return scope.cancel_called


@pytest.mark.parametrize("start", [start_blocking, start_member, start_consensus])
async def test_each_way_to_start_a_server_takes_insecure(start, public_loopback):
    with pytest.raises(ConfigurationError, match=REFUSAL):
        await start()
    assert await start(insecure=True)
