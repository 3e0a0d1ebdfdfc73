"""HTTP/1.1 connections: framing, reuse, backpressure, timeouts and limits."""

import ssl

import anyio
import pytest
from anyio.streams.tls import TLSAttribute

from orbit_net._rpc.server.web.http1 import _field_lines
from orbit_net.errors import LocalProtocolError
from orbit_net.server import ConnectionAgeSettings, ConnectionLimits, Server, ServerSettings
from orbit_net.testing import virtual_time
from support.rawpeer import message
from support.settle import turns, until
from support.timeouts import HANG
from support.web import JSON, Http1Client, Http2Client, Notes, Text, web_client

pytestmark = pytest.mark.anyio

HEAD = b"POST /test.Notes/Write HTTP/1.1\r\nHost: a\r\nContent-Type: application/json\r\n"
CHUNKED = b"Transfer-Encoding: chunked\r\n\r\n"
WHOLE = HEAD + b"Content-Length: 2\r\n\r\n{}"


@pytest.mark.parametrize(
    ("request_", "status"),
    [
        (HEAD + b"Content-Length: 12\r\n" + CHUNKED + b"2\r\n{}\r\n0\r\n\r\n", 400),
        (HEAD + b"Content-Length: 2\r\nContent-Length: 3\r\n\r\n{}", 400),
        (HEAD + b"Content-Length: +2\r\n\r\n{}", 400),
        (HEAD + b"Content-Length : 2\r\n\r\n{}", 400),
        (HEAD + b"Authorization: secret\r\n Content-Length: 2\r\n\r\n{}", 400),
        (HEAD + b"Authorization secret\r\n\r\n", 400),
        (HEAD + b"A: b\nContent-Length: 2\r\n\r\n{}", 400),
        (HEAD + b"Host: b\r\n\r\n", 400),
        (HEAD + b"Transfer-Encoding: gzip, chunked\r\n\r\n0\r\n\r\n", 501),
        (HEAD + CHUNKED + b"2\r\n{}XX0\r\n\r\n", 400),
        (HEAD.replace(b"1.1", b"1.0") + CHUNKED + b"2\r\n{}\r\n0\r\n\r\n", 400),
        (HEAD + b"Cookie: " + b"a" * 40_000, 431),
    ],
    ids=range(12),
)
async def test_ambiguous_framing_is_rejected_and_ends_the_connection(request_, status):
    notes = Notes()
    async with web_client("http1", notes) as client:
        await client.stream.send(request_ + WHOLE * (status != 431))
        response = await client.response()
        assert (response.status, response.headers["connection"]) == (status, "close")
        assert b"secret" not in response.body
        assert await client.is_closed()
    assert not notes.calls


async def test_pipelined_and_split_requests_are_answered_in_order():
    async with web_client("http1") as client:
        chunked = HEAD.replace(b"/test", b"http://a/test") + CHUNKED + b'5\r\n{"ser\r\na\r\nvice":"a"}\r\n0\r\n\r\n'
        await client.stream.send(b"P")
        await client.stream.send(WHOLE[1:] + b"GET /x HTTP/1.1\r\nHost: a\r\n\r\n" * 2 + chunked[:-9])
        assert [(await client.response()).status for _ in range(3)] == [200, 404, 404]
        await client.stream.send(chunked[-9:] + HEAD + b"Connection: close\r\nContent-Length: 2\r\n\r\n{}")
        assert [(await client.response()).json for _ in range(2)] == [{"service": "a"}, {}]
        assert await client.is_closed()


async def test_http_1_0_gets_a_stream_without_chunks_and_an_upgrade_is_ignored():
    async with web_client("http1") as client:
        await client.stream.send(HEAD + b"Connection: upgrade\r\nUpgrade: h2c\r\nContent-Length: 2\r\n\r\n{}")
        assert (await client.response()).status == 200
        old = WHOLE.replace(b"Write HTTP/1.1", b"Repeat HTTP/1.0\r\nAccept: text/event-stream")
        await client.stream.send(old)
        received = b"".join([data async for data in client.stream])
    assert received.endswith(b"connection: close\r\n\r\n" + b"data: {}\n\n" * 2 + b"event: end\ndata: {}\n\n")


async def test_cached_request_head_gets_its_own_body_and_deadline():
    seen = []

    async def hook(call):
        seen.append((call.deadline is not None, call.metadata.popall("a", None)))

    async with web_client("http1", Notes(hook)) as client:
        for text in ("a", "b", "c" * 100, ""):
            body = b'{"service":"%s"}' % text.encode()
            response = await client.post("Write", body, {**JSON, "connect-timeout-ms": "100000", "a": "b"})
            assert response.json.get("service", "") == text
        await client.post("Write")
        await client.stream.send(WHOLE)
        await client.response()
        await client.stream.send(WHOLE * 2 + WHOLE[:-1])
        await client.stream.send(b"}")
        assert [(await client.response()).json for _ in range(3)] == [{}] * 3
        for _ in range(2):
            await client.stream.send(HEAD + b"CONTENT-LENGTH: 2\r\n\r\n")
            await client.stream.send(b"{}")
            assert (await client.response()).json == {}
    assert seen == [(True, ["b"])] * 4 + [(False, None)] * 7


@pytest.mark.parametrize(
    ("first", "second"),
    [
        (b"Content-Length: 2\r\n\r\n{}", b"Content-Length: 3\r\nContent-Length: 2\r\n\r\n{} "),
        (b"Content-Length: 2\r\n\r\n{}", b"Content-Length: \r\n\r\n"),
        (b"Content-Length: 2\r\n\r\n{}", b"Content-Length: 2\r\n" + CHUNKED + b"{}"),
    ],
    ids=range(3),
)
async def test_request_head_resembling_a_cached_one_is_still_validated(first, second):
    async with web_client("http1") as client:
        for tail, status in ((first, 200), (second, 400)):
            await client.stream.send(HEAD + tail)
            assert (await client.response()).status == status


def test_response_headers_cannot_change_the_framing():
    assert _field_lines([(b"content-length", b"1"), (b"a-b_c.1", b"\xe4\t d"), (b"transfer-encoding", b"x")]) == (
        b"a-b_c.1: \xe4\t d\r\n"
    )
    for field in [(b"a", b"b\r\nc: d"), (b"a", b"b\n"), (b"a", b"\0"), (b"a b", b"c"), (b"", b"c")]:
        with pytest.raises(LocalProtocolError):
            _field_lines([field])


async def test_100_continue_is_sent_only_for_a_body_that_will_be_read():
    async with web_client("http1") as client:
        await client.stream.send(HEAD + b"Expect: 100-continue\r\nContent-Length: 2\r\n\r\n")
        assert await client.stream.receive() == b"HTTP/1.1 100 Continue\r\n\r\n"
        await client.stream.send(b"{}")
        assert (await client.response()).status == 200
        await client.stream.send(HEAD + b"Expect: 100-continue\r\nContent-Length: 5000000\r\n\r\n")
        assert (await client.stream.receive()).startswith(b"HTTP/1.1 429 ")


async def test_the_body_of_a_rejected_request_is_never_taken_for_a_request():
    notes = Notes()
    async with web_client("http1", notes) as client:
        await client.stream.send(b"POST /x HTTP/1.1\r\nHost: a\r\nContent-Length: %d\r\n\r\n" % len(WHOLE))
        assert (await client.response()).status == 404
        await client.stream.send(WHOLE)
        assert (await client.request("GET", "/healthz")).body == b"SERVING\n"
    assert not notes.calls


@pytest.mark.parametrize(
    ("sent", "settings", "seconds", "statuses"),
    [
        (b"", {}, 10, []),
        (HEAD, {}, 10, [408]),
        (WHOLE + HEAD, {}, 10, [200, 408]),
        (WHOLE[:-1], {}, 60, [408]),
        (WHOLE.replace(b"Write", b"Wrong")[:-1], {}, 10, [404]),
        (WHOLE, {}, 120, [200]),
        (WHOLE, {"life": ConnectionAgeSettings(max_idle=3)}, 3, [200]),
        (WHOLE, {"life": ConnectionAgeSettings(max_age=30)}, 30, [200]),
    ],
    ids=["silent", "head", "second head", "body", "unread body", "idle", "max_idle", "max_age"],
)
async def test_a_slow_client_is_disconnected(sent, settings, seconds, statuses):
    async with virtual_time(), web_client("http1", settings=ServerSettings(**settings), seconds=1_000) as client:
        began = anyio.current_time()
        if sent:
            await client.stream.send(sent)
        assert [(await client.response()).status for _ in statuses] == statuses
        assert await client.is_closed()
        assert anyio.current_time() - began == pytest.approx(seconds, rel=0.11)


async def test_dripping_a_head_does_not_extend_its_timeout_and_a_slow_handler_has_none():
    async def hook(call):
        await anyio.sleep(500)

    async with virtual_time(), web_client("http1", Notes(hook), seconds=1_000) as client:
        assert (await client.post("Write")).status == 200
        began = anyio.current_time()
        for byte in HEAD[:4]:
            await client.stream.send(bytes([byte]))
            await anyio.sleep(3)
        assert (await client.response()).status == 408
        assert anyio.current_time() - began == pytest.approx(12)


async def test_a_client_that_stops_reading_blocks_the_handler_and_then_cancels_it():
    sent, ended = [], anyio.Event()

    async def hook(call):
        try:
            while True:
                await call.send_message(Text(service="a" * 30_000))
                sent.append(anyio.current_time())
        finally:
            ended.set()

    async with virtual_time(), web_client("http1", Notes(hook), seconds=1_000) as client:
        await client.send("POST", "/test.Notes/Repeat", {"content-type": "application/grpc-web"}, message())
        await ended.wait()
        assert anyio.current_time() - sent[0] == pytest.approx(60)
    assert len(sent) < 50


@pytest.mark.parametrize("request_", [HEAD + b"Content-Length: 4000000\r\n\r\n", WHOLE], ids=["body", "pipeline"])
async def test_input_that_no_handler_reads_is_not_buffered(request_):
    async def wait(call, proceed):
        await anyio.sleep_forever()

    async with virtual_time(), web_client("http1", interceptors=[wait], seconds=1_000) as client:
        await client.stream.send(request_)
        accepted = 0
        with anyio.move_on_after(1):
            while accepted < 200:
                await client.stream.send(b" " * 16_384)
                accepted += 1
        assert accepted < 30
        client.server.close()


async def test_a_drain_closes_an_idle_connection():
    async with web_client("http1") as client, anyio.create_task_group() as tasks:
        await client.post("Write")
        tasks.start_soon(client.server.drain)
        assert await client.is_closed()
        await client.disconnect()


async def connect(target, **options):
    host, _, port = target.rpartition(":")
    return await anyio.connect_tcp(host, int(port), **options)


async def test_connections_count_towards_the_limit_until_their_handlers_end():
    started, release = anyio.Event(), anyio.Event()

    async def hook(call):
        started.set()
        with anyio.CancelScope(shield=True):
            await release.wait()

    settings = ServerSettings(connections=ConnectionLimits(total=1))
    with anyio.fail_after(HANG):
        async with Server([Notes(hook)], web=True, settings=settings) as server:
            [target] = await server.listen("127.0.0.1:0")
            async with await connect(target) as first:
                await first.send(WHOLE)
                await started.wait()
            await turns(20)
            async with await connect(target) as second:
                assert await Http1Client(second).is_closed()
            release.set()
            await until(lambda: not server._acceptor.admission.open)
            async with await connect(target) as third:
                assert (await Http1Client(third).post("Write")).status == 200


@pytest.mark.slow
async def test_alpn_chooses_the_http_version_and_its_absence_means_http1(site):
    with anyio.fail_after(HANG):
        async with Server([Notes()], web=True, tls=site.for_server()) as server:
            [target] = await server.listen("127.0.0.1:0")
            for offered, chosen in [(["http/1.1", "h2"], "h2"), (["http/1.1"], "http/1.1"), ([], None)]:
                context = ssl.create_default_context(cafile=site.for_client().ca)
                context.verify_flags &= ~ssl.VERIFY_X509_STRICT
                if offered:
                    context.set_alpn_protocols(offered)
                async with await connect(target, ssl_context=context, tls_standard_compatible=False) as stream:
                    assert stream.extra(TLSAttribute.alpn_protocol) == chosen
                    client = (Http2Client if chosen == "h2" else Http1Client)(stream)
                    assert (await client.post("Write", b"{}", JSON)).status == 200
