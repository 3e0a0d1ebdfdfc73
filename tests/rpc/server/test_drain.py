"""Graceful shutdown: health status, endless streams, the grace period, and clients that connect meanwhile."""

import socket
from contextlib import ExitStack

import anyio
import pytest
from hyperframe.frame import GoAwayFrame, SettingsFrame

from orbit_net._rpc.transport.connection import Connection
from orbit_net.actors import OrbitConnectionService
from orbit_net.client import Channel
from orbit_net.errors import RpcError
from orbit_net.health import GrpcHealthService, HealthRegistry, OrbitHealthService, ServingStatus
from orbit_net.model import NodeId
from orbit_net.orca import LoadMetrics, OrcaService
from orbit_net.proto.grpc.health import v1
from orbit_net.proto.grpc.health.v1.services import HealthStub
from orbit_net.proto.orbit import shared
from orbit_net.proto.orbit.consensus.services import RaftConsensusStub
from orbit_net.proto.orbit.shared.services import ConnectionServiceStub, HealthServiceStub
from orbit_net.proto.xds.service.orca.v3 import OrcaLoadReportRequest
from orbit_net.proto.xds.service.orca.v3.services import OpenRcaServiceStub
from orbit_net.raft import RaftConsensus, RaftService
from orbit_net.server import Server, current_call
from orbit_net.testing import ChannelFor, virtual_time
from support.echo import Echo, EchoStub, RawCodec
from support.memory import HANG, memory_pair
from support.rawpeer import HELLO, RawPeer
from support.settle import until

pytestmark = pytest.mark.anyio

GRACE = 30.0
SERVING, NOT_SERVING = ServingStatus.SERVING, ServingStatus.NOT_SERVING

BURST = 100


async def nobody(request):
    """No actor is invoked."""
    raise AssertionError(request)


async def follow(stream, seen, look=lambda message: message):
    """Note what comes in a stream until it ends well."""
    async with stream:
        async for message in stream:
            seen.append(look(message))
    seen.append("end")


async def follow_to_unavailable(stream, seen):
    """Wait for the end of a stream whose client may yet have sent a request."""
    with pytest.raises(RpcError, match="the requests without a response have not run"):
        await follow(stream, seen)
    seen.append("end")


async def test_drain_ends_built_in_watch_streams_before_goaway(monkeypatch):
    """Watches hear NOT_SERVING and end before the connection says GOAWAY; all other streams of ours do too."""
    left, drain = [], Connection.drain
    monkeypatch.setattr(Connection, "drain", lambda self: (left.append(self.open_streams), drain(self))[1])
    registry = HealthRegistry()
    services = [
        OrbitHealthService(registry),
        GrpcHealthService(registry),
        OrcaService(LoadMetrics()),
        OrbitConnectionService(NodeId("n1"), nobody),
        RaftService(RaftConsensus(NodeId("n1"), [NodeId("n1")])),
    ]
    site = ChannelFor(services)
    async with virtual_time(), site as channel, anyio.create_task_group() as tasks:
        heard = {name: [] for name in ("orbit", "grpc", "load", "actors", "raft")}
        status = lambda message: int(message.status)  # noqa: E731
        for name, stream, look in (
            ("orbit", HealthServiceStub(channel).watch(shared.HealthCheckRequest(service="orbit")), status),
            ("grpc", HealthStub(channel).watch(v1.HealthCheckRequest()), status),
            ("load", OpenRcaServiceStub(channel).stream_core_metrics(OrcaLoadReportRequest()), type),
        ):
            tasks.start_soon(follow, stream, heard[name], look)
        tasks.start_soon(follow_to_unavailable, ConnectionServiceStub(channel).open_stream(), heard["actors"])
        tasks.start_soon(follow, RaftConsensusStub(channel).exchange(), heard["raft"])
        await until(lambda: heard["orbit"] and heard["grpc"] and heard["load"])
        await until(lambda: site.server.connections[0].open_streams == 5)

        began = anyio.current_time()
        await site.server.drain(GRACE)
        assert anyio.current_time() - began < 1.0
        await until(lambda: all(seen and seen[-1] == "end" for seen in heard.values()))
        assert heard["orbit"] == heard["grpc"] == [SERVING, NOT_SERVING, "end"]
        assert left == [1]  # Raft's stream, on which other calls may depend, ends last
        assert registry.get("orbit") is SERVING  # of another server of the process


class Endless(Echo):
    """Notes what it hears of the drain, and goes on."""

    def __init__(self):
        self.heard = []

    async def unary(self, request):
        await anyio.sleep(float(request))
        return request

    async def chat(self, stream):
        self.heard.append(stream.draining)
        stream.on_drain(lambda: self.heard.append(stream.draining))
        await anyio.sleep_forever()

    async def count(self, request):
        current_call().on_drain(self.fail)
        await anyio.sleep_forever()
        yield request

    def fail(self):
        """Raise at whoever tells."""
        raise RuntimeError("not now")


async def test_drain_notifies_handlers_and_waits_for_them_until_the_grace_expires(caplog):
    service = Endless()
    site = ChannelFor([service], RawCodec())
    async with virtual_time(), site as channel, anyio.create_task_group() as tasks:
        stub, answers = EchoStub(channel), []

        async def ask():
            answers.append(await stub.unary(b"10"))

        async def wait(stream):
            with pytest.raises(RpcError, match="shutting down"):
                await follow(stream, [])

        tasks.start_soon(ask)
        tasks.start_soon(wait, stub.chat())
        tasks.start_soon(wait, stub.count(b"1"))
        await until(lambda: service.heard == [False] and site.server.connections[0].open_streams == 3)
        began = anyio.current_time()
        await site.server.drain(GRACE)
        assert anyio.current_time() - began == pytest.approx(GRACE, abs=1)
        assert answers == [b"10"]
        assert service.heard == [False, True]
        assert [str(record.exc_info[1]) for record in caplog.records if record.exc_info] == ["not now"]


async def test_call_arriving_during_drain_is_notified_and_health_is_not_serving():
    registry = HealthRegistry()
    service = Endless()
    site = ChannelFor([GrpcHealthService(registry)])
    async with site as channel:
        site.server._context.drain.start()
        stub = HealthStub(channel)
        assert (await stub.check(v1.HealthCheckRequest())).status == NOT_SERVING
        assert {each.status for each in (await stub.list(v1.HealthListRequest())).statuses.values()} == {NOT_SERVING}
        assert [each.status async for each in stub.watch(v1.HealthCheckRequest())] == [NOT_SERVING]
    site = ChannelFor([service], RawCodec())
    async with site as channel, EchoStub(channel).chat() as call:
        site.server._context.drain.start()
        await call.send_message(b"x")
        await until(lambda: service.heard == [True, True])
        await call.aclose()


def connect(stack, address):
    """Return a socket that the system has connected, with a client's first frames; the server has not accepted it."""
    if address.startswith("unix:"):
        client = stack.enter_context(socket.socket(socket.AF_UNIX))
        client.connect(address.removeprefix("unix:"))
    else:
        host, _, port = address.rpartition(":")
        client = stack.enter_context(socket.create_connection((host, int(port))))
    # Now, and not in the client's turn: what comes after the server has closed its end resets the connection.
    client.sendall(HELLO)
    client.setblocking(False)
    return client


async def told(client):
    """Return the kinds of frames that a client reads, answering pings, before the server closes."""
    kind = anyio.abc.SocketStream if client.family == socket.AF_INET else anyio.abc.UNIXSocketStream
    async with await kind.from_socket(client) as stream:
        peer = RawPeer(stream)
        try:
            while True:
                await peer.read(GoAwayFrame)
        except (anyio.EndOfStream, anyio.IncompleteRead):
            return [type(frame) for frame in peer.seen]


@pytest.mark.once
@pytest.mark.slow
@pytest.mark.parametrize("way", ["drain", "close"])
@pytest.mark.parametrize("family", ["tcp", pytest.param("unix", marks=pytest.mark.posix("Unix sockets"))])
@pytest.mark.windows
async def test_connections_in_the_listen_backlog_get_goaway_on_shutdown(family, way, socket_folder):
    with anyio.fail_after(HANG), ExitStack() as stack:
        async with Server([Echo()], codec=RawCodec()) as server:
            [target] = await server.listen("127.0.0.1:0" if family == "tcp" else f"unix:{socket_folder}/s")
            await until(lambda: True)
            clients = [connect(stack, target) for _ in range(BURST)]
            seen = []

            async def client(number):
                seen.append(await told(clients[number]))

            async with anyio.create_task_group() as tasks:
                if way == "close":
                    server.close()
                else:
                    tasks.start_soon(server.drain)
                for number in range(BURST):
                    tasks.start_soon(client, number)
            await server.wait_closed()
        assert len(seen) == BURST
        assert all(kinds[0] is SettingsFrame and GoAwayFrame in kinds for kinds in seen)
        with pytest.raises(OSError, match=r"refused|No such file"):
            connect(stack, target)


@pytest.mark.slow
@pytest.mark.once
async def test_every_client_connecting_during_a_drain_gets_goaway():
    with anyio.fail_after(HANG), ExitStack() as stack:
        async with Server([Echo()], codec=RawCodec()) as server:
            [target] = await server.listen("127.0.0.1:0")
            outcomes = []

            async def client():
                while True:
                    try:
                        connected = connect(stack, target)
                    except OSError:
                        return
                    outcomes.append(await told(connected))

            async def drain():
                await until(lambda: len(server.connections) >= 20)
                await server.drain()

            async with anyio.create_task_group() as tasks:
                for _ in range(30):
                    tasks.start_soon(client)
                tasks.start_soon(drain)
        assert len(outcomes) >= 20
        assert all(kinds[0] is SettingsFrame and GoAwayFrame in kinds for kinds in outcomes)


@pytest.mark.once
@pytest.mark.parametrize("way", ["drain", "close"])
async def test_connection_handed_to_a_stopping_server_gets_settings_and_goaway(way):
    with anyio.fail_after(HANG):
        async with Server([Echo()], codec=RawCodec()) as server, anyio.create_task_group() as tasks:
            held, theirs = memory_pair()
            tasks.start_soon(server.serve_stream, theirs)
            await until(lambda: server.connections)
            tasks.start_soon(server.drain)
            await until(lambda: server._draining)
            if way == "close":
                server.close()
            ours, theirs = memory_pair()
            tasks.start_soon(server.serve_stream, theirs)
            async with held, ours:
                peer = RawPeer(ours)
                await peer.begin()
                assert isinstance(await peer.frame(), SettingsFrame)
                assert (await peer.read(GoAwayFrame)).error_code == 0
                with pytest.raises(anyio.EndOfStream):
                    while True:
                        await peer.read(GoAwayFrame)


@pytest.mark.slow
@pytest.mark.once
async def test_call_moves_to_another_server_if_drain_starts_during_tls_handshake(site):
    gate, reached = anyio.Event(), anyio.Event()
    tls = site.for_server()
    with anyio.fail_after(HANG):
        async with (
            Server([Echo()], codec=RawCodec(), tls=tls) as first,
            Server([Echo()], codec=RawCodec(), tls=tls) as second,
            anyio.create_task_group() as tasks,
        ):
            servers = iter([first, second])

            async def connector():
                server = next(servers)
                ours, theirs = memory_pair()
                if server is first:
                    receive = theirs.receive

                    async def late(size=65_536):
                        reached.set()
                        await gate.wait()
                        return await receive(size)

                    theirs.receive = late
                tasks.start_soon(server.serve_stream, theirs)
                return ours

            async def drain():
                await reached.wait()
                tasks.start_soon(first.drain)
                await until(lambda: first._draining)
                gate.set()

            tasks.start_soon(drain)
            async with Channel("localhost:1", codec=RawCodec(), connector=connector, tls=site.for_client()) as channel:
                assert await EchoStub(channel).unary(b"x") == b"x"
            await first.wait_closed()
