"""Actors, transactions and Raft on three nodes that accept only mTLS."""

from contextlib import AsyncExitStack, asynccontextmanager
from itertools import product

import anyio
import pytest

from orbit_net.actors import ActorNode, LinkSettings
from orbit_net.client import Channel, TlsConfig
from orbit_net.directory import StaticNodeResolver
from orbit_net.errors import NetworkError, OrbitError, TransactionAborted
from orbit_net.health import OrbitHealthService
from orbit_net.interceptors import BearerAuthentication, BearerToken
from orbit_net.model import NodeCapabilities, NodeId, NodeInfo
from orbit_net.proto.orbit import consensus, shared, transactions
from orbit_net.proto.orbit.consensus.services import RaftConsensusStub
from orbit_net.proto.orbit.shared.services import ConnectionServiceStub, HealthServiceStub
from orbit_net.proto.orbit.transactions.services import TransactionServiceStub
from orbit_net.raft import (
    GrpcRaftTransport,
    KeyValueStore,
    MemoryStorage,
    RaftConsensus,
    RaftService,
    ReplicatedKeyValue,
)
from orbit_net.server import Server
from orbit_net.transactions import StateKind, TransactionNode
from support.certificates import Authority, NodeFiles
from support.raftmembers import CONFIG, stand
from support.settle import until
from support.timeouts import HANG
from support.tx_logs import memory_logs
from support.txnet import BankAccount, account, transfer

pytestmark = [pytest.mark.anyio, pytest.mark.once, pytest.mark.release]

NAMES = "abc"
TOKEN = "the-cluster"
PATIENT = LinkSettings(timeout=HANG, connect_timeout=HANG)


class Place:
    """An actor that says which node it lives on."""

    def __init__(self, node):
        self.node = node

    async def where(self):
        """Tell."""
        return self.node


async def verify(token):
    """Let in who knows the word."""
    return token == TOKEN


class Member:
    """One node; ``callers`` are the numbers of the certificates that were presented to it, ``called`` the services."""

    def __init__(self, name, directory, authority):
        self.name, self.id = name, NodeId(name)
        self.files = NodeFiles(directory, name, authority)
        self.callers, self.called = set(), set()
        self.directory = StaticNodeResolver([], local=self.id)
        options = {"tls": self.files.config(), "interceptors": [BearerToken(TOKEN)]}
        self.actors = ActorNode(self.id, self.directory, settings=PATIENT, **options)
        self.actors.register(Place, name=f"Place-{name}", factory=lambda _: Place(name))
        self.bank = TransactionNode(self.id, self.directory, **memory_logs(**options))
        self.bank.register(f"Account-{name}", BankAccount())
        self.store = KeyValueStore()
        self.consensus = RaftConsensus(
            self.id, list(map(NodeId, NAMES)), CONFIG, state_machine=self.store, storage=MemoryStorage()
        )
        self.transport = GrpcRaftTransport(self.id, {}, **options)
        services = [self.actors.service, self.bank.service, RaftService(self.consensus), OrbitHealthService()]
        doors = [self.note, BearerAuthentication(verify)]
        self.server = Server(services, tls=options["tls"], interceptors=doors)

    async def note(self, call, proceed):
        """Remember who calls what."""
        self.callers.add(call.peer.certificate.serial_number)
        self.called.add(call.method.split("/")[1])
        await proceed(call)

    async def enter(self, stack):
        """Begin to serve."""
        for part in (self.actors, self.bank, self.consensus, self.server):
            await stack.enter_async_context(part)
        [self.address] = await self.server.listen("127.0.0.1:0")

    def know(self, others):
        """Take note of where the nodes are."""
        for other in others:
            types = NodeCapabilities((f"Place-{other.name}", f"Account-{other.name}"))
            self.directory.add(NodeInfo(other.id, "127.0.0.1", int(other.address.rpartition(":")[2]), types))
            self.transport.update_node_address(other.id, other.address)


@asynccontextmanager
async def cluster(directory, authority):
    """Give three members that know each other, with a leader."""
    members = [Member(name, directory, authority) for name in NAMES]
    async with AsyncExitStack() as stack:
        for member in members:
            await member.enter(stack)
        for member in members:
            member.know(members)
            await member.consensus.start(member.transport)
        stand(members[0].consensus)
        await until(lambda: any(member.consensus.is_leader() for member in members))
        yield members


async def visit(members):
    """Have every node invoke an actor on each."""
    for member in members:
        for other in members:
            ref = member.actors.ref(f"Place-{other.name}", "x", idempotent=["where"])
            assert await ref.invoke("where") == other.name


async def use(members, number):
    """Have every node talk to the others in each of the three ways."""
    await visit(members)
    for member, source, target in zip(members, "bca", "cab", strict=True):
        assert (await transfer(member.bank, account(source), account(target), number)).kind is StateKind.COMMITTED
    await until(lambda: any(member.consensus.is_leader() for member in members))
    leader = next(member for member in members if member.consensus.is_leader())
    await ReplicatedKeyValue(leader.consensus, leader.store).put("number", number)
    await until(lambda: all(member.store.values == {"number": number} for member in members))


async def meet_anew(members):
    """Connect again and again until everybody has been called with the present certificates, and with no other."""
    present = {member.files.serial for member in members}
    with anyio.fail_after(HANG):
        while not all(member.callers and member.callers <= present for member in members):
            for member in members:
                member.callers.clear()
                for connection in member.server.connections:
                    connection.close("the certificates have changed")
            await visit(members)
            await anyio.sleep(NodeFiles.POLL)


async def test_actors_transactions_and_raft_work_over_mtls_across_a_ca_rotation(tmp_path):
    old, new = Authority("old"), Authority("new")
    async with cluster(tmp_path, old) as members:
        await use(members, 1)
        assert set.union(*(member.callers for member in members)) == {member.files.serial for member in members}
        assert set.union(*(member.called for member in members)) == {
            "orbit.shared.ConnectionService",
            "orbit.transactions.TransactionExchange",
            "orbit.transactions.TransactionService",
            "orbit.consensus.RaftConsensus",
        }
        # Another authority: trusted everywhere before it is used anywhere, and then alone.
        for trusted, authority in (([old, new], old), ([old, new], new), ([new], new)):
            for member in members:
                member.files.authority = authority
                member.files.trust(*trusted)
                member.files.renew()
            await meet_anew(members)
        await use(members, 2)


DOORS = [
    lambda channel: HealthServiceStub(channel).check(shared.HealthCheckRequest()),
    lambda channel: ConnectionServiceStub(channel).get_connection_info(shared.ConnectionInfoRequestProto()),
    lambda channel: opened(ConnectionServiceStub(channel).open_stream()),
    lambda channel: TransactionServiceStub(channel).transaction_health_check(transactions.HealthCheckRequest()),
    lambda channel: RaftConsensusStub(channel).request_vote(consensus.VoteRequestProto(term=9, candidate_id="x")),
    lambda channel: opened(RaftConsensusStub(channel).exchange()),
]
"""A call of each service, and of each kind."""


async def opened(stream):
    """Open a stream and wait for its headers."""
    async with stream:
        await stream.send_request()
        await stream.recv_initial_metadata()


async def test_every_service_rejects_clients_without_a_trusted_certificate(tmp_path):
    authority = Authority()
    async with cluster(tmp_path, authority) as members:
        await use(members, 1)
        ca = members[0].files.ca
        pair = Authority("another authority").issue().write(tmp_path, "stranger")
        strangers = [None, TlsConfig(ca=ca), TlsConfig(ca=ca, **pair)]
        for member in members:
            for tls, door in product(strangers, DOORS):
                async with Channel(member.address, tls=tls) as channel:
                    with pytest.raises(NetworkError):
                        await door(channel)
            assert member.callers <= {other.files.serial for other in members}
        await use(members, 2)


async def test_plaintext_node_cannot_call_into_an_mtls_cluster(tmp_path):
    async with cluster(tmp_path, Authority()) as members:
        directory = StaticNodeResolver(members[0].directory.nodes)
        settings = LinkSettings(timeout=0.5)
        async with (
            ActorNode(NodeId("x"), directory, settings=settings) as actors,
            TransactionNode(NodeId("x"), directory, **memory_logs()) as bank,
        ):
            with pytest.raises(OrbitError):
                await actors.ref("Place-a", "x").invoke("where")
            with pytest.raises(TransactionAborted):
                await transfer(bank, account("a"), account("b"), 1, timeout=0.5)
        await use(members, 1)
