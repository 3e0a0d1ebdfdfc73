"""Handlers chosen per call, services added later, raw metadata, and the options of single addresses."""

import errno
import socket
from contextlib import asynccontextmanager

import pytest
from grpclib.const import Cardinality, Handler

from orbit_net._rpc.client.config.method_table import RawPath
from orbit_net.client import Channel, RawMetadata
from orbit_net.errors import ConfigurationError, RpcError
from orbit_net.server import BoundAddress, Server, ServerSettings, current_call
from orbit_net.status import Status
from support.echo import Echo, EchoStub, RawCodec, running

pytestmark = pytest.mark.anyio


@asynccontextmanager
async def stub_of(target, **options):
    async with Channel(target, codec=RawCodec(), **options) as channel:
        yield EchoStub(channel)


@pytest.mark.parametrize("is_async", [False, True])
async def test_router_chooses_the_handler_of_each_call(is_async):
    async def twice(call):
        request = await call.recv_message()
        await call.send_message(request)
        await call.send_message(request)

    def route(call):
        return Handler(twice, Cardinality.UNARY_STREAM, bytes, bytes) if "tenant" in call.metadata else None

    async def route_later(call):
        return route(call)

    async with Server([], codec=RawCodec(), router=route_later if is_async else route) as server:
        async with stub_of(*await server.listen("127.0.0.1:0")) as stub:
            assert [reply async for reply in stub.count(b"a", metadata={"tenant": "x"})] == [b"a", b"a"]
            with pytest.raises(RpcError, match="Method not found"):
                await stub.unary(b"")


@pytest.mark.parametrize("hide", [False, True])
async def test_added_service_answers_on_a_connection_that_was_rejected_before(hide):
    async with Server([], codec=RawCodec(), settings=ServerSettings(hide_methods=hide)) as server:
        async with stub_of(*await server.listen("127.0.0.1:0")) as stub:
            for _ in range(3):  # until the header block is cached
                with pytest.raises(RpcError, match="Method not found"):
                    await stub.unary(b"a")
            server.add_service(Echo())
            assert await stub.unary(b"a") == b"a"
        with pytest.raises(ConfigurationError, match="two services handle"):
            server.add_service(Echo())


async def test_custom_router_serves_any_method_path_and_ok_status_can_carry_a_message():
    async def handle(call):
        await call.send_message(call.method.encode())
        await call.send_trailing_metadata(status_message="fine")

    handler = Handler(handle, Cardinality.UNARY_UNARY, bytes, bytes)
    async with Server([], codec=RawCodec(), router=lambda _: handler) as server:
        [target] = await server.listen("127.0.0.1:0")
        async with Channel(target, codec=RawCodec()) as channel:
            async with channel.request(RawPath("no-slash"), Cardinality.UNARY_UNARY, bytes, bytes) as call:
                await call.send_message(b"", end=True)
                assert await call.recv_message() == b"no-slash"
            assert call.status_message == "fine"


async def test_raw_request_metadata_exposes_reserved_headers_to_the_handler():
    class Raw(Echo):
        async def unary(self, request):
            raw = dict(current_call().raw_metadata)
            assert "user-agent" in raw
            assert not current_call().metadata
            return raw["grpc-trace-bin"]

    async with running(Raw()) as (_, _, stub):
        assert await stub.unary(b"", metadata=RawMetadata({"grpc-trace-bin": b"\0\1"})) == b"\0\1"


async def test_tls_given_to_listen_applies_only_to_that_address(site):
    async with Server([Echo()], codec=RawCodec()) as server:
        [plain] = await server.listen("127.0.0.1:0")
        [secure] = await server.listen("https://127.0.0.1:0", tls=site.for_server())
        async with stub_of(plain) as first, stub_of(secure, tls=site.for_client()) as second, stub_of(secure) as third:
            assert await first.unary(b"a") == await second.unary(b"a") == b"a"
            with pytest.raises(RpcError) as failure:
                await third.unary(b"a")
            assert failure.value.status is Status.UNAVAILABLE
        with pytest.raises(ConfigurationError, match="requires plaintext"):
            await server.listen("http://127.0.0.1:0", tls=site.for_server())


@pytest.mark.parametrize(
    "address", ["localhost:0", pytest.param("unix:socket", marks=pytest.mark.posix("Unix sockets"))]
)
async def test_server_can_listen_once_on_an_address_bound_in_advance(address, tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    with BoundAddress(address) as bound:
        with pytest.raises(ConfigurationError, match=str(errno.EADDRINUSE)):
            BoundAddress(bound.targets[0])
        async with Server([Echo()], codec=RawCodec()) as server:
            assert await server.listen(bound) == bound.targets
            bound.close()
            async with stub_of(bound.targets[0]) as stub:
                assert await stub.unary(b"a") == b"a"
            with pytest.raises(ConfigurationError, match="already serves it"):
                await server.listen(bound)
    assert not list(tmp_path.iterdir())


@pytest.mark.posix("Unix sockets")
def test_bound_address_replaces_a_stale_socket_file_and_removes_its_own(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    with socket.socket(socket.AF_UNIX) as stale:
        stale.bind("socket")
    with BoundAddress("unix:socket") as bound:
        assert bound.port is None
    assert not list(tmp_path.iterdir())
