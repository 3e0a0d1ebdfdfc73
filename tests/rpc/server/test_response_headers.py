"""The ``response_headers`` setting: the point at which response headers are sent."""

import grpclib.events
import pytest
from grpclib.exceptions import GRPCError
from hyperframe.frame import DataFrame, HeadersFrame

from orbit_net.errors import ConfigurationError, LocalProtocolError, RpcError
from orbit_net.server import ServerSettings, current_call
from orbit_net.status import Status
from support.echo import Echo
from support.memory import in_memory
from support.rawpeer import message, raw_client, request_headers

pytestmark = pytest.mark.anyio

SETTINGS = ("at-once", "first-request", "first-reply")


def serving(response_headers):
    """Return the settings."""
    return ServerSettings(response_headers=response_headers)


@pytest.mark.parametrize("setting", ["first-request", "at-once"])
async def test_client_can_await_response_headers_before_sending_a_message(setting):
    async with in_memory(settings=serving(setting)) as (_, _, stub), stub.chat() as call:
        await call.send_request()
        await call.recv_initial_metadata()
        await call.send_message(b"x", end=True)
        assert [reply async for reply in call] == [b"x"]


@pytest.mark.parametrize("method", ["Sum", "Chat"])
@pytest.mark.parametrize("setting", ["first-request", "at-once"])
async def test_streaming_request_gets_a_headers_frame_before_its_first_message(method, setting):
    async with raw_client(settings=serving(setting)) as (_, peer):
        await peer.send(peer.headers(1, request_headers(f"/test.Echo/{method}")))
        frame = await peer.read()
        assert isinstance(frame, HeadersFrame)
        assert "END_STREAM" not in frame.flags
        await peer.send(peer.data(1, message(b"5"), end=True))
        assert [type(await peer.read()) for _ in range(2)] == [DataFrame, HeadersFrame]


class Refusing(Echo):
    """Refuses before it reads, or after the first request where the metadata say so."""

    async def _refuse(self, requests=None):
        if "late" in current_call().metadata:
            await anext(aiter(requests))
        raise GRPCError(Status.ABORTED, "no")

    async def unary(self, request):
        await self._refuse()

    async def count(self, request):
        await self._refuse()
        yield b""

    async def sum(self, requests):
        await self._refuse(requests)

    async def chat(self, stream):
        await self._refuse(stream)


@pytest.mark.parametrize("late", [False, True])
@pytest.mark.parametrize("method", ["Unary", "Count", "Sum", "Chat"])
@pytest.mark.parametrize("setting", SETTINGS)
async def test_error_is_trailers_only_unless_headers_were_already_sent(setting, method, late):
    """With headers before it where a request was asked for, or where they leave at once."""
    streamed = method in ("Sum", "Chat")
    if late and not streamed:
        return
    apart = (setting == "at-once" and method != "Unary") or (setting == "first-request" and late)
    async with raw_client(Refusing(), settings=serving(setting)) as (_, peer):
        fields = request_headers(f"/test.Echo/{method}", **({"late": "1"} if late else {}))
        await peer.send(peer.headers(1, fields), peer.data(1, message(b"1"), end=True))
        frames = [await peer.read(HeadersFrame)]
        while "END_STREAM" not in frames[-1].flags:
            frames.append(await peer.read())
        assert len(frames) == 1 + apart
        assert dict(frames[-1].fields)["grpc-status"] == "10"


async def test_interceptor_rejection_sends_no_initial_metadata_even_with_eager_headers():
    async def gate(call, proceed):
        raise GRPCError(Status.UNAUTHENTICATED, "who?")

    async with in_memory(settings=serving("at-once"), server_interceptors=[gate]) as (_, _, stub):
        async with stub.chat() as call:
            with pytest.raises(RpcError, match="who"):
                await call.recv_message()
        assert call.initial_metadata is None or not call.initial_metadata


@pytest.mark.slow
@pytest.mark.parametrize("sent_before", [False, True])
async def test_changing_headers_after_they_were_sent_raises_with_the_remedy(sent_before):
    said = []

    class Late(Echo):
        async def chat(self, stream):
            async for _ in stream:
                for choose in (
                    lambda: stream.send_initial_metadata(metadata={"x-late": "1"}),
                    lambda: compress(stream),
                ):
                    try:
                        await choose()
                    except LocalProtocolError as error:
                        said.append(str(error))
                await stream.send_message(b"y")

    async def compress(stream):
        stream.set_compression("gzip")

    async def play(setting):
        async with in_memory(Late(), settings=serving(setting)) as (_, _, stub), stub.chat() as call:
            await call.send_request()
            if not sent_before and setting != "first-reply":
                await call.recv_initial_metadata()
            await call.send_message(b"x", end=True)
            assert await call.recv_message() == b"y"
            return call.initial_metadata

    await play("first-reply")
    assert len(said) == 1  # the compression, after the metadata
    for setting, when in (("first-request", "first read a request"), ("at-once", "was called")):
        said.clear()
        assert "x-late" not in await play(setting)
        assert len(said) == 2
        for text in said:
            assert when in text
            assert "ServerSettings(response_headers='first-reply')" in text


@pytest.mark.parametrize("setting", SETTINGS)
async def test_empty_send_initial_metadata_is_allowed_until_the_first_reply(setting):
    class Plain(Echo):
        async def chat(self, stream):
            await stream.recv_message()
            await stream.send_initial_metadata()
            await stream.send_message(b"1")
            with pytest.raises(LocalProtocolError, match="already sent"):
                await stream.send_initial_metadata()

    async with in_memory(Plain(), settings=serving(setting)) as (_, _, stub), stub.chat() as call:
        await call.send_message(b"x", end=True)
        assert [reply async for reply in call] == [b"1"]


async def test_initial_metadata_sent_before_the_first_read_reaches_the_client():
    class Before(Echo):
        async def chat(self, stream):
            await stream.send_initial_metadata(metadata={"x-before": "1"})
            await super().chat(stream)

    async with in_memory(Before()) as (_, _, stub), stub.chat() as call:
        await call.send_request()
        await call.recv_initial_metadata()
        assert call.initial_metadata == {"x-before": "1"}
        await call.send_message(b"x", end=True)
        assert await call.recv_message() == b"x"


async def test_short_streaming_call_sends_headers_and_reply_in_one_write():
    async with raw_client() as (_, peer):
        chunks = []
        receive = peer.stream.receive

        async def counted(*arguments):
            chunks.append(await receive(*arguments))
            return chunks[-1]

        await peer.send(peer.headers(1, request_headers("/test.Echo/Chat")), peer.data(1, message(b"x"), end=True))
        peer.stream.receive = counted
        await peer.response(1)
        assert sum(message(b"x") in chunk and b"\x01\x04\0\0\0\x01" in chunk for chunk in chunks) == 1


async def test_listener_runs_once_and_can_edit_automatically_sent_headers():
    async with in_memory() as (server, _, stub):
        seen = []

        async def listen(event):
            seen.append("headers")
            event.metadata["x-seen"] = "1"

        grpclib.events.listen(server, grpclib.events.SendInitialMetadata, listen)
        async with stub.chat() as call:
            await call.send_request()
            await call.recv_initial_metadata()
            assert call.initial_metadata == {"x-seen": "1"}
            await call.send_message(b"x", end=True)
            assert await call.recv_message() == b"x"
        assert seen == ["headers"]


def test_unknown_response_headers_mode_is_rejected():
    with pytest.raises(ConfigurationError, match="response_headers"):
        ServerSettings(response_headers="later")
