"""A connection neither holds the event loop for its peer, nor blames the peer when the loop was held."""

from contextlib import suppress

import anyio
import anyio.lowlevel
import pytest
from hyperframe.frame import GoAwayFrame, PingFrame

from orbit_net._base.observe.topics import stopwatch
from support import rawframes as raw
from support.load import compute
from support.rawpeer import message, raw_client, request_headers
from support.settle import turns

pytestmark = [pytest.mark.anyio, pytest.mark.once]


async def survives(peer, calls):
    """Send ``calls`` that were cancelled after half a second, all at one time. Return whether the connection stays."""
    fields = request_headers(grpc_timeout="500m")
    with suppress(anyio.BrokenResourceError):
        for first in range(1, 2 * calls, 100):
            ids = range(first, first + 100, 2)
            await peer.send(*[peer.headers(one, fields).serialize() + raw.reset(one) for one in ids])
            await turns(5)  # their handlers end
        await peer.send(raw.ping())
    return type(await peer.read(PingFrame, GoAwayFrame)) is PingFrame


@pytest.mark.slow
@pytest.mark.usefixtures("virtual_time")
@pytest.mark.parametrize(("stall", "calls"), [(4, 600), (25, 2_900)])
async def test_calls_that_have_timed_out_during_a_stall_of_the_server_are_no_flood(stall, calls):
    async with raw_client() as (_, peer):
        await anyio.sleep(0.001)  # the handshake
        compute(stall)
        assert await survives(peer, calls)


@pytest.mark.slow
@pytest.mark.usefixtures("virtual_time")
@pytest.mark.parametrize(("pause", "calls"), [(0, 600), (25, 2_900)])
async def test_as_many_resets_are_a_flood_if_the_server_has_not_stalled(pause, calls):
    async with raw_client() as (_, peer):
        await anyio.sleep(0.001)  # the handshake
        await anyio.sleep(pause)
        assert not await survives(peer, calls)


async def test_other_tasks_run_while_tiny_frames_are_processed(monkeypatch):
    """The stopwatch makes each frame take 0.1 ms, so that 100 fit into the reader's time."""
    frames, longest = 0, 0
    body = message(bytes(range(250)) * 8)

    def now():
        nonlocal frames
        frames += 1
        return frames * 0.0001

    async def watch():
        nonlocal longest
        while True:
            before = frames
            await anyio.lowlevel.checkpoint()
            longest = max(longest, frames - before)

    async with raw_client() as (_, peer), anyio.create_task_group() as tasks:
        monkeypatch.setattr(stopwatch, "now", now)
        tasks.start_soon(watch)
        await peer.send(peer.headers(1, request_headers()))
        await peer.stream.send(b"".join(raw.data(1, bytes([byte])) for byte in body) + raw.data(1, end=True))
        assert (await peer.response(1))[1:] == (body, {"grpc-status": "0"})
        tasks.cancel_scope.cancel()
    assert frames > len(body) / 2
    assert longest < 600
