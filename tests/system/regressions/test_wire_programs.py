"""Requests and responses that gateways, proxies and REST clients send are read as they were meant."""

import json
import tomllib
from contextlib import asynccontextmanager, closing, suppress
from http.client import HTTPConnection
from itertools import chain, count
from pathlib import Path

import anyio
import pytest
from anyio.abc import SocketAttribute
from anyio.streams.buffered import BufferedByteReceiveStream
from h2.config import H2Configuration
from h2.connection import H2Connection
from h2.errors import ErrorCodes
from h2.events import StreamEnded
from packaging.requirements import Requirement

from orbit_net.client import Channel
from orbit_net.codec import Codec
from orbit_net.errors import RpcError
from orbit_net.proto.google.protobuf import FieldMask
from orbit_net.server import Server
from orbit_net.status import Status

pytestmark = [pytest.mark.anyio, pytest.mark.once]


@asynccontextmanager
async def channel_to(serve, **options):
    """Yield a channel whose connections go to ``serve(socket)``."""

    async def serve_and_close(socket):
        with suppress(anyio.BrokenResourceError):
            async with socket:
                await serve(socket)

    async with await anyio.create_tcp_listener(local_host="127.0.0.1") as listener, anyio.create_task_group() as tasks:
        tasks.start_soon(listener.serve, serve_and_close)
        async with Channel(f"127.0.0.1:{listener.extra(SocketAttribute.local_port)}", **options) as channel:
            yield channel
        tasks.cancel_scope.cancel()


async def connect_error(shop, response):
    """Return the error of a Connect call to a server that sends ``response`` and closes the connection."""

    async def serve(socket):
        await BufferedByteReceiveStream(socket).receive_until(b"\r\n\r\n", 65_536)
        await socket.send(response)

    async with channel_to(serve, protocol="connect") as channel:
        with pytest.raises(RpcError) as caught:
            await shop.services.ShopStub(channel).purge(shop.Item())
    return caught.value


async def rest_call(service, method, url, body=None):
    def call(address):
        with closing(HTTPConnection(address)) as connection:
            connection.request(method, url, body, {"content-type": "application/json"})
            return json.load(connection.getresponse())

    async with Server([service], web=True) as server:
        [address] = await server.listen("127.0.0.1:0")
        return await anyio.to_thread.run_sync(call, address)


async def test_headers_of_a_connect_error_can_be_read_but_are_not_forwarded(shop):
    response = (
        b"HTTP/1.1 409 Conflict\r\ncontent-type: application/json\r\ncontent-length: 18\r\n"
        b'trailer-cost: 7\r\nquota: daily\r\nx-gateway-token: made-up\r\n\r\n{"code":"aborted"}'
    )
    error = await connect_error(shop, response)
    assert error.trailing_metadata.get("quota") == "daily"
    assert list(error.trailing_metadata) == ["cost"]


async def test_connect_reply_without_a_length_is_not_trusted(shop):
    first_field = bytes(shop.Item("tea"))
    error = await connect_error(shop, b"HTTP/1.1 200 OK\r\ncontent-type: application/proto\r\n\r\n" + first_field)
    assert error.status is Status.UNAVAILABLE


async def test_query_parameter_asks_for_a_dry_run_beside_a_body(shop):
    class Shop(shop.services.ShopBase):
        async def purge(self, request):
            return shop.Item("kept" if request.validate_only else "deleted")

    assert await rest_call(Shop(), "POST", "/v1/items:purge?validateOnly=true", "{}") == {"name": "kept"}


async def test_url_of_a_document_does_not_reach_the_route_of_a_list(shop):
    class Shop(shop.services.ShopBase):
        async def get(self, request):
            return shop.Item("Get")

        async def list(self, request):
            return shop.Item("List")

    assert await rest_call(Shop(), "GET", "/v1/docs/users/ada") == {"name": "Get"}


async def test_call_that_a_reloading_proxy_refuses_twice_succeeds(shop):
    attempts = count(1)

    async def serve(socket):
        peer = H2Connection(H2Configuration(client_side=False))
        peer.initiate_connection()
        async for data in socket:
            for stream in [event.stream_id for event in peer.receive_data(data) if isinstance(event, StreamEnded)]:
                if next(attempts) <= 2:
                    peer.reset_stream(stream, ErrorCodes.REFUSED_STREAM)
                else:
                    peer.send_headers(stream, [(":status", "200"), ("content-type", "application/grpc")])
                    peer.send_data(stream, bytes(5))
                    peer.send_headers(stream, [("grpc-status", "0")], end_stream=True)
            await socket.send(peer.data_to_send())

    async with channel_to(serve) as channel:
        assert await shop.services.ShopStub(channel).get(shop.Item()) == shop.Item()
    assert next(attempts) == 4


def test_default_codec_reads_many_short_strings():
    assert len(Codec().decode(bytes(FieldMask(paths=["abc"] * 200_000)), FieldMask).paths) == 200_000


@pytest.mark.parametrize(("name", "future"), [("hpack", "4.999"), ("pg8000", "1.999"), ("trio", "0.999")])
def test_dependency_whose_internals_are_used_has_an_upper_bound(name, future):
    project = tomllib.loads((Path(__file__).parents[3] / "pyproject.toml").read_text("utf-8"))["project"]
    requirements = map(Requirement, chain(project["dependencies"], *project["optional-dependencies"].values()))
    assert future not in {one.name: one.specifier for one in requirements}[name]
