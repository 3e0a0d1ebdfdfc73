"""Running nodes that authenticate by certificate or secret: impersonation and rotation."""

from contextlib import AsyncExitStack, asynccontextmanager
from dataclasses import replace

import anyio
import pytest

from orbit_net._transports.streams.link import Link
from orbit_net.actors import ActorNode, LinkSettings
from orbit_net.client import Channel
from orbit_net.directory import StaticNodeResolver
from orbit_net.errors import ConfigurationError, OrbitError, RpcError
from orbit_net.model import AddressableReference, Invocation, NodeCapabilities, NodeId, NodeInfo, StringKey
from orbit_net.proto.orbit.shared import ConnectionInfoRequestProto
from orbit_net.proto.orbit.shared.services import ConnectionServiceStub
from orbit_net.security import ClusterSecret, ClusterSecurity
from orbit_net.server import Server
from orbit_net.status import Status
from support.certificates import HOSTS, Authority, NodeFiles
from support.cluster import FAST
from support.settle import until
from support.timeouts import HANG
from support.untrusted_clients import answers_to, invocation

pytestmark = [pytest.mark.anyio, pytest.mark.once]

NAMES = "abc"
PATIENT = replace(FAST, connect_timeout=HANG)
OLD, NEW = "a secret of the cluster", "the one that comes after it"


class Place:
    """An actor that says which node it lives on."""

    def __init__(self, node):
        self.node = node

    async def where(self):
        """Tell."""
        return self.node


class Member:
    """One node, by the ``security`` that is its own."""

    def __init__(self, name, security, tls=None):
        self.name, self.id, self.security = name, NodeId(name), security
        self.directory = StaticNodeResolver([], local=self.id)
        self.actors = ActorNode(self.id, self.directory, settings=PATIENT, security=security)
        self.actors.register(Place, name=f"Place-{name}", factory=lambda _: Place(name))
        self.server = Server([self.actors.service, security.service], tls=tls)

    async def enter(self, stack):
        """Begin to serve."""
        await stack.enter_async_context(self.actors)
        await stack.enter_async_context(self.server)
        [self.address] = await self.server.listen("127.0.0.1:0")

    def know(self, others):
        """Take note of where the nodes are."""
        for other in others:
            types = NodeCapabilities((f"Place-{other.name}",))
            self.directory.add(NodeInfo(other.id, "127.0.0.1", int(other.address.rpartition(":")[2]), types))


@asynccontextmanager
async def together(members):
    """Run members that know each other."""
    async with AsyncExitStack() as stack:
        for member in members:
            await member.enter(stack)
        for member in members:
            member.know(members)
        yield


async def visit(members, *others):
    """Have every node invoke an actor on each."""
    for member in members:
        for other in others or members:
            ref = member.actors.ref(f"Place-{other.name}", "x", idempotent=["where"])
            assert await ref.invoke("where") == other.name


def certified(directory, authority, name, hosts=()):
    """Return the files and the security of somebody whose certificate has his name."""
    files = NodeFiles(directory, name, authority, hosts=[*HOSTS, name, *hosts])
    return files, ClusterSecurity(tls=files.config())


@pytest.mark.slow(all_loops=True)
async def test_client_certificate_from_cluster_ca_cannot_impersonate_a_node(tmp_path):
    authority = Authority()
    secured = [certified(tmp_path, authority, name)[1] for name in NAMES]
    members = [Member(name, security, security.tls) for name, security in zip(NAMES, secured, strict=True)]
    _, shop = certified(tmp_path, authority, "shop")
    async with together(members):
        await visit(members)
        first = members[0]
        async with Channel(first.address, tls=shop.tls) as channel:
            stub = ConnectionServiceStub(channel)
            for source in (None, "shop"):
                answers = await answers_to(stub, invocation(1, "x", "where", "[]", kind="Place-a", source=source))
                assert answers[1].invocation_response.value == '"a"'
            with pytest.raises(RpcError, match="the peer is not authenticated as default:b") as caught:
                await answers_to(stub, invocation(1, "x", "where", "[]", kind="Place-a", source="b"))
            assert caught.value.status is Status.PERMISSION_DENIED
            with pytest.raises(RpcError, match="the peer is not authenticated as default:b"):
                news = {"orbit-node": "default:b", "orbit-node-status": "STOPPED"}
                await stub.get_connection_info(ConnectionInfoRequestProto(), metadata=news)
        # A whole node that goes by the name of another, and one that listens where another should.
        settings = LinkSettings(timeout=0.5)
        async with ActorNode(NodeId("b"), first.directory, settings=settings, security=shop) as impostor:
            with pytest.raises(OrbitError):
                await impostor.ref("Place-a", "x").invoke("where")
        async with Server([first.actors.service], tls=shop.tls) as server:
            [address] = await server.listen("127.0.0.1:0")
            async with Link(NodeId("b"), NodeId("a"), address, security=secured[1], settings=PATIENT) as link:
                question = Invocation(AddressableReference("Place-a", StringKey("x")), "where", "[]")
                answer = await link.ask(question, until=anyio.current_time() + HANG)
                assert "does not identify default:a" in str(answer.error)
        await visit(members)


@pytest.mark.slow
async def test_certificate_rotation_loses_no_invocation(tmp_path):
    authority = Authority()
    files, secured = zip(*[certified(tmp_path, authority, name) for name in NAMES], strict=True)
    members = [Member(name, security, security.tls) for name, security in zip(NAMES, secured, strict=True)]
    async with together(members), anyio.create_task_group() as tasks:
        await visit(members)
        rounds = await keep_visiting(tasks, members)
        for node in files:
            node.renew()
        await anyio.sleep(3 * NodeFiles.POLL)
        await reconnect(members, rounds)
        tasks.cancel_scope.cancel()


@pytest.mark.release
async def test_rolling_secret_rotation_keeps_all_nodes_connected():
    secrets = dict.fromkeys(NAMES, (OLD,))
    for step in ((OLD, NEW), (NEW, OLD), (NEW,)):
        for restarted in NAMES:
            secrets[restarted] = step
            members = [Member(name, ClusterSecurity(secret=ClusterSecret(*secrets[name]))) for name in NAMES]
            async with together(members):
                await visit(members)
    members = [Member(name, ClusterSecurity(secret=ClusterSecret(NEW))) for name in NAMES]
    async with together(members):
        member = Member("a", ClusterSecurity(secret=ClusterSecret(OLD)))
        member.know(members)
        async with member.actors:
            with pytest.raises(OrbitError):
                await member.actors.ref("Place-b", "x", timeout=0.5).invoke("where")


async def keep_visiting(tasks, members):
    """Have each node invoke the actors of all again and again; return how often that was done, by node."""
    rounds = dict.fromkeys(members, 0)

    async def go_round(member):
        while True:
            await visit([member], *members)
            rounds[member] += 1

    for member in members:
        tasks.start_soon(go_round, member)
    await until(lambda: all(rounds.values()))
    return rounds


async def reconnect(members, rounds):
    """End all connections, and wait until everybody has been everywhere again."""
    for member in members:
        for connection in member.server.connections:
            connection.close("the test wants new ones")
    before = dict(rounds)
    await until(lambda: all(rounds[member] > before[member] + 1 for member in members))


def test_actor_node_and_link_reject_tls_together_with_security(tmp_path):
    _, security = certified(tmp_path, Authority(), "a")
    resolver = StaticNodeResolver([])
    for make in (
        lambda **options: ActorNode(NodeId("a"), resolver, **options),
        lambda **options: Link(NodeId("a"), None, "b:1", **options),
    ):
        make(security=security)
        with pytest.raises(ConfigurationError, match="tls or security, not both"):
            make(security=security, tls=security.tls)
        with pytest.raises(ConfigurationError, match="must be a ClusterSecurity"):
            make(security="secret")
