"""The server against a frame-level client: valid, malformed, compressed and immediately reset requests."""

import zlib

import anyio
import pytest
from hyperframe.frame import DataFrame, GoAwayFrame, HeadersFrame, RstStreamFrame

from orbit_net._rpc.http2 import FloodLimits
from orbit_net.server import ServerSettings
from support.echo import Echo
from support.rawpeer import message, raw_client, request_headers
from support.settle import assert_no_leaks, until

pytestmark = pytest.mark.anyio

ONE = message(b"x")

REJECTED = {
    "method": {"path": "/test.Echo/Missing"},
    "content-type": {"content_type": "text/html"},
    "get": {"method": "GET"},
    "timeout": {"grpc_timeout": "soon"},
    "metadata": {"x_bin": "%"},
    "encoding": {"grpc_encoding": "rot13"},
    "size": {"x": "y" * 17_000},
    "fine": {},
    "too late": {"grpc_timeout": "1n"},
}

TEXT = b"again and again, " * 100
GZIP = zlib.compress(TEXT, 6, 31)


async def call(peer, stream_id, body=ONE, path="/test.Echo/Unary", **changes):
    """Send a request and return its ``(headers, body, trailers)``."""
    await peer.send(peer.headers(stream_id, request_headers(path, **changes)), peer.data(stream_id, body, end=True))
    return await peer.response(stream_id)


async def test_unary_response_has_exactly_the_expected_headers_and_trailers():
    async with raw_client() as (_, peer):
        headers, body, trailers = await call(peer, 1)
    assert headers == {
        ":status": "200",
        "content-type": "application/grpc",
        "grpc-accept-encoding": "identity,gzip,deflate",
    }
    assert body == message(b"x")
    assert trailers == {"grpc-status": "0"}


async def test_request_without_te_header_is_served():
    """A request without te is served, as grpc-go does."""
    async with raw_client() as (_, peer):
        assert (await call(peer, 1, te=None))[2] == {"grpc-status": "0"}


@pytest.mark.parametrize(
    ("changes", "expected"),
    [
        ({"path": "/test.Echo/Missing"}, {":status": "200", "grpc-status": "12"}),
        ({"path": "/test.echo/Unary"}, {":status": "200", "grpc-status": "12"}),
        ({"path": "//test.Echo/Unary"}, {":status": "200", "grpc-status": "12"}),
        ({"path": "test.Echo/Unary"}, {":status": "200", "grpc-status": "12"}),
        ({"path": "/test.Echo/Unary/"}, {":status": "200", "grpc-status": "12"}),
        ({"content_type": "text/plain"}, {":status": "415", "grpc-status": "2"}),
        ({"content_type": None}, {":status": "415", "grpc-status": "2"}),
        ({"method": "GET"}, {":status": "405"}),
        ({"grpc_timeout": "soon"}, {":status": "200", "grpc-status": "13"}),
        ({"x_bin": "***"}, {":status": "200", "grpc-status": "13"}),
        (
            {"grpc_encoding": "zip"},
            {"grpc-status": "12", "grpc-accept-encoding": "identity,gzip,deflate"},
        ),
        ({"x_big": "x" * 17_000}, {":status": "200", "grpc-status": "8"}),
    ],
)
async def test_invalid_request_gets_trailers_only_and_the_connection_survives(changes, expected):
    async with raw_client() as (server, peer):
        headers, body, trailers = await call(peer, 1, **changes)
        assert headers is None
        assert body == b""
        assert trailers["content-type"] == "application/grpc"
        assert {name: trailers[name] for name in expected} == expected
        assert (await call(peer, 3))[2] == {"grpc-status": "0"}
        await assert_no_leaks(server)


async def test_unary_request_with_zero_or_two_messages_is_unimplemented():
    async with raw_client() as (_, peer):
        for stream_id, body in ((1, message(b"a") + message(b"b")), (3, b"")):
            *_, trailers = await call(peer, stream_id, body=body)
            assert trailers["grpc-status"] == "12"
            assert "takes one message" in trailers["grpc-message"]
        assert (await call(peer, 5))[2] == {"grpc-status": "0"}


async def test_unary_call_fails_at_its_second_message_although_the_request_stays_open():
    async with raw_client() as (server, peer):
        await peer.send(peer.headers(1, request_headers()), peer.data(1, ONE))
        await anyio.wait_all_tasks_blocked()
        await peer.send(peer.data(1, ONE))
        *_, trailers = await peer.response(1)
        assert trailers["grpc-status"] == "12"
        assert "takes one message" in trailers["grpc-message"]
        await assert_no_leaks(server)


@pytest.mark.parametrize(
    ("body", "status", "text"),
    [
        (message(b"x", flag=1), "13", "compressed without a grpc-encoding"),
        (message(b"x", flag=2), "13", "flag of a message is 2"),
        (message(b"abc")[:-1], "13", "middle of a message"),
        (b"\0\0\0", "13", "middle of a message"),
        (b"\0\xff\xff\xff\xff", "8", "larger than the limit of 4194304"),
    ],
)
async def test_malformed_request_message_fails_only_its_call(body, status, text):
    async with raw_client() as (server, peer):
        for stream_id, path in ((1, "/test.Echo/Unary"), (3, "/test.Echo/Sum"), (5, "/test.Echo/Chat")):
            *_, trailers = await call(peer, stream_id, path=path, body=body)
            assert trailers["grpc-status"] == status
            assert text in trailers["grpc-message"]
        assert (await call(peer, 7))[2] == {"grpc-status": "0"}
        await assert_no_leaks(server)


async def test_oversized_request_is_rejected_at_its_length_prefix():
    async with raw_client(settings=ServerSettings(max_receive_message=100)) as (server, peer):
        await peer.send(peer.headers(1, request_headers()), peer.data(1, b"\0\0\0\0\x65"))
        *_, trailers = await peer.response(1)
        assert trailers["grpc-status"] == "8"
        assert (await peer.read()).error_code == 0  # RST_STREAM(NO_ERROR): the rest is not needed
        await assert_no_leaks(server)


async def test_early_response_is_followed_by_rst_stream_no_error():
    class Early(Echo):
        async def chat(self, stream):
            await stream.send_message(b"done")

    async with raw_client(Early()) as (server, peer):
        await peer.send(peer.headers(1, request_headers("/test.Echo/Chat")))
        *_, trailers = await peer.response(1)
        assert trailers == {"grpc-status": "0"}
        reset = await peer.read()
        assert (type(reset), reset.error_code) == (RstStreamFrame, 0)
        await assert_no_leaks(server)


async def test_streams_above_the_limit_are_refused():
    """RST_STREAM(REFUSED_STREAM) on the stream; the connection and the other calls go on."""
    gate = anyio.Event()

    class Waiting(Echo):
        async def unary(self, request):
            await gate.wait()
            return request

    async with raw_client(Waiting(), settings=ServerSettings(max_concurrent_streams=2)) as (_, peer):
        for stream_id in (1, 3, 5):
            await peer.send(peer.headers(stream_id, request_headers()), peer.data(stream_id, message(b"x"), end=True))
        reset = await peer.read()
        assert (type(reset), reset.stream_id, reset.error_code) == (RstStreamFrame, 5, 7)
        gate.set()
        assert {(await peer.response(stream_id))[2]["grpc-status"] for stream_id in (1, 3)} == {"0"}


async def test_reset_stream_holds_its_slot_until_the_handler_ends():
    """A reset stream counts while its handler runs, up to twice the limit (CVE-2023-44487)."""
    gate, begun = anyio.Event(), []

    class Stubborn(Echo):
        async def unary(self, request):
            begun.append(request)
            with anyio.move_on_after(5, shield=True):
                await gate.wait()
            return request

    async with raw_client(Stubborn(), settings=ServerSettings(max_concurrent_streams=1)) as (server, peer):
        for stream_id, number in ((1, 1), (3, 2)):
            await peer.send(peer.headers(stream_id, request_headers()), peer.data(stream_id, message(b"x"), end=True))
            await until(lambda number=number: len(begun) == number)
            await peer.send(peer.reset(stream_id, 8))
        await peer.send(peer.headers(5, request_headers()), peer.data(5, message(b"x"), end=True))
        assert (await peer.read()).error_code == 7
        gate.set()
        await assert_no_leaks(server)
        assert (await call(peer, 7))[2]["grpc-status"] == "0"


@pytest.mark.slow
async def test_rapid_reset_ends_the_connection():
    """Thousands of streams opened and reset at once: GOAWAY(ENHANCE_YOUR_CALM), and no handler is left."""
    async with raw_client() as (server, peer):
        with anyio.move_on_after(5):
            try:
                for stream_id in range(1, 2_001, 2):
                    await peer.send(peer.headers(stream_id, request_headers()), peer.reset(stream_id, 8))
            except anyio.BrokenResourceError:
                pass
        frames = await peer.until_closed()
        [goaway] = [frame for frame in frames if isinstance(frame, GoAwayFrame)]
        assert goaway.error_code == 11
        await until(lambda: server._handler_pool.busy == 0)


@pytest.mark.parametrize(
    ("data", "named"),
    [
        (b"GET / HTTP/1.1\r\n\r\n", b"HTTP/1"),
        (b"\x16\x03\x01\x02\x00\x01\x00\x01\xfc\x03\x03", b"TLS"),
        (b"SSH-2.0-OpenSSH_9.6\r\n", b"does not speak HTTP/2"),
    ],
)
async def test_non_http2_client_gets_goaway_naming_its_protocol(data, named):
    from orbit_net.server import Server
    from support.memory import memory_pair
    from support.rawpeer import RawPeer

    async with Server([Echo()]) as server:
        ours, theirs = memory_pair()
        async with anyio.create_task_group() as tasks, ours:
            tasks.start_soon(server.serve_stream, theirs)
            peer = RawPeer(ours)
            await peer.send(data)
            frames = await peer.until_closed()
    [goaway] = [frame for frame in frames if isinstance(frame, GoAwayFrame)]
    assert goaway.error_code == 1
    assert named in goaway.additional_data


async def test_stream_error_does_not_affect_other_calls():
    gate = anyio.Event()

    class Waiting(Echo):
        async def unary(self, request):
            await gate.wait()
            return request

    async with raw_client(Waiting()) as (server, peer):
        for stream_id in (1, 3):
            await peer.send(peer.headers(stream_id, request_headers()), peer.data(stream_id, message(b"x"), end=True))
        await peer.send(peer.data(1, b"more"))
        reset = await peer.read(RstStreamFrame)
        assert (reset.stream_id, reset.error_code) == (1, 5)
        gate.set()
        assert (await peer.response(3))[2]["grpc-status"] == "0"
        await assert_no_leaks(server)


async def test_client_disconnect_cancels_running_handlers():
    begun, ended = [], []

    class Waiting(Echo):
        async def unary(self, request):
            begun.append(request)
            try:
                await anyio.sleep_forever()
            finally:
                ended.append(request)

    async with raw_client(Waiting()) as (server, peer):
        await peer.send(peer.headers(1, request_headers()), peer.data(1, message(b"x"), end=True))
        await until(lambda: begun)
        await peer.stream.aclose()
        await until(lambda: ended == [b"x"])
        await until(lambda: not server._connections)
        await assert_no_leaks(server)


async def test_request_expired_on_arrival_is_deadline_exceeded():
    class Waiting(Echo):
        async def unary(self, request):
            await anyio.sleep_forever()

    async with raw_client(Waiting()) as (server, peer):
        *_, trailers = await call(peer, 1, grpc_timeout="1n")
        assert trailers["grpc-status"] == "4"
        await assert_no_leaks(server)


async def test_unread_requests_return_their_flow_control_credit():
    """Handlers that read nothing give the connection's window back: what was announced covers what was sent."""

    class Deaf(Echo):
        async def sum(self, requests):
            return b"0"

    settings = ServerSettings(stream_window=65_536, connection_window=131_072)
    async with raw_client(Deaf(), settings=settings) as (server, peer):
        for number in range(20):
            stream_id = 2 * number + 1
            await peer.send(
                peer.headers(stream_id, request_headers("/test.Echo/Sum")),
                *[peer.data(stream_id, message(b"x" * 15_000)) for _ in range(4)],
            )
            assert (await peer.response(stream_id))[2]["grpc-status"] == "0"
        await assert_no_leaks(server)
        assert not [
            frame for frame in peer.seen if isinstance(frame, (DataFrame, HeadersFrame)) and frame.stream_id % 2 == 0
        ]


@pytest.mark.once
@pytest.mark.slow
@pytest.mark.parametrize("ended", [False, True])
@pytest.mark.parametrize("why", REJECTED)
async def test_rejected_request_reset_in_the_same_read_affects_no_other_call(why, ended, caplog):
    """What the server would have said is dropped; honest calls before, beside and after it are answered."""
    limits = ServerSettings(flood=FloodLimits(resets=1_000))
    async with raw_client(Echo(), settings=limits) as (server, peer):
        await peer.send(peer.headers(1, request_headers("/test.Echo/Chat")), peer.data(1, message(b"1")))
        frames = []
        for number in range(50):
            stream_id = 3 + 2 * number
            frames.append(peer.headers(stream_id, request_headers(**REJECTED[why]), end=ended))
            if not ended:
                frames.append(peer.data(stream_id, message(b"x")))
            frames.append(peer.reset(stream_id, 8))
        await peer.send(b"".join(frame.serialize() for frame in frames))
        await peer.send(peer.headers(201, request_headers()), peer.data(201, message(b"after"), end=True))
        headers, body, trailers = await peer.response(201)
        assert (headers[":status"], body, trailers["grpc-status"]) == ("200", message(b"after"), "0")
        await peer.send(peer.data(1, b"", end=True))
        headers, body, trailers = await peer.response(1)
        assert (body, trailers["grpc-status"]) == (message(b"1"), "0")
        await assert_no_leaks(server)
    assert not caplog.records


async def test_connection_that_is_closed_for_a_flood_is_logged_as_a_warning(caplog):
    async with raw_client(settings=ServerSettings(flood=FloodLimits(resets=5))) as (server, peer):
        frames = []
        for stream_id in range(1, 41, 2):
            frames += peer.headers(stream_id, request_headers("/test.Echo/Chat")), peer.reset(stream_id, 8)
        await peer.send(b"".join(frame.serialize() for frame in frames))
        await peer.read(GoAwayFrame)
        await until(lambda: not server.connections)
    [record] = caplog.records
    assert record.levelname == "WARNING"
    assert "more than 5 streams were reset (FloodLimits.resets)" in record.message


@pytest.mark.once
async def test_oversized_request_reset_in_the_same_read_affects_no_other_call(caplog):
    async with raw_client(Echo(), settings=ServerSettings(max_receive_message=10)) as (server, peer):
        request = [peer.headers(1, request_headers()), peer.data(1, message(b"x" * 100)), peer.reset(1, 8)]
        await peer.send(b"".join(frame.serialize() for frame in request))
        await peer.send(peer.headers(3, request_headers()), peer.data(3, message(b"after"), end=True))
        assert (await peer.response(3))[1] == message(b"after")
        await assert_no_leaks(server)
    assert not caplog.records


@pytest.mark.parametrize(
    ("body", "encoding", "status", "text"),
    [
        (message(GZIP, flag=1), None, "13", "without a grpc-encoding"),
        (message(GZIP, flag=1), "identity", "13", "without a grpc-encoding"),
        (message(GZIP, flag=1), "deflate", "13", "not in the deflate format"),
        (message(GZIP[:-5], flag=1), "gzip", "13", "truncated"),
        (message(GZIP * 2, flag=1), "gzip", "13", "followed by other bytes"),
        (message(zlib.compress(bytes(9_000_000), 9, 31), flag=1), "gzip", "8", "limit of 4194304 bytes after"),
        (message(TEXT), "snappy", "12", "'snappy' is not supported"),
    ],
)
@pytest.mark.parametrize("path", ["/test.Echo/Unary", "/test.Echo/Count", "/test.Echo/Sum", "/test.Echo/Chat"])
async def test_undecompressable_request_fails_the_call_but_not_the_connection(path, body, encoding, status, text):
    async with raw_client() as (server, peer):
        _, _, trailers = await call(peer, 1, body, path, grpc_encoding=encoding)
        assert trailers["grpc-status"] == status
        assert text in trailers["grpc-message"]
        if status == "12":
            assert trailers["grpc-accept-encoding"] == "identity,gzip,deflate"
        assert (await call(peer, 3, message(b"x")))[1] == message(b"x")
        await assert_no_leaks(server)


async def test_disabled_encoding_is_unimplemented_and_accepted_ones_are_listed():
    async with raw_client(settings=ServerSettings(accept_compression=("deflate",))) as (_, peer):
        _, _, trailers = await call(peer, 1, message(GZIP, flag=1), grpc_encoding="gzip")
        assert (trailers["grpc-status"], trailers["grpc-accept-encoding"]) == ("12", "identity,deflate")
        deflated = message(zlib.compress(TEXT), flag=1)
        headers, body, _ = await call(peer, 3, deflated, grpc_encoding="deflate")
        assert body == message(TEXT)
        assert headers["grpc-accept-encoding"] == "identity,deflate"


@pytest.mark.parametrize(
    ("accept", "encoding"),
    [(None, None), ("identity", None), ("deflate", None), ("deflate, gzip", "gzip"), ("gzip", "gzip")],
)
async def test_response_is_compressed_only_with_an_encoding_the_client_accepts(accept, encoding):
    async with raw_client(settings=ServerSettings(compression="gzip")) as (_, peer):
        headers, body, trailers = await call(peer, 1, message(TEXT), grpc_accept_encoding=accept)
        assert headers.get("grpc-encoding") == encoding
        assert trailers == {"grpc-status": "0"}
        assert body[0] == (encoding is not None)
        assert (zlib.decompress(body[5:], 31) if encoding else body[5:]) == TEXT


async def test_unread_request_is_never_decompressed():
    class Deaf(Echo):
        async def chat(self, stream):
            await stream.send_message(b"no thanks")

    async with raw_client(Deaf()) as (server, peer):
        body = message(b"not gzip", flag=1)
        answer = await call(peer, 1, body, "/test.Echo/Chat", grpc_encoding="gzip")
        assert answer[1:] == (message(b"no thanks"), {"grpc-status": "0"})
        await assert_no_leaks(server)
