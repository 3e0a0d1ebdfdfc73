"""The security checklist on three nodes: peers are members, and every other caller needs a token."""

from contextlib import AsyncExitStack, asynccontextmanager
from dataclasses import dataclass, replace

import anyio
import pytest

from orbit_net.actors import Actor, connect, transactional
from orbit_net.cli import main
from orbit_net.client import Channel, Stub
from orbit_net.errors import ConfigurationError, LocalProtocolError, OrbitError, RpcError
from orbit_net.interceptors import BearerAuthentication, BearerToken, current_identity
from orbit_net.model import Invocation, NodeId
from orbit_net.node import NodeConfig, OrbitNode, current_node
from orbit_net.proto.etcdserverpb import PutRequest
from orbit_net.proto.etcdserverpb.services import KvStub
from orbit_net.proto.grpc.health.v1 import HealthCheckRequest as Text
from orbit_net.proto.grpc.health.v1 import HealthCheckResponse
from orbit_net.proto.grpc.health.v1.services import HealthBase, HealthStub
from orbit_net.proto.orbit.consensus import VoteRequestProto
from orbit_net.proto.orbit.consensus.services import RaftConsensusStub
from orbit_net.status import Status
from support.certificates import HOSTS, Site
from support.etcd_server import free_ports
from support.load import status_of
from support.settle import until
from support.timeouts import HANG

pytestmark = [pytest.mark.anyio, pytest.mark.slow]

BOOK = "/test.Tickets/Book"
SECRET = {"secrets": ["only for this example"]}


@dataclass
class Sold:
    to: tuple[str, ...] = ()


class Show(Actor[Sold]):
    async def book(self, user: str) -> list[str]:
        self.state.to += (user,)
        return list(self.state.to)

    @transactional
    async def book_all(self, user: str) -> None:
        for key in range(8):
            await self.actor(Show, key).book(user)

    async def reset(self) -> None:
        self.delete_state()


class Tickets(HealthBase):
    async def check(self, request):
        await current_node().actors.actor(Show, "season").book_all(current_identity())
        return HealthCheckResponse()

    def __mapping__(self):
        return {BOOK: super().__mapping__()["/grpc.health.v1.Health/Check"]}


async def verify(token):
    return token if token in ("ann", "admin") else None


def authorize(what):
    caller = current_identity()
    if isinstance(caller, NodeId) or caller == "admin" or (isinstance(what, Invocation) and what.method != "reset"):
        return None
    return "only for administrators"


@asynccontextmanager
async def three_nodes(folder, security_of, **options):
    peers = {name: f"127.0.0.1:{port}" for name, port in zip("abc", free_ports(3), strict=True)}
    with anyio.fail_after(2 * HANG):
        async with AsyncExitStack() as stack:
            nodes = []
            for name in peers:
                config = NodeConfig.load(
                    environment={},
                    node={"name": name, "data": str(folder / name)},
                    peers=peers,
                    directory={"kind": "raft", "lease": 30},
                    raft={"election_timeout": ["500ms", "1s"]},
                    security=security_of(name),
                    telemetry={"reflection": False, "channelz": False},
                )
                config = replace(config, security=replace(config.security, authorize=authorize))
                nodes.append(OrbitNode(config, [Tickets()], **options))
                nodes[-1].register(Show)
                await stack.enter_async_context(nodes[-1])
            yield nodes


async def test_cluster_without_anonymous_clients_serves_only_those_with_the_secret(tmp_path):
    peers = {name: f"127.0.0.1:{port}" for name, port in zip("abc", free_ports(3), strict=True)}
    with anyio.fail_after(2 * HANG):
        async with AsyncExitStack() as stack:
            nodes = []
            for name in peers:
                own = {"name": name, "data": str(tmp_path / name), "anonymous": False}
                config = NodeConfig.load(
                    environment={}, node=own, peers=peers, directory={"kind": "raft", "lease": 30}, security=SECRET
                )
                nodes.append(OrbitNode(config, [Tickets()]))
                nodes[-1].register(Show)
                await stack.enter_async_context(nodes[-1])
            for node in nodes:
                await node.wait_ready()
            async with Channel(peers["a"]) as channel:
                await HealthStub(channel).check(Text())
                for path in nodes[0].server._handlers:
                    if not any(name in path for name in ("Health", "MembershipService", "RaftConsensus")):
                        status = await status_of(lambda path=path: Stub(channel)._unary_unary(path, Text(), Text))
                        assert status is Status.UNAUTHENTICATED, path
            async with connect(peers["a"]) as cluster:
                with pytest.raises(RpcError, match="UNAUTHENTICATED"):
                    await cluster.actor(Show, 0).book("eve")
            async with connect(peers["a"], security=config.security) as cluster:
                await cluster.actor(Show, "season").book_all("ann")
                assert [await cluster.actor(Show, key).book("bob") for key in range(8)] == [["ann", "bob"]] * 8
                assert await cluster.count(Show) == 8


def test_node_whose_program_removes_the_security_cannot_reject_anonymous_clients():
    config = NodeConfig.load(environment={}, node={"name": "a", "anonymous": False}, security=SECRET)
    with pytest.raises(ConfigurationError, match=r"node.anonymous = false needs \[security\]"):
        OrbitNode(replace(config, security=None))


@pytest.mark.release
@pytest.mark.parametrize("identity", ["secret", "certificate"])
async def test_cluster_that_follows_the_checklist_serves_only_clients_with_a_token(identity, tmp_path, caplog, capsys):
    site = Site(tmp_path)

    def security_of(name):
        files = site.authority.issue(hosts=HOSTS if identity == "secret" else (*HOSTS, name)).write(tmp_path, name)
        tls = {key: str(path) for key, path in {**files, "ca": site.ca}.items()}
        return {**tls, "client_verification": "optional", **(SECRET if identity == "secret" else {})}

    async with three_nodes(tmp_path, security_of, authenticate=BearerAuthentication(verify)) as nodes:
        for node in nodes:
            await node.wait_ready()
        address, tls, ann = nodes[0].address, site.with_certificate(), BearerToken("ann")
        async with Channel(address, tls=tls) as channel:
            await HealthStub(channel).check(Text())
            for path in nodes[0].server._handlers:
                if not any(name in path for name in ("Health", "MembershipService", "RaftConsensus")):
                    status = await status_of(lambda path=path: Stub(channel)._unary_unary(path, Text(), Text))
                    assert status is Status.UNAUTHENTICATED, path
            with pytest.raises(RpcError, match="PERMISSION_DENIED"):
                await RaftConsensusStub(channel).request_vote(VoteRequestProto(term=1, candidate_id="default:b"))
            with pytest.raises(RpcError, match="administrators"):
                await KvStub(channel).put(PutRequest(key=b"k"), credentials=ann)
            await Stub(channel)._unary_unary(BOOK, Text(), HealthCheckResponse, credentials=ann)
        async with connect(address, tls=tls, interceptors=[ann]) as cluster:
            assert [await cluster.actor(Show, key).book("bob") for key in range(8)] == [["ann", "bob"]] * 8
            with pytest.raises(OrbitError, match="administrators"):
                await cluster.actor(Show, 1).reset()
        assert all(len(node.actors.actors) for node in nodes)
        # The secret or a certificate alone does not make a member.
        own = {"security": nodes[0].config.security} if identity == "secret" else {"tls": tls}
        async with connect(address, **own) as cluster:
            with pytest.raises(OrbitError):
                await cluster.actor(Show, 0, timeout=1).book("eve")
        for command in (["status", address], ["invoke", address, "Show/x", "reset"]):
            arguments = [*command, "--cacert", str(site.ca)]
            assert await anyio.to_thread.run_sync(main, arguments) != 0
            assert "bearer token" in "".join(capsys.readouterr())
            assert await anyio.to_thread.run_sync(main, [*arguments, "-H", "authorization: Bearer admin"]) == 0
        await nodes[2].drain()
        assert await nodes[0].actors.actor(Show, 0).book("cy") == ["ann", "bob", "cy"]
    assert not any(
        text in caplog.text for text in ("an interceptor of", "unauthenticated cluster", "chmod", "hook failed")
    )


async def test_node_whose_interceptor_rejects_its_peers_names_the_remedy(tmp_path, caplog):
    async with three_nodes(tmp_path, lambda _: SECRET, interceptors=[BearerAuthentication(verify)]) as nodes:
        await until(lambda: "OrbitNode(authenticate=...)" in caplog.text)
        assert not any(node.raft.is_leader() for node in nodes)


async def test_authentication_without_security_and_a_node_outside_a_handler_are_errors():
    config = NodeConfig.load(environment={}, node={"name": "a", "listen": "127.0.0.1:0"})
    with pytest.raises(ConfigurationError, match=r"security\.secrets"):
        OrbitNode(config, authenticate=BearerAuthentication(verify))
    for mistake in (BearerToken("ann"), verify):
        with pytest.raises(ConfigurationError, match=r"BearerAuthentication\(verify\)"):
            OrbitNode(config, authenticate=mistake)
    async with OrbitNode(config):
        with pytest.raises(LocalProtocolError):
            current_node()


async def test_assigning_authentication_to_a_node_is_an_error():
    node = OrbitNode(NodeConfig.load(environment={}, node={"name": "a"}, security=SECRET))
    with pytest.raises(AttributeError, match="authenticate"):
        node.authenticate = BearerAuthentication(verify)
    assert node.authenticate is None
