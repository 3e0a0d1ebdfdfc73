"""Requests that are reset in the very read that brings them: nobody is left to be answered, and nobody else is hurt."""

import pytest

from orbit_net._rpc.http2 import FloodLimits
from orbit_net.server import ServerSettings
from support.echo import Echo
from support.rawpeer import message, raw_client, request_headers
from support.settle import assert_no_leaks

pytestmark = [pytest.mark.anyio, pytest.mark.once]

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


@pytest.mark.slow
@pytest.mark.parametrize("ended", [False, True])
@pytest.mark.parametrize("why", REJECTED)
async def test_a_rejected_request_that_is_reset_in_the_same_read(why, ended, caplog):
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


async def test_a_message_that_is_too_large_and_a_reset_in_the_same_read(caplog):
    """The same where the server would have answered for the message."""
    async with raw_client(Echo(), settings=ServerSettings(max_receive_message=10)) as (server, peer):
        request = [peer.headers(1, request_headers()), peer.data(1, message(b"x" * 100)), peer.reset(1, 8)]
        await peer.send(b"".join(frame.serialize() for frame in request))
        await peer.send(peer.headers(3, request_headers()), peer.data(3, message(b"after"), end=True))
        assert (await peer.response(3))[1] == message(b"after")
        await assert_no_leaks(server)
    assert not caplog.records
