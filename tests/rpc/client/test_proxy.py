"""Channels through an HTTP proxy: by their own setting and by the environment, in plain text and over TLS."""

import logging
from contextlib import asynccontextmanager

import anyio
import pytest

from orbit_net.client import BackoffPolicy, Channel, ChannelSettings, ConnectionPool
from orbit_net.errors import ConfigurationError, RpcError
from orbit_net.server import Server
from orbit_net.status import Status
from support.connect_proxy import proxy
from support.echo import Echo, EchoStub, RawCodec
from support.memory import HANG, in_memory
from support.settle import assert_no_leaks
from support.timeouts import retry_until_started

pytestmark = pytest.mark.anyio

SECRET = "s3cr3tw0rd"


@pytest.fixture(autouse=True)
def no_variables(monkeypatch):
    """Tests say themselves what the environment is."""
    for name in ("grpc_proxy", "https_proxy", "no_grpc_proxy", "no_proxy"):
        monkeypatch.delenv(name, raising=False)
        monkeypatch.delenv(name.upper(), raising=False)


@asynccontextmanager
async def proxied(tls=None, **options):
    """Give ``(server, proxy)``; every tunnel leads to the server."""
    with anyio.fail_after(HANG):
        async with Server([Echo()], codec=RawCodec(), tls=tls) as server:
            [target] = await server.listen("127.0.0.1:0")
            async with proxy(target, **options) as given:
                yield server, given


@pytest.mark.parametrize("glue", [False, True])
async def test_all_call_types_work_through_an_http_connect_proxy(glue):
    async with proxied() as (_server, given):
        async with Channel("backend.test:50051", codec=RawCodec(), proxy=given.url_with("u:p")) as channel:
            stub = EchoStub(channel)
            assert await stub.unary(b"x" * 100_000) == b"x" * 100_000
            assert [number async for number in stub.count(b"3")] == [b"0", b"1", b"2"]
            assert await stub.sum([b"1", b"2"]) == b"3"
            async with stub.chat() as call:
                await call.send_message(b"x")
                assert await call.recv_message() == b"x"
                await call.end()
            await assert_no_leaks(channel)
        assert given.asked == ["backend.test:50051"]


@pytest.mark.slow
async def test_tls_through_a_proxy_verifies_the_targets_host_name(site):
    async with proxied(tls=site.for_server()) as (_server, given):
        tls = site.for_client()
        for target in ("https://localhost:5", "localhost:5"):
            async with Channel(target, codec=RawCodec(), tls=tls, proxy=given.url) as channel:
                assert await EchoStub(channel).unary(b"x") == b"x"
                assert channel.secure
        async with Channel("backend.test:5", codec=RawCodec(), tls=tls, proxy=given.url) as channel:
            with pytest.raises(RpcError, match=r"certificate is not for .backend\.test."):
                await EchoStub(channel).unary(b"x")
        assert given.asked == ["localhost:5", "localhost:5", "backend.test:5"]


@pytest.mark.parametrize("name", ["grpc_proxy", "https_proxy", "HTTPS_PROXY"])
async def test_proxy_environment_variables_are_read_at_channel_construction(monkeypatch, name):
    async with proxied() as (_server, given):
        monkeypatch.setenv(name, given.url)
        channel = Channel("backend.test:50051", codec=RawCodec())
        monkeypatch.delenv(name)
        async with channel:
            assert await EchoStub(channel).unary(b"x") == b"x"
        assert given.asked == ["backend.test:50051"]


async def test_environment_proxy_is_bypassed_for_loopback_no_proxy_and_connectors(monkeypatch):
    async with proxied() as (server, given):
        [target] = server.addresses
        monkeypatch.setenv("https_proxy", given.url)
        port = target.rpartition(":")[2]
        for options in ({"proxy": None}, {}):
            async with Channel(target, codec=RawCodec(), **options) as channel:
                assert await EchoStub(channel).unary(b"x") == b"x"
        async with Channel(f"localhost:{port}", codec=RawCodec()) as channel:
            assert await EchoStub(channel).unary(b"x") == b"x"
        monkeypatch.setenv("no_proxy", ".test")
        async with Channel("backend.test:1", codec=RawCodec()) as channel:
            with pytest.raises(RpcError, match=r"cannot connect to backend\.test:1"):
                await EchoStub(channel).unary(b"x", timeout=5)
        async with in_memory() as (_, channel, stub):
            assert await stub.unary(b"x") == b"x"
        assert given.requests == []


async def test_pool_connects_through_its_proxy():
    async with proxied() as (_, given):
        async with ConnectionPool(codec=RawCodec(), proxy=given.url) as pool:
            connection = await pool.get_connection("http://node1:50051")
            assert await EchoStub(connection).unary(b"x") == b"x"
        assert given.asked == ["node1:50051"]


async def test_proxy_rejection_is_reported_without_the_credentials(caplog):
    caplog.set_level(logging.DEBUG)
    async with proxied(answer=b"HTTP/1.1 407 Proxy Authentication Required\r\n\r\n") as (_server, given):
        async with Channel("backend.test:1", codec=RawCodec(), proxy=given.url_with(f"user:{SECRET}")) as channel:
            with pytest.raises(RpcError) as raised:
                await EchoStub(channel).unary(b"x")
            assert raised.value.status is Status.UNAVAILABLE
            assert "407 Proxy Authentication Required" in raised.value.message
            assert f"through the proxy http://***@127.0.0.1:{given.port}" in raised.value.message
            for text in (raised.value.message, repr(channel), caplog.text):
                assert SECRET not in text
                assert "dXNlcj" not in text


async def test_channel_reconnects_after_the_proxy_recovers():
    settings = ChannelSettings(backoff=BackoffPolicy(initial=0.01, maximum=0.01))
    async with proxied(answer=b"HTTP/1.1 502 Bad Gateway\r\n\r\n") as (_server, given):
        async with Channel("backend.test:1", codec=RawCodec(), proxy=given.url, settings=settings) as channel:
            stub = EchoStub(channel)
            with pytest.raises(RpcError, match="502 Bad Gateway"):
                await stub.unary(b"x")
            given.answer = b"HTTP/1.1 200 OK\r\n\r\n"
            assert await stub.with_options(wait_for_ready=True).unary(b"x") == b"x"


async def test_timeout_error_names_an_unresponsive_proxy():
    """The error names the proxy, because its time is shorter than that of the attempt."""
    told = ""
    async with proxied(answer=None) as (_server, given):

        async def call(timeout):
            nonlocal told
            settings = ChannelSettings(connect_timeout=timeout)
            by_proxy = rf"proxy {given.url}: it did not answer within {timeout / 2:g} s"
            async with Channel("backend.test:1", codec=RawCodec(), proxy=given.url, settings=settings) as channel:
                with pytest.raises(
                    RpcError, match=rf"{by_proxy}|no HTTP/2 connection .* within {timeout:g} s"
                ) as raised:
                    await EchoStub(channel).unary(b"x")
            told = str(raised.value)

        # The attempt's own time may be up first on a machine that stops for so long.
        await retry_until_started(call, lambda: "proxy" in told, first=0.4)


def test_channel_rejects_non_http_proxies_and_proxied_unix_sockets(monkeypatch):
    with pytest.raises(ConfigurationError, match=r"proxy is 'https://\*\*\*@p'; only"):
        Channel("a:1", proxy="https://u:p@p")
    with pytest.raises(ConfigurationError, match="Unix socket"):
        Channel("unix:/x", proxy="http://p")
    monkeypatch.setenv("https_proxy", "ftp://p")
    with pytest.raises(ConfigurationError, match="https_proxy is 'ftp://p'; only"):
        Channel("a:1")
