"""A drain by one call: health first, streams without an end give way, the rest is waited for. In virtual time."""

import anyio
import pytest

from orbit_net._rpc.transport.connection import Connection
from orbit_net.errors import RpcError
from orbit_net.health import GrpcHealthService, HealthRegistry, OrbitHealthService, ServingStatus
from orbit_net.load import LoadMetrics, OrcaService
from orbit_net.messaging import OrbitConnectionService
from orbit_net.model import NodeId
from orbit_net.proto.grpc.health import v1
from orbit_net.proto.grpc.health.v1.services import HealthStub
from orbit_net.proto.orbit import shared
from orbit_net.proto.orbit.consensus.services import RaftConsensusStub
from orbit_net.proto.orbit.shared.services import ConnectionServiceStub, HealthServiceStub
from orbit_net.proto.xds.service.orca.v3 import OrcaLoadReportRequest
from orbit_net.proto.xds.service.orca.v3.services import OpenRcaServiceStub
from orbit_net.raft import RaftConsensus, RaftService
from orbit_net.server import current_call
from orbit_net.testing import ChannelFor, virtual_time
from support.echo import Echo, EchoStub, RawCodec
from support.settle import until

pytestmark = pytest.mark.anyio

GRACE = 30.0
SERVING, NOT_SERVING = ServingStatus.SERVING, ServingStatus.NOT_SERVING


async def nobody(request):
    """No actor is invoked."""
    raise AssertionError(request)


async def follow(stream, seen, look=lambda message: message):
    """Note what comes in a stream until it ends well."""
    async with stream:
        async for message in stream:
            seen.append(look(message))
    seen.append("end")


async def test_streams_without_an_end_do_not_hold_a_drain_up(monkeypatch):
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
        for name, stream in (
            ("actors", ConnectionServiceStub(channel).open_stream()),
            ("raft", RaftConsensusStub(channel).exchange()),
        ):
            tasks.start_soon(follow, stream, heard[name])
        await until(lambda: heard["orbit"] and heard["grpc"] and heard["load"])
        await until(lambda: site.server.connections[0].open_streams == 5)

        began = anyio.current_time()
        await site.server.drain(GRACE)
        assert anyio.current_time() - began < 1.0
        await until(lambda: all(seen and seen[-1] == "end" for seen in heard.values()))
        assert heard["orbit"] == heard["grpc"] == [SERVING, NOT_SERVING, "end"]
        assert left == [0]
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


async def test_other_calls_are_waited_for(caplog):
    """They are told, may end or not, and what does not is cut off when the grace is over."""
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


async def test_a_call_that_comes_while_the_server_drains():
    """It hears of that at once; health is NOT_SERVING, whatever the registry says."""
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
