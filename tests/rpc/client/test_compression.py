"""Compressed calls from end to end, and against servers that compress as they like (compression.md)."""

import zlib
from random import Random

import pytest
from grpclib.const import Cardinality

from orbit_net._rpc.http2.compression import ENCODINGS
from orbit_net._rpc.http2.deframer import CompressedMessage
from orbit_net.client import ChannelSettings
from orbit_net.errors import ConfigurationError, LocalProtocolError, RpcError
from orbit_net.server import ServerSettings, current_call
from orbit_net.status import Status
from support.echo import Echo
from support.memory import in_memory
from support.rawpeer import OK_HEADERS, OK_TRAILERS, message, scripted
from support.settle import assert_no_leaks, connections_of

pytestmark = pytest.mark.anyio

TEXT = b"a text that repeats itself, " * 1_000
UNARY = "/test.Echo/Unary"
NUMBER = b"0" * 200 + b"7"


class Spy(Echo):
    """Remembers what the wire of the server received and sent."""

    def __init__(self):
        self.received = []
        self.sent = []

    def watch(self, connection):
        """Look at the messages of a connection of the server."""
        wire = connection.wire
        send = wire.send_message

        def send_message(stream_id, data, **options):
            self.sent.append(type(data) is CompressedMessage)
            return send(stream_id, data, **options)

        wire.send_message = send_message

    def _seen(self):
        call = current_call()
        connection = call._call_state.stream.connection
        if "send_message" not in vars(connection.wire):
            self.watch(connection)
        self.received.append(call._call_state.head.encoding)

    async def unary(self, request):
        self._seen()
        return request

    async def count(self, request):
        self._seen()
        yield request
        yield b"small"

    async def sum(self, requests):
        self._seen()
        return b"%d" % sum([int(request) async for request in requests]) + b" " * 100

    async def chat(self, stream):
        self._seen()
        async for request in stream:
            await stream.send_message(request)


async def all_kinds(stub, **options):
    """Make a call of each kind with messages that compress."""
    assert await stub.unary(TEXT, **options) == TEXT
    assert [reply async for reply in stub.count(TEXT, **options)] == [TEXT, b"small"]
    assert await stub.sum([NUMBER, b"1", NUMBER], **options) == b"15" + b" " * 100
    async with stub.chat(**options) as call:
        for request in (TEXT, b"", b"x", NUMBER):
            await call.send_message(request)
            assert await call.recv_message() == request
        await call.end()
        assert await call.recv_message() is None


@pytest.mark.parametrize("server", [None, *ENCODINGS])
@pytest.mark.parametrize("client", [None, *ENCODINGS])
async def test_each_sides_default_compression_applies_to_its_own_direction(client, server):
    spy = Spy()
    async with in_memory(
        spy,
        settings=ServerSettings(compression=server),
        channel_settings=ChannelSettings(compression=client),
    ) as (ours, channel, stub):
        await all_kinds(stub)
        await all_kinds(stub)
        await assert_no_leaks(ours, channel)
    assert spy.received == [client] * 8
    once = [True, True, False, True, True, False, False, True]
    assert spy.sent[-8:] == (once if server else [False] * 8)


@pytest.mark.slow
@pytest.mark.parametrize("chosen", ENCODINGS)
async def test_call_compression_overrides_stub_which_overrides_channel(chosen):
    spy = Spy()
    other = next(name for name in ENCODINGS if name != chosen)
    async with in_memory(spy, channel_settings=ChannelSettings(compression=other)) as (_, channel, stub):
        await all_kinds(stub, compression=chosen)
        await all_kinds(stub, compression="identity")
        await all_kinds(type(stub)(channel, compression=chosen))
        await all_kinds(type(stub)(channel, compression=chosen), compression=other)
        assert len(channel.context.methods.known) == 4 * 3
    assert spy.received == [chosen] * 4 + [None] * 4 + [chosen] * 4 + [other] * 4


async def test_an_unknown_compression_is_refused_before_anything_is_sent():
    """By a call, a channel, a server, and a handler."""
    async with in_memory() as (_, channel, stub):
        with pytest.raises(LocalProtocolError, match="'br': 'gzip', 'deflate' and 'zstd'"):
            await stub.unary(b"", compression="br")
        assert not connections_of(channel)
    for settings in (ChannelSettings, ServerSettings):
        with pytest.raises(ConfigurationError, match="compression is 'br'"):
            settings(compression="br")
        with pytest.raises(ConfigurationError, match="accept_compression"):
            settings(accept_compression=("br",))


async def test_compress_false_sends_a_single_message_uncompressed():
    requests, replies = [], []

    class Half(Echo):
        async def chat(self, stream):
            for _ in range(2):
                requests.append(await flag_of_next(stream._call_state.stream))
                message = await stream.recv_message()
                await stream.send_message(message, compress=len(message) == 1_000)

    async def flag_of_next(stream):
        while not stream.inbox:
            await stream.arrival()
        return type(stream.inbox[0]) is CompressedMessage

    async with in_memory(Half(), settings=ServerSettings(compression="gzip")) as (_, _, stub):
        async with stub.chat(compression="deflate") as call:
            for size in (1_000, 1_001):
                await call.send_message(bytes(size), compress=size == 1_001)
                replies.append(await flag_of_next(call._call.stream))
                assert await call.recv_message() == bytes(size)
            await call.end()
    assert requests == [False, True]
    assert replies == [True, False]


async def test_set_compression_overrides_server_default_until_headers_are_sent():
    errors = []

    class Choosing(Echo):
        async def unary(self, request):
            call = current_call()
            name = call.metadata["wish"]
            try:
                call.set_compression(None if name == "none" else name)
            except LocalProtocolError as error:
                errors.append(str(error))
            return TEXT

        async def chat(self, stream):
            await stream.send_initial_metadata()
            with pytest.raises(LocalProtocolError, match="headers were already sent"):
                stream.set_compression("gzip")
            errors.append("late")

    async with in_memory(Choosing(), settings=ServerSettings(compression="gzip")) as (_, channel, stub):
        seen = []
        for wish in ("deflate", "gzip", "none", "br"):
            async with channel.request(UNARY, Cardinality.UNARY_UNARY, bytes, bytes, metadata={"wish": wish}) as call:
                await call.send_message(b"")
                assert await call.recv_message() == TEXT
                seen.append(call._call.stream.headers.encoding)
        async with stub.chat() as call:
            await call.send_request(end=True)
            assert await call.recv_message() is None
    assert seen == ["deflate", "gzip", None, "gzip"]
    assert "'gzip', 'deflate' and 'zstd'" in errors[0]
    assert errors[1:] == ["late"]


async def test_replies_are_compressed_only_as_the_client_accepts():
    """A client that accepts less gets less, by default and by the handler's choice."""

    class Eager(Echo):
        async def unary(self, request):
            if request:
                current_call().set_compression(request.decode())
            return TEXT

    async with in_memory(
        Eager(),
        settings=ServerSettings(compression="gzip"),
        channel_settings=ChannelSettings(accept_compression=("deflate",)),
    ) as (_, channel, _):
        for wish, encoding in ((b"", None), (b"gzip", None), (b"deflate", "deflate")):
            async with channel.request(UNARY, Cardinality.UNARY_UNARY, bytes, bytes) as call:
                await call.send_message(wish)
                assert await call.recv_message() == TEXT
                assert call._call.stream.headers.encoding == encoding


async def test_compressed_request_is_unimplemented_if_server_accepts_no_encoding():
    async with in_memory(
        settings=ServerSettings(accept_compression=()), channel_settings=ChannelSettings(compression="gzip")
    ) as (_, _, stub):
        with pytest.raises(RpcError, match="gzip") as caught:
            await stub.unary(TEXT)
        assert caught.value.status is Status.UNIMPLEMENTED
        assert await stub.unary(TEXT, compression="identity") == TEXT


async def test_message_size_limits_count_uncompressed_bytes():
    size = len(TEXT)
    squeezing = {"compression": "gzip"}
    for server, client, text in (
        ({}, {"max_send_message": size - 1}, "larger than the limit"),
        ({"max_receive_message": size - 1}, {}, "after decompression"),
        ({"max_send_message": size - 1}, {}, "larger than the limit"),
        ({}, {"max_receive_message": size - 1}, "after decompression"),
    ):
        async with in_memory(
            settings=ServerSettings(**server, **squeezing),
            channel_settings=ChannelSettings(**client, **squeezing),
        ) as (ours, channel, stub):
            with pytest.raises(RpcError, match=text) as caught:
                await stub.unary(TEXT)
            assert caught.value.status is Status.RESOURCE_EXHAUSTED
            assert await stub.unary(TEXT[:1_000]) == TEXT[:1_000]
            await assert_no_leaks(ours, channel)


@pytest.mark.slow
async def test_compressed_messages_return_their_flow_control_credit():
    noise = Random(1).randbytes(30_000).hex().encode()
    async with in_memory(
        settings=ServerSettings(compression="gzip"), channel_settings=ChannelSettings(compression="deflate")
    ) as (ours, channel, stub):
        async with stub.chat() as call:
            for _ in range(40):
                await call.send_message(noise)
                assert await call.recv_message() == noise
            await call.end()
        await assert_no_leaks(ours, channel)


# --- servers that compress as they like ------------------------------------------------------------

GZIP = zlib.compress(b"hello", 6, 31)


def answering(body, *headers):
    """Return a script that answers each request with ``body``."""

    async def script(peer):
        await peer.accept()
        while True:
            stream_id, *_ = await peer.request()
            await peer.send(
                peer.headers(stream_id, [*OK_HEADERS, *headers]),
                peer.data(stream_id, body),
                peer.headers(stream_id, OK_TRAILERS, end=True),
            )

    return script


@pytest.mark.parametrize(
    ("body", "encoding", "status", "text"),
    [
        (message(GZIP, flag=1), None, Status.INTERNAL, "without a grpc-encoding"),
        (message(GZIP, flag=1), "identity", Status.INTERNAL, "without a grpc-encoding"),
        (message(GZIP, flag=1), "snappy", Status.INTERNAL, "'snappy' that is not accepted"),
        (message(GZIP, flag=1), "deflate", Status.INTERNAL, "not in the deflate format"),
        (message(GZIP[:-1], flag=1), "gzip", Status.INTERNAL, "truncated"),
        (message(GZIP + b"!", flag=1), "gzip", Status.INTERNAL, "followed by other bytes"),
        (message(b"", flag=1), "gzip", Status.INTERNAL, "truncated"),
        (message(GZIP, flag=2), "gzip", Status.INTERNAL, "flag of a message is 2"),
    ],
)
async def test_undecompressable_reply_fails_the_call_but_not_the_connection(body, encoding, status, text):
    headers = [] if encoding is None else [("grpc-encoding", encoding)]
    async with scripted(answering(body, *headers)) as (channel, stub):
        for _ in range(2):
            with pytest.raises(RpcError, match=text) as caught:
                await stub.unary(b"")
            assert caught.value.status is status
        assert len(connections_of(channel)) == 1
        await assert_no_leaks(channel)


async def test_uncompressed_reply_is_accepted_under_an_unknown_encoding():
    async with scripted(answering(message(b"plain"), ("grpc-encoding", "snappy"))) as (_, stub):
        assert await stub.unary(b"") == b"plain"


async def test_gzip_reply_from_a_foreign_server_is_decompressed():
    async with scripted(answering(message(GZIP, flag=1), ("grpc-encoding", "gzip"))) as (_, stub):
        assert await stub.unary(b"") == b"hello"


@pytest.mark.slow
async def test_decompression_bomb_reply_fails_with_resource_exhausted():
    """RESOURCE_EXHAUSTED at the limit, and the connection lives (CVE-2024-37168)."""
    bomb = zlib.compress(bytes(12_000_000), 9, 31)
    async with scripted(answering(message(bomb, flag=1), ("grpc-encoding", "gzip"))) as (channel, stub):
        with pytest.raises(RpcError, match="after decompression") as caught:
            await stub.unary(b"")
        assert caught.value.status is Status.RESOURCE_EXHAUSTED
        await assert_no_leaks(channel)


async def test_request_has_accept_encoding_always_and_encoding_only_if_compressing():
    seen = []

    async def script(peer):
        await peer.accept()
        while True:
            stream_id, fields, body = await peer.request()
            seen.append((fields.get("grpc-encoding"), fields["grpc-accept-encoding"], body[0]))
            await peer.respond(stream_id, b"")

    async with scripted(script, settings=ChannelSettings(accept_compression=("gzip",))) as (_, stub):
        for options in ({}, {"compression": "gzip"}, {"compression": "deflate"}, {"compression": "identity"}):
            await stub.unary(TEXT, **options)
        await stub.unary(b"tiny", compression="gzip")
    accepts = "identity,gzip"
    assert seen == [
        (None, accepts, 0),
        ("gzip", accepts, 1),
        ("deflate", accepts, 1),
        (None, accepts, 0),
        ("gzip", accepts, 0),
    ]


async def test_a_transparent_retry_sends_the_same_compressed_messages():
    """A request that is sent again, after REFUSED_STREAM, keeps its flag."""
    bodies = []

    async def script(peer):
        await peer.accept()
        stream_id, _, body = await peer.request()
        bodies.append(body)
        await peer.send(peer.reset(stream_id, 7))
        stream_id, _, body = await peer.request()
        bodies.append(body)
        await peer.respond(stream_id, b"done")

    async with scripted(script) as (_, stub):
        assert await stub.unary(TEXT, compression="gzip") == b"done"
    assert bodies[0] == bodies[1]
    assert bodies[0][0] == 1
