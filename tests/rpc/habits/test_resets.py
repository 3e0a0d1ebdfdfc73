"""A TCP reset at any moment ends the calls of its connection, and is no internal error, in each API and on each loop.

grpclib and grpcio are the controls.
"""

import logging
import socket
import threading
from contextlib import suppress

import anyio
import pytest

from orbit_net import sync
from orbit_net.errors import RpcError
from support.call_drivers import (
    CONTROLS,
    OURS,
    THREADED,
    UNARY,
    Script,
    each_api,
    each_kind,
    in_thread,
    name_of,
    read_all,
)
from support.habits import CHAT, DOWNLOAD, UPLOAD, Block, path_of
from support.resetting_relay import ResettingRelay
from support.settle import turns
from support.timeouts import HANG

pytestmark = [pytest.mark.anyio, pytest.mark.slow]


@pytest.fixture(autouse=True)
def no_errors(caplog):
    yield
    records = caplog.get_records("call")
    assert not [each for each in records if each.levelno >= logging.ERROR and each.name.startswith("orbit_net")]


async def outcome_of(api, port, kind, steps):
    try:
        with anyio.fail_after(HANG):
            async with api.call(port, kind) as call:
                await steps(call)
    except Exception as error:  # noqa: BLE001 - the result
        return name_of(error)
    return "OK"


@each_api(uvloop=True)
async def test_reset_during_the_handshake_fails_the_call(api):
    async def steps(call):
        await call.send(b"hello", end=True)
        await call.receive()

    async def reset():
        await in_thread(relay.wait_for, b"PRI * HTTP/2.0")
        relay.reset()

    with socket.create_server(("127.0.0.1", 0)) as silent, ResettingRelay(silent.getsockname()[1]) as relay:
        async with anyio.create_task_group() as tasks:
            tasks.start_soon(reset)
            assert await outcome_of(api, relay.port, UNARY, steps) == "UNAVAILABLE"


@each_kind(UNARY, CHAT)
@each_api(uvloop=True)
async def test_reset_ends_a_receive_that_waits(api, kind):
    async def steps(call):
        await call.send(b"hello", end=kind is UNARY)
        await read_all(call, [])

    async def reset():
        await in_thread(relay.wait_for, b"hello")
        await turns(10)
        relay.reset()

    with Script(status=None).serving() as port, ResettingRelay(port) as relay:
        async with anyio.create_task_group() as tasks:
            tasks.start_soon(reset)
            assert await outcome_of(api, relay.port, kind, steps) == "UNAVAILABLE"


@each_kind(DOWNLOAD, CHAT)
@each_api(uvloop=True)
async def test_reset_behind_the_last_reply_is_noticed(api, kind):
    """Both arrive while the event loop is blocked. grpclib and grpcio may discard that reply."""
    script = Script((b"last reply",), status=None)
    replies = []

    async def steps(call):
        await call.send(b"hello", end=True)
        await in_thread(script.has_request.wait, HANG)
        await turns(10)
        script.proceed.set()
        relay.wait_for(b"last reply")
        relay.reset()
        await read_all(call, replies)

    with script.serving() as port, ResettingRelay(port) as relay:
        assert await outcome_of(api, relay.port, kind, steps) == "UNAVAILABLE"
    if api in OURS.values():
        assert replies[-1] == b"last reply"


@pytest.mark.parametrize("size", [10, 1_000_000], ids=["small", "beyond the socket's buffer"])
@each_api(uvloop=True)
async def test_reset_during_an_upload_fails_the_call(api, size):
    """grpc.aio reports a failed write as INTERNAL, if that precedes the status."""
    was_reset = anyio.Event()

    async def reset():
        await turns(10)
        relay.reset()
        was_reset.set()

    async def steps(call):
        await call.send(b"hello")
        await in_thread(relay.wait_for, b"hello")
        relay.forwards = False
        tasks.start_soon(reset)
        for _ in range(8):
            await call.send(bytes(size))
        await was_reset.wait()
        await call.send(bytes(size))
        await read_all(call, [])

    with Script(status=None).serving() as port, ResettingRelay(port) as relay:
        async with anyio.create_task_group() as tasks:
            outcome = await outcome_of(api, relay.port, UPLOAD, steps)
    assert outcome == "UNAVAILABLE" or (outcome, api) == ("INTERNAL", CONTROLS["grpc.aio control"])


@each_api(uvloop=True)
async def test_reset_behind_the_status_leaves_the_call_successful(api):
    script = Script((b"reply",))
    script.proceed.set()
    replies = []

    async def steps(call):
        await call.send(b"hello", end=True)
        await read_all(call, replies)
        relay.reset()
        await turns(10)

    with script.serving() as port, ResettingRelay(port) as relay:
        assert await outcome_of(api, relay.port, DOWNLOAD, steps) == "OK"
    assert replies == [b"reply"]


@pytest.mark.parametrize("moment", ["receiving", "behind a request", "sending"])
@each_api(without=THREADED, uvloop=True)
async def test_reset_ends_the_handler(api, moment):
    has_started, ended = threading.Event(), anyio.Event()

    async def handle(call):
        try:
            await call.receive()
            has_started.set()
            if moment == "behind a request":
                relay.wait_for(b"last request")
            relay.reset()
            while moment == "sending":
                await call.send(bytes(100_000))
            await read_all(call, [])
        finally:
            ended.set()

    def upload():
        with sync.Channel(f"127.0.0.1:{relay.port}") as channel, suppress(RpcError):
            with sync.Stub(channel)._stream_stream(path_of(CHAT), Block, Block) as stream:
                stream.send_message(Block(b"hello"))
                assert has_started.wait(HANG)
                if moment == "behind a request":
                    stream.send_message(Block(b"last request"))
                list(stream)

    async with api.serving(handle) as port:
        with ResettingRelay(port) as relay, anyio.fail_after(HANG):
            await in_thread(upload)
            await ended.wait()
