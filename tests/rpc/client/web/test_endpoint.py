"""Targets, TLS, proxies, and the choice of a protocol in the blocking API and the grpcio adapter."""

import queue

import anyio
import pytest

from orbit_net import grpcio, sync
from orbit_net.client import Channel, ChannelSettings, WebProtocol
from orbit_net.errors import ConfigurationError
from orbit_net.net import Credentials
from orbit_net.server import Server
from support.connect_proxy import proxy
from support.echo import Echo, EchoStub, RawCodec
from support.http_server import response, scripted
from support.timeouts import HANG

pytestmark = pytest.mark.anyio


@pytest.mark.parametrize(("path", "sent"), [("/", ""), ("/api/v1/", "/api/v1"), ("/a b/ü\r\n", "/a%20b/%C3%BC%0D%0A")])
async def test_path_of_the_target_precedes_the_method(path, sent):
    async with (
        scripted(response()) as server,
        Channel(server.url + path, protocol="connect", codec=RawCodec()) as channel,
    ):
        await EchoStub(channel).unary(b"")
    assert server.heads[0][0] == f"POST {sent}/test.Echo/Unary HTTP/1.1"


@pytest.mark.parametrize(
    "create",
    [
        lambda: Channel("http://a.test/api"),
        lambda: Channel("http://a.test", protocol="web"),
        lambda: Channel("http://a.test/?key=secret", protocol="connect"),
        lambda: Channel("http://me:secret@a.test/api", protocol="connect"),
        lambda: Channel("a.test:1", protocol="connect", settings=ChannelSettings(authenticate=print)),
        lambda: WebProtocol("grpc-web", use_get=True),
        lambda: WebProtocol("connect", http_version=2),
        lambda: WebProtocol("connect", max_connections=0),
    ],
)
def test_invalid_configuration_is_rejected_without_its_secrets(create):
    with pytest.raises(ConfigurationError) as caught:
        create()
    assert "secret" not in str(caught.value)


async def test_plaintext_request_goes_to_http_proxy_with_the_whole_url(monkeypatch):
    async with scripted(response(b"a")) as server:
        monkeypatch.setenv("http_proxy", server.url.replace("//", "//me:pw@"))
        async with Channel("http://a.test/api", protocol="connect", codec=RawCodec()) as channel:
            assert await EchoStub(channel).unary(b"") == b"a"
    assert server.heads[0][:2] == ["POST http://a.test/api/test.Echo/Unary HTTP/1.1", "host: a.test"]
    assert "proxy-authorization: Basic bWU6cHc=" in server.heads[0]


@pytest.mark.parametrize(("scheme", "authority"), [("http://", "other.test"), ("static:", None)])
async def test_plaintext_is_tunnelled_if_the_url_cannot_name_the_address(scheme, authority):
    options = {"protocol": "connect", "codec": RawCodec(), "settings": ChannelSettings(authority=authority)}
    async with (
        scripted(b"HTTP/1.1 200 OK\r\n\r\n", response(b"a")) as server,
        Channel(f"{scheme}127.0.0.1:1", proxy=server.url, **options) as channel,
    ):
        assert await EchoStub(channel).unary(b"") == b"a"
    assert server.heads[0][0] == "CONNECT 127.0.0.1:1 HTTP/1.1"
    assert server.heads[1][:2] == ["POST /test.Echo/Unary HTTP/1.1", f"host: {authority or '127.0.0.1:1'}"]


@pytest.mark.parametrize("target", ["localhost:80/api", "a.test/api", "[::1]:80/api"])
def test_path_without_a_scheme_is_rejected_with_the_remedy(target):
    with pytest.raises(ConfigurationError, match="start with http://"):
        Channel(target, protocol="connect")


@pytest.mark.slow
async def test_shared_credentials_negotiate_each_channels_http_version_through_a_tunnel(site):
    tls, found = Credentials.for_client(site.for_client()), []
    async with Server([Echo()], codec=RawCodec(), tls=site.for_server(), web=True) as server:
        [target] = await server.listen("127.0.0.1:0")
        async with proxy(target) as tunnel:
            for protocol in (WebProtocol("connect", http_version="1.1"), "grpc-web", "grpc"):
                async with Channel(target, protocol=protocol, codec=RawCodec(), tls=tls, proxy=tunnel.url) as channel:
                    assert await EchoStub(channel).unary(b"a") == b"a"
                    found.append(type(channel.subchannel.connection).__name__)
    assert found == ["Http1Pool", "Http2Client", "DialedConnection"]


async def test_blocking_channel_takes_a_protocol():
    def call():
        with sync.Channel(server.url, protocol="connect", codec=RawCodec()) as channel:
            return sync.Stub(channel)._unary_unary("/a.B/C", b"", bytes)

    async with scripted(response(b"a")) as server:
        assert await anyio.to_thread.run_sync(call) == b"a"


async def test_grpcio_channels_take_the_protocol_from_an_option_or_else_the_environment(monkeypatch):
    def call():
        with grpcio.insecure_channel(target) as channel:
            return channel.unary_unary("/a.B/C")(b"")

    monkeypatch.setenv("ORBIT_NET_PROTOCOL", "Connect/api")
    async with scripted(response(b"a")) as server:
        target = server.url.removeprefix("http://")
        assert await anyio.to_thread.run_sync(call) == b"a"
        async with grpcio.aio.insecure_channel(target, [("orbit_net.protocol", "connect")]) as channel:
            assert [await channel.unary_unary("/a.B/C")(b"") for _ in range(2)] == [b"a", b"a"]
    assert [head[0].split()[1] for head in server.heads] == ["/api/a.B/C", "/a.B/C", "/a.B/C"]


@pytest.mark.parametrize(("protocol", "marker"), [("grpc-web+h2", "1"), ("Connect+H2/", None)])
async def test_grpcio_channel_makes_a_bidirectional_call_over_plaintext_http2(protocol, marker):
    def chat():
        requests = queue.SimpleQueue()
        with grpcio.insecure_channel(target, [("orbit_net.protocol", protocol)]) as channel:
            replies = channel.stream_stream("/test.Echo/Chat")(iter(requests.get, None), timeout=HANG)
            for message in (b"a", b"b"):
                requests.put(message)
                assert next(replies) == message
            requests.put(None)
            assert list(replies) == []

    class Reporting(Echo):
        async def chat(self, stream):
            markers.append(stream.metadata.get("x-grpc-web"))
            await super().chat(stream)

    markers = []
    async with Server([Reporting()], codec=RawCodec(), web=True) as server:
        [target] = await server.listen("127.0.0.1:0")
        await anyio.to_thread.run_sync(chat)
    assert markers == [marker]


async def test_grpcio_error_has_the_headers_of_a_gateway_as_initial_metadata():
    def call():
        with grpcio.insecure_channel(
            server.url.removeprefix("http://"), [("orbit_net.protocol", "grpc-web")]
        ) as channel:
            channel.unary_unary("/a.B/C")(b"")

    async with scripted(response(b"slow down", "text/plain", 429, retry_after=7, set_cookie="secret")) as server:
        with pytest.raises(grpcio.RpcError, match="HTTP status 429") as caught:
            await anyio.to_thread.run_sync(call)
    assert ("retry-after", "7") in caught.value.initial_metadata()
    assert "secret" not in repr(caught.value)
