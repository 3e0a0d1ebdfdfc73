"""Address types and target schemes, with grpcio on either side."""

from __future__ import annotations

import socket

import grpc
import pytest
from grpclib.const import Status

from orbit_net.client import Channel
from orbit_net.errors import RpcError
from support.echo import EchoStub, RawCodec
from support.grpcio_peer import grpcio_client, in_thread, our_client, our_server

pytestmark = pytest.mark.anyio


def _has_ipv6():
    try:
        with socket.create_server(("::1", 0), family=socket.AF_INET6):
            return True
    except OSError:
        return False


ADDRESSES = [
    "127.0.0.1:0",
    "localhost:0",
    pytest.param("[::1]:0", marks=pytest.mark.skipif(not _has_ipv6(), reason="not applicable: no IPv6 here")),
    "unix:{directory}/socket",
]


@pytest.mark.parametrize("address", ADDRESSES)
async def test_grpcio_reaches_our_server_on_each_address_type(address, tmp_path):
    async with our_server(address=address.format(directory=tmp_path)) as (_, stub):
        assert await in_thread(stub.unary, b"hello") == b"hello"


@pytest.mark.parametrize("address", ADDRESSES)
async def test_our_client_reaches_grpcio_on_each_address_type(address, tmp_path):
    async with our_client(address=address.format(directory=tmp_path)) as (_, stub):
        assert await stub.unary(b"hello") == b"hello"


@pytest.mark.parametrize("scheme", ["dns:///{}", "ipv4:{}", "http://{}"])
async def test_channel_accepts_dns_ipv4_and_http_target_schemes(scheme):
    async with our_client() as (_, stub):
        async with Channel(scheme.format(stub.channel.target), codec=RawCodec()) as channel:
            assert await EchoStub(channel).unary(b"hello") == b"hello"


async def test_closed_port_is_unavailable_for_our_client_and_grpcio(free_tcp_port):
    target = f"127.0.0.1:{free_tcp_port}"
    async with Channel(target, codec=RawCodec()) as channel:
        with pytest.raises(RpcError) as caught:
            await EchoStub(channel).unary(b"")
        assert caught.value.status is Status.UNAVAILABLE
        assert target in caught.value.message
    async with grpcio_client(target) as stub:
        with pytest.raises(grpc.RpcError) as refused:
            await in_thread(stub.unary, b"")
        assert refused.value.code() is grpc.StatusCode.UNAVAILABLE


async def test_grpcio_call_after_our_server_closed_is_unavailable():
    async with our_server() as (server, stub):
        assert await in_thread(stub.unary, b"hello") == b"hello"
        server.close()
        await server.wait_closed()
        with pytest.raises(grpc.RpcError) as caught:
            await in_thread(stub.unary, b"hello")
        assert caught.value.code() is grpc.StatusCode.UNAVAILABLE
