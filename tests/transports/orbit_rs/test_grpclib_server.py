"""On grpclib's own server, Orbit's services work or name the server that they need."""

import socket
from contextlib import asynccontextmanager

import pytest
from grpclib.server import Server

from orbit_net import orbit_rs as orbit
from orbit_net.client import Channel
from orbit_net.errors import RpcError
from orbit_net.proto.orbit import shared, transactions
from orbit_net.proto.orbit.transactions.services import TransactionServiceStub
from orbit_net.security import ClusterSecret, ClusterSecurity
from orbit_net.transactions import TransactionService

pytestmark = [pytest.mark.anyio, pytest.mark.parametrize("anyio_backend", ["asyncio"])]

NODE = orbit.NodeId("a")
SECRET = ClusterSecret("what the nodes know")
REMEDY = "orbit_net.server.Server"


@asynccontextmanager
async def channel_to(service):
    server, listener = Server([service]), socket.create_server(("127.0.0.1", 0))
    await server.start(sock=listener)
    try:
        async with Channel(f"127.0.0.1:{listener.getsockname()[1]}") as channel:
            yield channel
    finally:
        server.close()
        await server.wait_closed()


async def test_health_check_logs_the_server_that_it_needs(caplog):
    async with channel_to(orbit.OrbitHealthService()) as channel:
        with pytest.raises(RpcError):
            await orbit.HealthServiceStub(channel).check(shared.HealthCheckRequest(service="orbit"))
    assert REMEDY in caplog.text


async def test_invocation_stream_names_the_server_that_it_needs():
    async with channel_to(orbit.OrbitConnectionService(NODE, lambda request: "1")) as channel:
        with pytest.raises(RpcError, match=REMEDY):
            await anext(orbit.ConnectionServiceStub(channel).open_stream([]))


async def test_transaction_service_does_not_respond_without_its_authorize_hook():
    security = ClusterSecurity(secret=SECRET, authorize=lambda call: "denied")
    async with channel_to(TransactionService(NODE, security=security)) as channel:
        stub = TransactionServiceStub(channel)
        with pytest.raises(RpcError, match=REMEDY):
            await stub.get_transaction_status(transactions.TransactionStatusRequest())
        with pytest.raises(RpcError, match=REMEDY):
            await stub.transaction_health_check(transactions.HealthCheckRequest())


@pytest.mark.parametrize("security", [None, ClusterSecurity(secret=SECRET)], ids=["open", "secured"])
async def test_transaction_service_that_has_no_hook_responds(security):
    async with channel_to(TransactionService(NODE, security=security, version="7")) as channel:
        response = await TransactionServiceStub(channel).transaction_health_check(transactions.HealthCheckRequest())
    assert response.version == "7"
