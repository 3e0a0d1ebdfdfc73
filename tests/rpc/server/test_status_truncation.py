"""Statuses whose message, details or metadata exceed the client's header list limit."""

import logging

import pytest
from grpclib.exceptions import GRPCError
from hypothesis import given
from hypothesis import strategies as st

from orbit_net._rpc.http2.metadata import decode_message, encode_message
from orbit_net._rpc.server.response import _cut
from orbit_net.details import ErrorInfo
from orbit_net.errors import RpcError
from orbit_net.server import current_call
from orbit_net.status import Status
from support.echo import Echo
from support.memory import in_memory
from support.rawpeer import message, raw_client, request_headers
from support.settle import assert_no_leaks

pytestmark = [pytest.mark.anyio, pytest.mark.once]

TEXTS = {
    "ascii": "the reason is this. " * 1_000,
    "umlauts": "äöü€" * 2_000,
    "emoji": "🙂" * 8_000,
    "percent": "%" * 20_000,
}


class Verbose(Echo):
    """Says more than anybody can hear."""

    def __init__(self, text, *, details=None, metadata=None):
        self.text = text
        self.details = details
        self.metadata = metadata

    async def unary(self, request):
        if request == b"fine":
            return request
        if self.metadata is not None:
            current_call().trailing_metadata = self.metadata
        raise GRPCError(Status.NOT_FOUND, self.text, self.details)

    async def count(self, request):
        yield b"1"
        await self.unary(request)


@pytest.mark.slow
@given(st.text(st.characters(exclude_categories=["Cs"])), st.integers(-3, 80))
def test_status_message_is_truncated_at_a_character_boundary(text, size):
    """What is left is a beginning of the text that fits, and another character would not have."""
    encoded = encode_message(text)
    cut = _cut(encoded, size) if size < len(encoded) else encoded
    kept = decode_message(cut)
    assert text.startswith(kept)
    assert len(cut) <= max(size, 0) or cut == encoded
    assert cut.strip(b" ") == cut
    if len(kept) < len(text):
        # Blanks before the cut are left out, for there must be none at the end.
        rest = text[len(kept) :]
        blanks = min(len(rest) - len(rest.lstrip(" ")), len(rest) - 1)
        assert len(cut) + blanks + len(encode_message(rest[blanks])) > size


@pytest.mark.slow
@pytest.mark.parametrize("kind", ["unary", "stream"])
@pytest.mark.parametrize("text", TEXTS)
async def test_oversized_status_message_is_truncated_and_logged(text, kind, caplog):
    service = Verbose(TEXTS[text], metadata={"x-reason": "kept"})
    async with in_memory(service) as (server, channel, stub):
        with pytest.raises(RpcError) as raised:
            await stub.unary(b"x") if kind == "unary" else [_ async for _ in stub.count(b"1")]
        error = raised.value
        assert error.status is Status.NOT_FOUND
        assert len(error.message) > 300
        assert TEXTS[text].startswith(error.message)
        assert error.trailing_metadata["x-reason"] == "kept"
        assert await stub.unary(b"fine") == b"fine"
        await assert_no_leaks(server, channel)
    [record] = caplog.records
    assert "status message of /test.Echo/" in record.getMessage()


async def test_long_status_message_within_the_client_limit_is_not_truncated(caplog):
    text = "x" * 15_000
    async with in_memory(Verbose(text)) as (_, __, stub):
        with pytest.raises(RpcError) as raised:
            await stub.unary(b"x")
    assert raised.value.message == text
    assert not caplog.records


@pytest.mark.parametrize("size", [0, 10, 20_000])
async def test_oversized_details_are_dropped_before_the_message_is_truncated(size, caplog):
    text = "x" * size
    async with in_memory(Verbose(text, details=[ErrorInfo(reason="x" * 20_000)])) as (_, __, stub):
        with pytest.raises(RpcError) as raised:
            await stub.unary(b"x")
    error = raised.value
    assert (error.status, error.details) == (Status.NOT_FOUND, None)
    assert text.startswith(error.message or "")
    assert (error.message or "") == text or len(error.message) > 500
    [record] = caplog.records
    assert "the status details" in record.getMessage()


@pytest.mark.parametrize("text", ["", "short", "long" * 5_000])
async def test_oversized_trailing_metadata_is_dropped_and_logged_to_keep_the_status(text, caplog):
    service = Verbose(text, metadata={"x-big": "x" * 17_000})
    async with in_memory(service) as (_, __, stub):
        with pytest.raises(RpcError) as raised:
            await stub.unary(b"x")
    assert raised.value.status is Status.NOT_FOUND
    assert text.startswith(raised.value.message or "")
    assert len(raised.value.message or "") >= min(len(text), 500)
    [record] = caplog.records
    assert record.levelno == logging.ERROR
    assert "the trailing metadata" in record.getMessage()
    assert "16384" in record.getMessage()


@pytest.mark.slow
@pytest.mark.parametrize("path", ["/test.Echo/Unary", "/test.Echo/Count", "/test.Echo/Missing"])
@pytest.mark.parametrize("limit", [0, 40, 130, 200, 300, 1_000, 16_384])
async def test_status_is_sent_however_small_the_clients_header_limit(path, limit):
    async with raw_client(Verbose("ä" * 8_000)) as (_, peer):
        await peer.send(peer.settings(MAX_HEADER_LIST_SIZE=limit))
        await peer.send(peer.headers(1, request_headers(path)), peer.data(1, message(b"1"), end=True))
        *_, trailers = await peer.response(1)
        assert trailers["grpc-status"] == ("12" if "Missing" in path else "5")
        size = sum(len(name) + len(value) + 32 for name, value in trailers.items())
        assert size <= limit or set(trailers) <= {":status", "content-type", "grpc-accept-encoding", "grpc-status"}
        await peer.send(peer.headers(3, request_headers()), peer.data(3, message(b"fine"), end=True))
        assert (await peer.response(3))[1] == message(b"fine")


@pytest.mark.parametrize("path", ["/test.Echo/Unary", "/test.Echo/Count"])
async def test_trailers_exactly_at_the_header_limit_are_not_truncated(path, caplog):
    whole, sizes = "x" * 500, []
    for less in (None, 0, 1):
        async with raw_client(Verbose(whole)) as (_, peer):
            if less is not None:
                await peer.send(peer.settings(MAX_HEADER_LIST_SIZE=sizes[0] - less))
            await peer.send(peer.headers(1, request_headers(path)), peer.data(1, message(b"1"), end=True))
            *_, trailers = await peer.response(1)
            assert (trailers["grpc-message"] == whole) == (less != 1) == (not caplog.records)
            sizes.append(sum(len(name) + len(value) + 32 for name, value in trailers.items()))
    assert sizes[0] == sizes[1] > sizes[2]


async def test_huge_status_message_is_cut_before_it_is_escaped(monkeypatch, caplog):
    escaped = []

    def counting(text):
        escaped.append(len(text))
        return encode_message(text)

    monkeypatch.setattr("orbit_net._rpc.server.response.encode_message", counting)
    async with in_memory(Verbose("%" * 3_000_000)) as (_, _, stub):
        with pytest.raises(RpcError) as caught:
            await stub.unary(b"")
    assert caught.value.status is Status.NOT_FOUND
    assert set(caught.value.message) == {"%"}
    assert 0 < sum(escaped) < 200_000
    assert "cannot send over " in caplog.text


async def test_repeated_truncation_is_logged_once(caplog):
    async with in_memory(Verbose(TEXTS["ascii"])) as (_, _, stub):
        for _ in range(3):
            with pytest.raises(RpcError, match="NOT_FOUND"):
                await stub.unary(b"x")
    assert caplog.text.count("could not be sent") == 1
