"""The pool of HTTP/1.1 connections."""

import random
import select
import socket
import ssl
import threading
from contextlib import asynccontextmanager, suppress
from gzip import compress
from types import SimpleNamespace

import anyio
import h11
import pytest
from anyio.abc import SocketAttribute
from anyio.lowlevel import checkpoint

from orbit_net._rpc.client.web import connection, http1
from orbit_net._rpc.client.web.http1 import _head, _whole_response
from orbit_net.client import BackoffPolicy, Channel, ChannelSettings, Connectivity, WebProtocol
from orbit_net.errors import RpcError
from orbit_net.server import Server
from orbit_net.status import Status
from support.certificates import Site
from support.echo import Echo, EchoStub, RawCodec
from support.http_server import envelope, response, scripted
from support.settle import until
from support.timeouts import HANG

pytestmark = pytest.mark.anyio


def channel_to(server, **options):
    protocol = WebProtocol("connect", max_connections=3, max_idle=HANG)
    return Channel(server.url, protocol=protocol, codec=RawCodec(), **options)


async def test_concurrent_calls_reuse_at_most_max_connections():
    async with scripted(response()) as server, channel_to(server) as channel, anyio.create_task_group() as tasks:
        for _ in range(20):
            tasks.start_soon(EchoStub(channel).unary, b"")
    assert (len(server.heads), len(server.streams)) == (20, 3)


@pytest.mark.parametrize(
    "answer", [response(b"a", connection="close"), response(b"a") + response(b"unrequested")], ids=["close", "extra"]
)
async def test_connection_is_not_reused_after_close_or_extra_bytes(answer):
    async with scripted(answer) as server, channel_to(server) as channel:
        assert [await EchoStub(channel).unary(b"") for _ in range(2)] == [b"a", b"a"]
    assert len(server.streams) == 2


async def test_response_may_follow_an_interim_one_and_end_with_the_connection():
    answer = b"HTTP/1.1 100 Continue\r\n\r\n" + response(compress(b"a"), content_length=None, content_encoding="gzip")
    async with scripted(answer, close=True) as server, channel_to(server) as channel:
        assert await EchoStub(channel).unary(b"") == b"a"


@pytest.mark.parametrize("closed", [False, True])
@pytest.mark.parametrize("secure", [False, True])
async def test_connection_is_checked_before_its_first_use(secure, closed, tmp_path):
    """The server closes the channel's first connection, or only sends its TLS tickets, while the loop is blocked."""

    def serve():
        for number in range(1 + closed):
            with accept() as accepted:
                if number or not closed:
                    received.append(accepted.recv(65_536))
                    accepted.sendall(response(b"a"))
                    return
                assert is_ready.wait(HANG)
            is_closed.set()

    def accept():
        accepted = listener.accept()[0]
        accepted.settimeout(HANG)
        return context.wrap_socket(accepted, server_side=True) if secure else accepted

    site, context, received = Site(tmp_path), ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER), []
    context.load_cert_chain(tmp_path / "server.crt", tmp_path / "server.key")
    is_ready, is_closed, tls = threading.Event(), threading.Event(), site.for_client() if secure else None
    with socket.create_server(("127.0.0.1", 0)) as listener:
        listener.settimeout(HANG)
        server = SimpleNamespace(url=f"127.0.0.1:{listener.getsockname()[1]}")
        async with anyio.create_task_group() as tasks, channel_to(server, tls=tls) as channel:
            tasks.start_soon(anyio.to_thread.run_sync, serve)
            channel.connect()
            await until(lambda: channel.state is Connectivity.READY)
            if closed:
                [idle] = channel.subchannel.connection._idle
                is_ready.set()
                assert is_closed.wait(HANG)
                assert select.select([idle._raw], [], [], HANG)[0]
            assert await EchoStub(channel).unary(b"") == b"a"
    assert len(received) == 1


@pytest.mark.parametrize("status", [200, 201], ids=["fast path", "h11"])
@pytest.mark.parametrize(
    ("header", "seconds"),
    [("timeout=5", 4), ("max=9, Timeout=1", 0.5), ("timeout=0", 0), ("timeout=999999", HANG), ("timeout=x", HANG)],
)
async def test_idle_connection_expires_before_the_keep_alive_timeout(status, header, seconds):
    async with scripted(response(status=status, keep_alive=header)) as server, channel_to(server) as channel:
        before = anyio.current_time()
        with suppress(RpcError):
            await EchoStub(channel).unary(b"")
        for due in channel.subchannel.connection._idle.values():
            assert before <= due - seconds <= anyio.current_time()
        assert channel.subchannel.connection._max_idle == seconds


async def test_expired_connection_is_closed_without_another_call():
    async with scripted(response(keep_alive="timeout=0.02")) as server, channel_to(server) as channel:
        await EchoStub(channel).unary(b"")
        await until(lambda: server.closed == 1, seconds=HANG / 2)
        await EchoStub(channel).unary(b"")
    assert len(server.streams) == 2


@pytest.mark.parametrize("anyio_backend", ["asyncio"])
async def test_call_that_starts_as_the_pool_checks_for_expired_connections_is_served(anyio_backend):
    async with scripted(response(b"a", keep_alive="timeout=0.02")) as server, channel_to(server) as channel:
        await EchoStub(channel).unary(b"")
        pool = channel.subchannel.connection
        with anyio.fail_after(HANG):
            while not pool._is_cancelled():  # true for one iteration, while the timer cancels the pool's wait
                await checkpoint()
        assert await EchoStub(channel).unary(b"", timeout=HANG / 2) == b"a"


async def test_connection_is_reused_if_its_body_ends_after_the_status(monkeypatch):
    monkeypatch.setattr(connection, "_END_GRACE", HANG)
    body = envelope(b"{}", 2)
    head = response(b"", "application/connect+proto", content_length=None, transfer_encoding="chunked")

    async def end_body():
        await until(lambda: 0 < server.answered == len(server.heads) and channel.subchannel.connection._ending)
        await server.streams[0].send(b"0\r\n\r\n")

    async with scripted(head + b"7\r\n%s\r\n" % body) as server, channel_to(server) as channel:
        for _ in range(2):
            async with anyio.create_task_group() as tasks:
                tasks.start_soon(end_body)
                assert [each async for each in EchoStub(channel).count(b"")] == []
    assert len(server.streams) == 1


async def test_connection_closed_while_the_loop_was_blocked_is_not_used():
    async with scripted(response(b"a")) as server, channel_to(server) as channel:
        await EchoStub(channel).unary(b"")
        [idle] = channel.subchannel.connection._idle
        server.streams[0].extra(SocketAttribute.raw_socket).shutdown(socket.SHUT_WR)
        assert select.select([idle._raw], [], [], HANG)[0]
        assert await EchoStub(channel).unary(b"") == b"a"
    assert (len(server.heads), len(server.streams)) == (2, 2)


async def test_idle_timeout_closes_the_connections_and_the_next_call_reconnects():
    settings = ChannelSettings(idle_timeout=0.01)
    async with scripted(response(b"a")) as server, channel_to(server, settings=settings) as channel:
        for _ in range(2):
            assert await EchoStub(channel).unary(b"") == b"a"
            await until(lambda: channel.state is Connectivity.IDLE and server.closed == len(server.streams))


async def test_failed_reconnect_fails_a_call_unless_it_waits_for_ready():
    async def dial(address):
        if refusals:
            raise refusals.pop()
        return await anyio.connect_tcp(address.host, address.port)

    refusals, settings = [], ChannelSettings(backoff=BackoffPolicy(initial=0.001))
    answer = response(b"a", connection="close")
    async with scripted(answer) as server, channel_to(server, dial=dial, settings=settings) as channel:
        stub = EchoStub(channel)
        await stub.unary(b"1")
        refusals += [ConnectionRefusedError()] * 3
        assert await stub.unary(b"2", wait_for_ready=True) == b"a"
        refusals += [ConnectionRefusedError()] * 3
        with pytest.raises(RpcError) as caught:
            await stub.unary(b"3")
    assert (caught.value.status, server.bodies) == (Status.UNAVAILABLE, [b"1", b"2"])


@asynccontextmanager
async def abandoned_attempt(error=None):
    """Let five calls time out while the second connection attempt waits for the yielded event."""

    async def dial(address):
        dials.append(address)
        if len(dials) > 1:
            await proceed.wait()
            if error is not None:
                raise error
        return await anyio.connect_tcp(address.host, address.port)

    dials, proceed = [], anyio.Event()
    async with scripted(response(connection="close")) as server, channel_to(server, dial=dial) as channel:
        await EchoStub(channel).unary(b"first")
        for _ in range(5):
            with pytest.raises(RpcError):
                await EchoStub(channel).unary(b"late", timeout=0.005)
        yield server, channel, proceed
    assert len(dials) == 2


@pytest.mark.parametrize("connected", [False, True])
async def test_connection_attempt_outlives_its_call_and_serves_the_next(connected):
    async with abandoned_attempt() as (server, channel, proceed):
        proceed.set()
        if connected:
            await until(lambda: channel.subchannel.connection._idle)
        await EchoStub(channel).unary(b"next")
    assert server.bodies == [b"first", b"next"]


async def test_unreachable_server_stops_being_ready_although_each_call_times_out_first():
    async with abandoned_attempt(TimeoutError()) as (_, channel, proceed):
        proceed.set()
        await until(lambda: channel.state is Connectivity.IDLE)


@pytest.mark.parametrize("announced", ["close", None])
async def test_old_pool_drains_when_the_server_closes_a_connection(monkeypatch, announced):
    answers = response(b"ab")[:-1], response(connection="close"), response(connection=announced)
    async with scripted(*answers) as server, channel_to(server) as channel, anyio.create_task_group() as tasks:
        stub = EchoStub(channel)
        tasks.start_soon(stub.unary, b"slow")
        await until(lambda: server.heads)
        pool = channel.subchannel.connection
        await stub.unary(b"")
        assert channel.subchannel.connection is pool
        monkeypatch.setattr(http1, "_MIN_AGE", 0)
        await stub.unary(b"")
        if not announced:
            await server.streams[-1].send_eof()
        await until(lambda: channel.state is Connectivity.IDLE)
        assert not channel.subchannel.rested  # so a balancer resolves again
        await server.streams[0].send(b"b")
        await until(lambda: server.closed == 3 and not channel.subchannel.lives)


async def test_early_response_ends_an_endless_upload():
    async with scripted(response(b"", "text/plain", 403)) as server, channel_to(server) as channel:
        with pytest.raises(RpcError) as caught:
            await EchoStub(channel).sum(iter(lambda: b"a", None))
    assert caught.value.status is Status.PERMISSION_DENIED


@pytest.mark.parametrize("length", [None, 9_999], ids=["no length", "cut body"])
@pytest.mark.parametrize("streaming", [False, True])
async def test_early_response_is_the_result_although_the_server_resets_the_upload(streaming, length):
    async def reject(stream):
        async with stream:  # closing with unread data sends a reset
            await stream.receive(1)
            await stream.send(response(b"too large", "text/plain", 413, content_length=length))

    async with await anyio.create_tcp_listener(local_host="127.0.0.1") as listener, anyio.create_task_group() as tasks:
        tasks.start_soon(listener.serve, reject)
        async with channel_to(
            SimpleNamespace(url=f"127.0.0.1:{listener.extra(SocketAttribute.local_port)}")
        ) as channel:
            stub = EchoStub(channel)
            with pytest.raises(RpcError, match="too large") as caught:
                await (stub.sum(iter(lambda: bytes(9_999), None)) if streaming else stub.unary(bytes(20_000_000)))
        tasks.cancel_scope.cancel()
    assert caught.value.http_status == 413


async def test_bidirectional_call_is_unimplemented_and_sends_nothing():
    async with scripted(response()) as server, channel_to(server) as channel:
        with pytest.raises(RpcError, match="HTTP/2") as caught:
            await anext(EchoStub(channel).chat([b"a"]))
    assert (caught.value.status, server.heads) == (Status.UNIMPLEMENTED, [])


async def test_native_only_server_is_named_in_the_error():
    async with Server([Echo()], codec=RawCodec()) as server:
        [target] = await server.listen("127.0.0.1:0")
        async with Channel(target, protocol="connect", codec=RawCodec()) as channel:
            with pytest.raises(RpcError, match="native gRPC"):
                await EchoStub(channel).unary(b"")


@pytest.mark.slow
def test_fast_path_reads_each_response_that_it_accepts_as_h11_does():
    chance, accepted = random.Random(1), 0
    names = [b"Content-Length", b"connection", b"Keep-Alive", b"transfer-encoding", b"a", b"B_c", b"d"]
    values = [b"2", b"keep-alive", b"close", b"chunked", b"a: b", b"a ", b"", b"02"]
    for _ in range(3_000):
        lines = [b"%s: %s" % (chance.choice(names), chance.choice(values)) for _ in range(chance.randrange(3))]
        data = bytearray(b"\r\n".join([b"HTTP/1.1 200 OK", *lines, b"content-length: 2", b"", b"ab"]))
        if chance.random() < 0.5:
            at = chance.randrange(len(data))
            data[at : at + chance.randrange(2)] = [chance.choice(b" \t\r\n:0\0\xff")]
        if (whole := _whole_response(bytes(data))) is not None:
            http = h11.Connection(h11.CLIENT)
            http.receive_data(data)
            event, body, _ = (http.next_event() for _ in range(3))
            plain, fast = _head(event.status_code, list(event.headers)), whole[0]
            assert (fast.pseudo, fast.fields, fast.size, whole[1]) == (
                plain.pseudo,
                plain.fields,
                plain.size,
                body.data,
            )
            assert (http.their_state, http.trailing_data[0]) == (h11.DONE, b"")
            accepted += 1
    assert accepted > 500
