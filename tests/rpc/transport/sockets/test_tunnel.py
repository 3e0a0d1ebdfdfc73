"""HTTP CONNECT tunnels through a local proxy: requests, responses, errors and cancellation."""

import logging
import re

import anyio
import pytest

from orbit_net._rpc.transport.sockets.address import TcpAddress
from orbit_net._rpc.transport.sockets.proxy import parse_proxy
from orbit_net._rpc.transport.sockets.tunnel import connect_through
from orbit_net.errors import ConnectError
from support.checkpoints import at_every_checkpoint
from support.connect_proxy import OPENED, TunnelProxy, proxy
from support.timeouts import HANG

pytestmark = pytest.mark.anyio

TARGET = TcpAddress("backend.test", 50051)
SECRET = "s3cr3tw0rd"


async def tunnel(given, *, credentials=None, address=TARGET, timeout=5.0):
    """Open a tunnel."""
    url = given.url if credentials is None else given.url_with(credentials)
    return await connect_through(parse_proxy(url, "proxy"), address, timeout=timeout, tcp_keepalive=10)


async def greeter(client):
    """Say hello first, then echo."""
    async with client:
        await client.send(b"hello")
        try:
            while True:
                await client.send(await client.receive())
        except (anyio.EndOfStream, anyio.BrokenResourceError):
            return


@pytest.fixture
async def server():
    """``host:port`` of a server that speaks first."""
    async with await anyio.create_tcp_listener(local_host="127.0.0.1") as listener, anyio.create_task_group() as tasks:
        tasks.start_soon(listener.serve, greeter)
        yield f"127.0.0.1:{listener.extra(anyio.abc.SocketAttribute.local_port)}"
        tasks.cancel_scope.cancel()


async def read(stream, size):
    """Read a number of bytes."""
    data = b""
    while len(data) < size:
        data += await stream.receive(size - len(data))
    return data


@pytest.mark.parametrize("how", ["plain", "glue", "bytewise"])
async def test_connect_tunnel_loses_no_bytes_however_the_response_is_chunked(server, how):
    options = {} if how == "plain" else {how: True}
    async with proxy(server, **options) as given:
        stream = await tunnel(given)
        async with stream:
            assert await read(stream, 5) == b"hello"
            await stream.send(b"x" * 100_000)
            assert await read(stream, 100_000) == b"x" * 100_000
            assert stream.extra(anyio.abc.SocketAttribute.remote_port) == given.port
        assert given.requests == [b"CONNECT backend.test:50051 HTTP/1.1\r\nHost: backend.test:50051\r\n\r\n"]


async def test_bytes_arriving_with_the_connect_response_can_be_read_in_pieces(server):
    async with proxy(server, glue=True) as given:
        async with await tunnel(given) as stream:
            assert [await stream.receive(2) for _ in range(3)] == [b"he", b"ll", b"o"]
            await stream.send_eof()
            with pytest.raises(anyio.EndOfStream):
                await stream.receive()


async def test_tunnel_sends_credentials_as_basic_proxy_authorization(server):
    async with proxy(server) as given:
        async with await tunnel(given, credentials="user:p%20w"):
            pass
        [request] = given.requests
        assert b"\r\nProxy-Authorization: Basic dXNlcjpwIHc=\r\n" in request


@pytest.mark.parametrize("address", [TcpAddress("2001:db8::1", 5), TcpAddress("10.0.0.1", 5)])
async def test_connect_request_brackets_ipv6_addresses(server, address):
    async with proxy(server) as given:
        async with await tunnel(given, address=address):
            pass
        assert given.asked == [str(address)]


@pytest.mark.parametrize(
    "answer",
    [
        b"HTTP/1.1 100 Continue\r\n\r\n" + OPENED,
        b"HTTP/1.0 200\r\n\r\n",
        b"HTTP/1.1 200 OK\n\n",
        b"HTTP/1.1 200 OK\r\nX: " + b"y" * 10_000 + b"\r\n\r\n",
    ],
)
async def test_tunnel_accepts_interim_http_1_0_and_bare_lf_responses(server, answer):
    async with proxy(server, answer=answer) as given:
        async with await tunnel(given) as stream:
            assert await read(stream, 5) == b"hello"


@pytest.mark.parametrize(
    ("answer", "text"),
    [
        (
            b"HTTP/1.1 407 Proxy Authentication Required\r\nProxy-Authenticate: Basic\r\n\r\n",
            r"CONNECT with 'HTTP/1\.1 407 Proxy Authentication Required': it wants credentials in its URL",
        ),
        (
            b"HTTP/1.1 502 Bad Gateway\r\nContent-Length: 3\r\n\r\nbad",
            r"the proxy answered CONNECT with 'HTTP/1\.1 502 Bad Gateway'$",
        ),
        (
            b"HTTP/1.1 302 Found\r\nLocation: http://x\r\n\r\n",
            r"the proxy answered CONNECT with 'HTTP/1\.1 302 Found'$",
        ),
        (b"SSH-2.0-OpenSSH\r\n", "the proxy does not speak HTTP: it sent 'SSH-2.0-OpenSSH'"),
        (b"\x15\x03\x01\x00\x02\x02\x50", "the proxy does not speak HTTP: it sent "),
        (b"HTTP/1.1 two hundred\r\n\r\n", "the proxy does not speak HTTP: it sent 'HTTP/1.1 two hundred'"),
        (b"HTTP/1.x 999\r\n\r\n", "the proxy does not speak HTTP"),
        (b"HTTP/2 403\r\n\r\n", "the proxy does not speak HTTP"),
        (b"HTTP/1.1 403 " + b"x" * 1_000 + b"\r\n\r\n", r"the proxy answered CONNECT with 'HTTP/1\.1 403 x{107}'…$"),
        (b"HTTP/1.1 403 \x1b[31m\r\n\r\n", r"the proxy answered CONNECT with 'HTTP/1\.1 403 \\x1b\[31m'$"),
        (b"HTTP/1.1 403 No\r\n" + b"x: y\r\n" * 10_000, "the proxy's response has more than 16384 bytes of headers"),
        (b"HTTP/1.1 403 No\r\n", "it closed the connection instead of answering"),
        (b"", "it closed the connection instead of answering"),
        (b"HTT", "it closed the connection instead of answering"),
    ],
)
async def test_failed_connect_error_names_the_proxy_and_its_response(answer, text):
    """The error says which proxy and what it answered, and nothing that a terminal would obey."""
    async with proxy(answer=answer) as given:
        with pytest.raises(ConnectError, match=text) as raised:
            await tunnel(given)
        assert re.search(rf"backend\.test:50051.*proxy {given.url}", str(raised.value))


async def test_rejected_proxy_credentials_appear_in_no_error_or_log(caplog):
    caplog.set_level(logging.DEBUG)
    async with proxy(answer=b"HTTP/1.1 407 Proxy Authentication Required\r\n\r\n") as given:
        with pytest.raises(ConnectError, match=r"http://\*\*\*@127.*not accept") as raised:
            await tunnel(given, credentials=f"user:{SECRET}")
    assert b"\r\nProxy-Authorization: Basic " in given.requests[0]
    error = raised.value
    while error is not None:
        assert SECRET not in str(error)
        assert "dXNlcj" not in str(error)
        error = error.__cause__ or error.__context__
    assert SECRET not in caplog.text


async def test_tunnel_times_out_if_the_proxy_does_not_respond():
    async with proxy(answer=None) as given:
        with pytest.raises(ConnectError, match=r"within 0\.05 s"):
            await tunnel(given, timeout=0.05)


async def test_refused_proxy_connection_error_names_the_proxy():
    async with proxy() as given:
        port = given.port
    with pytest.raises(ConnectError, match=rf"proxy http://127\.0\.0\.1:{port}.*cannot connect"):
        await tunnel(given)


async def test_tunnel_times_out_if_connecting_to_the_proxy_hangs(monkeypatch):
    async def connect(address, **options):
        await anyio.sleep_forever()

    async with proxy() as given:
        monkeypatch.setattr("orbit_net._rpc.transport.sockets.tunnel.connect", connect)
        with pytest.raises(ConnectError, match=rf"proxy {given.url}.*within 0\.05 s"):
            await tunnel(given, timeout=0.05)


@pytest.mark.slow
@pytest.mark.parametrize("how", ["plain", "glue"])
async def test_tunnel_can_be_reopened_after_cancellation_at_any_checkpoint(server, how):
    async def one(knife):
        async with proxy(server, glue=how == "glue") as given:
            stream = await knife(tunnel, given)
            if stream is not None:
                async with stream:
                    assert await read(stream, 5) == b"hello"
            async with await tunnel(given) as stream:
                assert await read(stream, 5) == b"hello"

    await at_every_checkpoint(one)


async def test_cancelling_a_tunnel_closes_the_proxy_connection():
    closed = anyio.Event()

    async def serve(client):
        async with client:
            try:
                while True:
                    await client.receive()
            except (anyio.EndOfStream, anyio.BrokenResourceError):
                closed.set()

    async with await anyio.create_tcp_listener(local_host="127.0.0.1") as listener, anyio.create_task_group() as tasks:
        tasks.start_soon(listener.serve, serve)
        given = TunnelProxy({})
        given.port = listener.extra(anyio.abc.SocketAttribute.local_port)
        with anyio.move_on_after(0.05) as scope:
            await tunnel(given)
        assert scope.cancelled_caught
        with anyio.fail_after(HANG):
            await closed.wait()
        tasks.cancel_scope.cancel()
