"""Header lists above the limit, end to end: the call fails with RESOURCE_EXHAUSTED, and the connection goes on."""

import pytest
from hyperframe.frame import ContinuationFrame

from orbit_net.errors import RpcError
from orbit_net.status import Status
from support.rawpeer import OK_HEADERS, OK_TRAILERS, message, raw_client, request_headers, scripted

pytestmark = pytest.mark.anyio

LONG = [(f"x-long-{number}", "y" * 1_000) for number in range(40)]


def pieces(frame):
    """Return a HEADERS frame cut into frames of 16 KiB."""
    block, frame.data = frame.data, frame.data[:16_384]
    rest = range(16_384, len(block), 16_384)
    frames = [frame, *(ContinuationFrame(frame.stream_id, block[at : at + 16_384]) for at in rest)]
    frame.flags.discard("END_HEADERS")
    frames[-1].flags.add("END_HEADERS")
    return frames


async def test_oversized_request_headers_fail_only_their_call():
    async with raw_client() as (_, peer):
        for stream_id in (1, 3, 5):
            fields = request_headers() + (LONG if stream_id == 3 else [])
            frame = peer.headers(stream_id, fields)
            await peer.send(*(pieces(frame) if stream_id == 3 else [frame]))
            await peer.send(peer.data(stream_id, message(b"hello"), end=True))
        _, body, trailers = await peer.response(1)
        assert (body, trailers["grpc-status"]) == (message(b"hello"), "0")
        _, _, trailers = await peer.response(3)
        assert trailers["grpc-status"] == str(Status.RESOURCE_EXHAUSTED.value)
        assert "more than the limit of 16384" in trailers["grpc-message"]
        _, body, trailers = await peer.response(5)
        assert (body, trailers["grpc-status"]) == (message(b"hello"), "0")


@pytest.mark.parametrize("where", ["headers", "trailers"])
async def test_oversized_response_headers_or_trailers_fail_only_their_call(where):
    connections = []

    async def script(peer):
        connections.append(peer)
        await peer.accept()
        while True:
            stream_id, _, _ = await peer.request()
            if stream_id == 1 and where == "headers":
                await peer.send(*pieces(peer.headers(stream_id, OK_HEADERS + LONG)))
            elif stream_id == 1:
                await peer.send(peer.headers(stream_id, OK_HEADERS), peer.data(stream_id, message(b"reply")))
                await peer.send(*pieces(peer.headers(stream_id, OK_TRAILERS + LONG, end=True)))
            else:
                await peer.respond(stream_id, b"reply")

    async with scripted(script) as (_, stub):
        with pytest.raises(RpcError, match="more than the limit of 16384") as caught:
            await stub.unary(b"x", timeout=10)
        assert caught.value.status is Status.RESOURCE_EXHAUSTED
        assert await stub.unary(b"x", timeout=10) == b"reply"
    assert len(connections) == 1
