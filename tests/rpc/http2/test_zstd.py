"""zstd: off unless configured, never required, and with the limits of gzip."""

from random import Random

import pytest

from orbit_net._rpc.http2 import zstd
from orbit_net._rpc.http2.compression import (
    ENCODINGS,
    KNOWN_ENCODINGS,
    Inflater,
    compress,
    decompress,
    decompress_if_small,
    stored,
)
from orbit_net._rpc.http2.deframer import CompressedMessage, MessageError
from orbit_net.client import Channel, ChannelSettings
from orbit_net.errors import ConfigurationError, LocalProtocolError, RpcError
from orbit_net.observe import MessageReceived, observe
from orbit_net.server import Server, ServerSettings
from orbit_net.status import Status
from support.echo import Echo, EchoStub, RawCodec
from support.memory import in_memory

pytestmark = pytest.mark.anyio

MIB = 2**20
TEXT = b"a text that repeats itself, " * 1_000
NOISE = Random(1).randbytes(20_000)


class ProtoCodec(RawCodec):
    __content_subtype__ = "proto"


@pytest.fixture
def library():
    return zstd.library() or pytest.skip(zstd.MISSING)


def streamed(library, data, **options):
    """Compress as tonic does, without declaring the size."""
    compressor = library.ZstdCompressor(options={library.CompressionParameter[key]: options[key] for key in options})
    return compressor.compress(data) + compressor.flush()


def read(message, limit=4 * MIB):
    return decompress(message, "zstd", KNOWN_ENCODINGS, limit)


def fault(message, limit=4 * MIB):
    with pytest.raises(MessageError) as caught:
        read(message, limit)
    return caught.value


async def test_defaults_neither_accept_nor_import_zstd(monkeypatch):
    monkeypatch.setattr(zstd, "library", None)
    assert ServerSettings().accept_compression == ChannelSettings().accept_compression == ("gzip", "deflate")
    async with in_memory() as (_, _, stub):
        assert await stub.unary(TEXT, compression="gzip") == TEXT


async def test_zstd_without_its_module_is_rejected_with_the_remedy(monkeypatch):
    monkeypatch.setattr(zstd, "library", lambda: None)
    for settings in (ChannelSettings, ServerSettings):
        for given in ({"compression": "zstd"}, {"accept_compression": ("gzip", "zstd")}):
            with pytest.raises(ConfigurationError, match=r"backports\.zstd"):
                settings(**given)
    async with in_memory() as (_, _, stub):
        with pytest.raises(LocalProtocolError, match=r"backports\.zstd"):
            await stub.unary(TEXT, compression="zstd")


@pytest.mark.slow
@pytest.mark.parametrize("settings", [ChannelSettings, ServerSettings])
def test_sender_of_zstd_accepts_it_unless_the_accepted_encodings_are_set(library, settings):
    assert settings(compression="zstd").accept_compression == ("gzip", "deflate", "zstd")
    assert settings(compression="zstd", accept_compression=["gzip"]).accept_compression == ["gzip"]
    assert settings(compression="gzip").accept_compression == ENCODINGS


@pytest.mark.slow
async def test_default_server_rejects_zstd_and_default_client_gets_none(library):
    async with in_memory(channel_settings=ChannelSettings(compression="zstd")) as (_, _, stub):
        with pytest.raises(RpcError) as caught:
            await stub.unary(TEXT)
    assert caught.value.status is Status.UNIMPLEMENTED
    received = []
    with observe(received.append, MessageReceived):
        async with in_memory(settings=ServerSettings(compression="zstd")) as (_, _, stub):
            assert await stub.unary(TEXT) == TEXT
    assert [event.compressed_size for event in received] == [len(TEXT)] * 2


@pytest.mark.slow
@pytest.mark.parametrize("protocol", ["grpc", "grpc-web", "connect"])
async def test_calls_are_compressed_in_both_directions_within_the_limit(library, protocol):
    settings = ServerSettings(compression="zstd", max_receive_message=MIB)
    sending, received = ChannelSettings(compression="zstd"), []
    async with Server([Echo()], codec=ProtoCodec(), settings=settings, web=True) as server:
        [target] = await server.listen("127.0.0.1:0")
        async with Channel(target, codec=ProtoCodec(), settings=sending, protocol=protocol) as channel:
            stub = EchoStub(channel)
            with observe(received.append, MessageReceived):
                assert await stub.unary(TEXT) == TEXT
            for request in (b"", b"x", NOISE, bytes(MIB)):
                assert await stub.unary(request) == request
            with pytest.raises(RpcError) as caught:
                await stub.unary(bytes(MIB + 1))
    assert caught.value.status is Status.RESOURCE_EXHAUSTED
    assert [(event.size, event.compressed_size < 100) for event in received] == [(len(TEXT), True)] * 2


@pytest.mark.slow
@pytest.mark.parametrize("size", [0, 1, 16_384, 16_385, 131_072, 131_073, 300_000])
def test_decompression_accepts_the_limit_and_rejects_one_byte_more(library, size):
    for data in (bytes(size), Random(size).randbytes(size)):
        for message in (library.compress(data), streamed(library, data), stored(data, "zstd")):
            assert read(message, size) == data
            assert not size or fault(message, size - 1).status is Status.RESOURCE_EXHAUSTED


@pytest.mark.slow
def test_compressed_and_stored_messages_are_frames_that_the_library_reads(library):
    sent = compress(TEXT, "zstd")
    assert (type(sent), sent.size, library.decompress(sent)) == (CompressedMessage, len(TEXT), TEXT)
    assert compress(NOISE, "zstd") is NOISE
    assert TEXT in stored(TEXT, "zstd")
    assert library.decompress(stored(TEXT * 10, "zstd")) == TEXT * 10


@pytest.mark.slow
def test_bomb_is_decompressed_in_bounded_steps_and_only_up_to_the_limit(library):
    repeated_byte = (131_072 << 3 | 1 << 1).to_bytes(3, "little") + b"\0"
    gibibyte = stored(b"", "zstd")[:-3] + repeated_byte * 8_192
    inflater = Inflater(gibibyte, "zstd", KNOWN_ENCODINGS, 4 * MIB)
    assert inflater.expected_size == 4 * MIB
    assert (inflater.advance(), inflater.size) == (False, MIB // 2)
    with pytest.raises(MessageError) as caught:
        inflater.advance(steps=10_000)
    assert caught.value.status is Status.RESOURCE_EXHAUSTED
    assert inflater.size <= 4 * MIB + 16_384


@pytest.mark.slow
def test_only_a_small_message_is_decompressed_in_one_step(library):
    for squeeze in (library.compress, lambda data: streamed(library, data)):
        assert decompress_if_small(squeeze(bytes(999)), "zstd", KNOWN_ENCODINGS, MIB, 999) == bytes(999)
        large = decompress_if_small(squeeze(bytes(1_000)), "zstd", KNOWN_ENCODINGS, MIB, 999)
        assert (large.size, large.expected_size >= 1_000) == (0, True)


@pytest.mark.slow
def test_window_far_beyond_the_limit_is_rejected(library):
    assert read(streamed(library, TEXT, window_log=23), len(TEXT)) == TEXT
    wide = streamed(library, TEXT, window_log=27)
    assert "too much memory" in fault(wide).reason
    assert read(wide, 100 * MIB) == TEXT


@pytest.mark.slow
def test_truncated_invalid_and_concatenated_frames_are_internal(library):
    frame = library.compress(TEXT)
    assert all("truncated" in fault(frame[:size]).reason for size in range(len(frame)))
    for rest in (b"\0", frame, NOISE * 2):
        assert "followed by other bytes" in fault(frame + rest).reason
    assert fault(NOISE).status is Status.INTERNAL
    with pytest.raises(MessageError, match="not accepted"):
        decompress(frame, "zstd", ENCODINGS, MIB)


@pytest.mark.slow
@pytest.mark.parametrize("protocol", ["grpc", "grpc-web", "connect"])
@pytest.mark.parametrize("given", [{}, {"accept_compression": ["gzip"]}], ids=["default", "explicit"])
async def test_call_that_sends_zstd_accepts_it_unless_the_accepted_encodings_are_set(library, protocol, given):
    codec, received = ProtoCodec(), []
    async with Server([Echo()], codec=codec, settings=ServerSettings(compression="zstd"), web=True) as server:
        [target] = await server.listen("127.0.0.1:0")
        async with Channel(target, codec=codec, settings=ChannelSettings(**given), protocol=protocol) as channel:
            with observe(received.append, MessageReceived):
                assert await EchoStub(channel).unary(TEXT, compression="zstd") == TEXT
                assert await EchoStub(channel).unary(TEXT) == TEXT
    assert [event.compressed_size < len(TEXT) for event in received] == [True, not given, False, False]
