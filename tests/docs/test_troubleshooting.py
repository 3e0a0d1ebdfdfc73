"""Each error of the troubleshooting page has the class that the page gives."""

import re
import zlib
from dataclasses import dataclass
from pathlib import Path
from tempfile import TemporaryDirectory

import anyio
import pytest
from anyio.abc import SocketAttribute

from orbit_net import errors
from orbit_net.actors import Actor
from orbit_net.client import BreakerPolicy, Channel, ConnectionPool, TlsConfig, TransportConfig
from orbit_net.directory import StaticNodeResolver
from orbit_net.health import OrbitHealthService
from orbit_net.model import AddressableReference, NodeId, StringKey
from orbit_net.proto.orbit.shared import HealthCheckRequest
from orbit_net.proto.orbit.shared.services import HealthServiceStub
from orbit_net.raft import DurableStorage, GrpcRaftTransport, HeartBeat, RaftConsensus
from orbit_net.server import Server
from orbit_net.testing import ActorGroup
from support.certificates import Site
from support.etcd_server import free_ports
from support.timeouts import HANG

pytestmark = [pytest.mark.anyio, pytest.mark.once]

PAGE = (Path(__file__).parents[2] / "docs" / "operations" / "troubleshooting.md").read_text("utf-8")
ERRORS = PAGE.partition("\n## Errors\n")[2].partition("\n## ")[0]
CLASSES = dict(re.findall(r"^\| (.+?) \| `(\w+)` \| .* \|$", ERRORS, re.MULTILINE))


async def ask(pool, target, *, service="orbit", timeout=None):
    """Ask for the health of ``service`` at ``target``."""
    connection = await pool.get_connection(target)
    return await HealthServiceStub(connection).check(HealthCheckRequest(service=service), timeout=timeout)


ONCE = TransportConfig(retry_attempts=0, max_message_size=100, connect_timeout=0.05)


async def unopened():
    await ask(ConnectionPool(), "http://node1:50051")


async def malformed():
    async with ConnectionPool(ONCE) as pool:
        await ask(pool, "http://node1:port")


async def refused():
    async with ConnectionPool(ONCE) as pool:
        await ask(pool, f"127.0.0.1:{free_ports(1)[0]}")


async def silent():
    async with await anyio.create_tcp_listener(local_host="127.0.0.1") as listener, ConnectionPool(ONCE) as pool:
        await ask(pool, f"127.0.0.1:{listener.extra(SocketAttribute.local_port)}")


async def isolated():
    async with ConnectionPool(ONCE, breaker=BreakerPolicy(failures=1)) as pool:
        target = f"127.0.0.1:{free_ports(1)[0]}"
        with pytest.raises(errors.NetworkError):
            await ask(pool, target)
        await ask(pool, target)


async def late():
    async with Server([OrbitHealthService()]) as server, ConnectionPool(ONCE) as pool:
        await ask(pool, *await server.listen("127.0.0.1:0"), timeout=0)


async def too_large():
    async with Server([OrbitHealthService()]) as server, ConnectionPool(ONCE) as pool:
        await ask(pool, *await server.listen("127.0.0.1:0"), service="x" * 100)


async def unlisted_node():
    await StaticNodeResolver([]).resolve_node(NodeId("node-1"))


async def unlisted_actor():
    await StaticNodeResolver([]).resolve_addressable(AddressableReference("BankAccount", StringKey("1")))


async def leaderless():
    async with RaftConsensus(NodeId("node-1"), []) as consensus:
        await consensus.start(GrpcRaftTransport(NodeId("node-1"), {}))
        await consensus.propose(HeartBeat())


async def without_a_majority():
    nodes = [NodeId("node-1"), NodeId("node-2")]
    async with RaftConsensus(nodes[0], nodes) as consensus:
        await consensus.start(GrpcRaftTransport(nodes[0], {}))
        await consensus.wait_leader(0)


async def check(target, **options):
    """Ask for the health of a server by a channel of its own."""
    async with Channel(target, **options) as channel:
        return await HealthServiceStub(channel).check(HealthCheckRequest(), timeout=HANG)


async def without_tls():
    with TemporaryDirectory() as folder:
        async with Server([OrbitHealthService()], tls=Site(Path(folder)).for_server()) as server:
            [target] = await server.listen("127.0.0.1:0")
            await check(target.removeprefix("https://"))


async def with_tls():
    async with Server([OrbitHealthService()]) as server:
        await check(*await server.listen("127.0.0.1:0"), tls=TlsConfig())


async def signed_by_nobody():
    with TemporaryDirectory() as folder:
        async with Server([OrbitHealthService()], tls=Site(Path(folder)).for_server()) as server:
            await check(*await server.listen("127.0.0.1:0"), tls=TlsConfig())


async def web_server():
    async def answer(stream):
        async with stream:
            await stream.receive()
            await stream.send(b"HTTP/1.1 400 Bad Request\r\n\r\n")

    failed = None
    async with await anyio.create_tcp_listener(local_host="127.0.0.1") as listener, anyio.create_task_group() as tasks:
        tasks.start_soon(listener.serve, answer)
        try:
            await check(f"127.0.0.1:{listener.extra(SocketAttribute.local_port)}")
        except errors.RpcError as error:
            failed = error
        tasks.cancel_scope.cancel()
    raise failed


async def port_in_use():
    async with Server([OrbitHealthService()]) as server, Server([OrbitHealthService()]) as other:
        await other.listen(*await server.listen("127.0.0.1:0"))


async def closed_channel():
    async with Channel("127.0.0.1:50051") as channel:
        pass
    await HealthServiceStub(channel).check(HealthCheckRequest(), timeout=HANG)


async def dict_for_message():
    async with Channel("127.0.0.1:50051") as channel:
        await HealthServiceStub(channel).check({"service": "orbit"}, timeout=HANG)


def load_with(name, content):
    """Load a Raft directory that has one file."""
    with TemporaryDirectory() as folder:
        Path(folder, name).write_bytes(content)
        DurableStorage(folder).load()


async def unknown_files():
    load_with("data.mdb", b"")


async def newer_format():
    text = b'{"format": 2}'
    load_with("manifest", b"%08x %s\n" % (zlib.crc32(text), text))


async def damaged_format_1():
    load_with("state", b"\xa7RfT")


@dataclass
class Naps:
    count: int = 0


class Sleeper(Actor[Naps]):
    async def nap(self) -> None:
        await anyio.sleep(1)


async def waiting_method():
    group = await ActorGroup([Sleeper]).open()
    try:
        await group.actor(Sleeper, "ann").nap()
    finally:
        await group.aclose()


TROUBLES = {
    "used before it is open": unopened,
    "invalid target": malformed,
    "address in use": port_in_use,
    "cannot connect": refused,
    "HTTP/2 handshake timeout": silent,
    "HTTP/1 server": web_server,
    "server expects TLS": without_tls,
    "server expects plaintext": with_tls,
    "unknown certificate authority": signed_by_nobody,
    "circuit breaker open": isolated,
    "channel closed": closed_channel,
    "deadline exceeded": late,
    "message too large": too_large,
    "wrong message type": dict_for_message,
    "unknown node": unlisted_node,
    "no node hosts the actor type": unlisted_actor,
    "a method has waited, and changed nothing": waiting_method,
    "timed out waiting for the Raft cluster": without_a_majority,
    "not the leader": leaderless,
    "unrecognised files in the data folder": unknown_files,
    "newer storage format": newer_format,
    "migration failed": damaged_format_1,
}


@pytest.mark.parametrize("row", TROUBLES)
async def test_each_troubleshooting_scenario_raises_its_documented_error_class(row):
    with pytest.raises(getattr(errors, CLASSES[row])):
        await TROUBLES[row]()


def test_every_row_of_the_troubleshooting_table_has_a_test():
    assert list(CLASSES) == list(TROUBLES)
