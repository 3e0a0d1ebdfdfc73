"""Programs change what they receive, replace their readers, and cancel as cleanup. grpclib and grpcio are the controls.

The deliberate differences are listed under "Differences from grpclib and grpcio" in ``docs/grpc/streams.md``.
"""

import threading
from contextlib import suppress
from functools import partial

import anyio
import pytest
from grpclib.const import Status

from orbit_net import sync
from support.call_drivers import (
    CONTROLS,
    THREADED,
    UNARY,
    WITH_BLOCKS,
    Script,
    background,
    each_api,
    each_kind,
    in_thread,
    name_of,
    read_all,
    ways_to_cancel,
)
from support.habits import CHAT, DOWNLOAD, UPLOAD, Block, path_of
from support.settle import turns
from support.timeouts import HANG

pytestmark = [pytest.mark.anyio, pytest.mark.slow]

STARTED = 10
"""Passes of the event loop after which a new task waits in its receive."""


def replies_of(kind, *replies):
    return replies if kind.server_streaming else replies[:1]


def echo_of(kind, request):
    return [request] if kind is CHAT else []


def spoil(call, message):
    """Return what a call has received, and overwrite it."""
    seen = bytes(message.data), "red" if call.metadata is None else call.metadata["colour"]
    message.data[:] = b"spoiled"
    return seen


def exchange(port, kind, *request_lists):
    """Make a call for each iterable of requests, on one connection. Return the replies of each."""
    with sync.Channel(f"127.0.0.1:{port}") as channel:
        stub = sync.Stub(channel, timeout=HANG, metadata={"colour": "red"})
        calls = (stub._stream_stream(path_of(kind), Block, Block, map(Block, each)) for each in request_lists)
        return [[bytes(reply.data) for reply in call] for call in calls]


# --- changing what was received ---


@each_kind(UNARY, CHAT)
@each_api()
async def test_changing_a_reply_or_its_metadata_affects_no_other(api, kind):
    script = Script(replies_of(kind, b"same", b"same"))
    script.proceed.set()
    seen = []
    with script.serving() as port:
        for _ in range(2):
            async with api.call(port, kind) as call:
                await call.send(b"same", end=True)
                while (reply := await call.receive()) is not None:
                    seen.append(spoil(call, reply))
                if call.metadata is not None:
                    with suppress(TypeError):  # a read-only view
                        call.metadata["colour"] = "blue"
    assert seen == [(b"same", "red")] * (6 if kind is CHAT else 2)


@each_kind(UNARY, CHAT)
@each_api()
async def test_changing_a_request_or_its_metadata_affects_no_other(api, kind):
    seen = []

    async def handle(call):
        while (request := await call.receive()) is not None:
            seen.append(spoil(call, request))
        if call.metadata is not None:
            call.metadata["colour"] = "blue"
        await call.send(b"done")

    requests = [b"same"] * (2 if kind is CHAT else 1)
    async with api.serving(handle) as port:
        assert await in_thread(exchange, port, kind, requests, requests, requests) == [[b"done"]] * 3
    assert seen == [(b"same", "red")] * 3 * len(requests)


# --- cancelling or replacing a reader ---


@each_kind()
@each_api(without=(*THREADED, "grpc.aio"))
async def test_client_receives_directly_after_its_reader_was_cancelled(api, kind, anyio_backend):
    for way in ways_to_cancel(anyio_backend):
        script = Script(replies_of(kind, b"first", b"second"))
        replies = []
        with script.serving() as port:
            async with api.call(port, kind) as call:
                await call.send(b"hello", end=True)
                await call.stream.recv_initial_metadata()
                if kind is CHAT:
                    await call.receive()
                async with background(way, partial(read_all, call, replies)) as cancel:
                    await turns(STARTED)
                    cancel()
                    script.proceed.set()
                    own = []
                    await read_all(call, own)
        assert (replies, own) == ([], list(script.replies)), way


@each_api(only=["grpc.aio"])
async def test_cancelling_a_reader_of_grpc_aio_cancels_its_call(api):
    script = Script()
    with script.serving() as port:
        async with api.call(port, CHAT) as call:
            await call.send(b"hello")
            await call.receive()
            async with background("scope", call.receive) as cancel:
                await turns(STARTED)
                cancel()
            assert call.call.cancelled()
            assert await in_thread(script.ended.wait, HANG)


@each_kind(UPLOAD, CHAT)
@each_api(without=(*THREADED, "grpc.aio control"))
async def test_handler_receives_directly_after_its_reader_was_cancelled(api, kind, anyio_backend):
    """In grpc.aio, the next read returns EOF, and the requests are lost."""
    for way in ways_to_cancel(anyio_backend):
        was_cancelled = threading.Event()

        async def handle(call, way=way, was_cancelled=was_cancelled):
            await call.receive()
            lost, own = [], []
            async with background(way, partial(read_all, call, lost)) as cancel:
                await turns(STARTED)
                cancel()
                was_cancelled.set()
                await read_all(call, own)
            await call.send(repr([lost, own]).encode())

        def requests(was_cancelled=was_cancelled):
            yield b"hello"
            assert was_cancelled.wait(HANG)
            yield from (b"first", b"second")

        async with api.serving(handle) as port:
            assert await in_thread(exchange, port, kind, requests()) == [[b"[[], [b'first', b'second']]"]], way


@pytest.mark.parametrize("late_status", [False, True], ids=["prompt status", "late status"])
@each_kind(UPLOAD, CHAT)
@each_api(only=WITH_BLOCKS)
async def test_waiting_reader_gets_all_replies_although_the_block_is_left(api, kind, late_status):
    await leave_beside_reader(api, kind, "waiting", late_status=late_status)


@each_kind(UPLOAD, CHAT)
@each_api(only=WITH_BLOCKS, without=["blocking", "grpclib control"])
async def test_reader_that_has_not_started_gets_all_replies_although_the_block_is_left(api, kind):
    """On grpclib, it races with the exit."""
    await leave_beside_reader(api, kind, "not started")


@each_api(only=WITH_BLOCKS, without=["grpclib control"])
async def test_busy_reader_gets_the_other_replies_after_the_block(api):
    """grpclib's exit discards them."""
    await leave_beside_reader(api, CHAT, "busy")


async def leave_beside_reader(api, kind, reader, *, late_status=False):
    """With ``late_status``, the server sends the status once the reader has every reply."""
    has_all = threading.Event()
    script = Script(replies_of(kind, b"first", b"second", b"third"), may_end=has_all if late_status else None)
    expected = [*echo_of(kind, b"hello"), *script.replies]
    replies, was_left = [], anyio.Event()

    async def read():
        while (reply := await call.receive()) is not None:
            replies.append(bytes(reply.data))
            if replies == expected:
                has_all.set()
                if api is CONTROLS["grpclib control"]:
                    # A status that arrives alone wakes grpclib's exit first, which discards the end of the stream.
                    # A further receive would then hang.
                    return
            if reader == "busy":
                await was_left.wait()

    with script.serving() as port, anyio.fail_after(HANG):
        async with anyio.create_task_group() as tasks:
            async with api.call(port, kind) as call:
                await call.send(b"hello", end=True)
                if api.family == "grpclib":  # grpclib's exit and its reader would both take the headers
                    await call.stream.recv_initial_metadata()
                tasks.start_soon(read)
                if reader != "not started":
                    await turns(STARTED)
                script.proceed.set()
            was_left.set()
    assert replies == expected


# --- cancelling as cleanup ---


@pytest.mark.parametrize("status", [Status.OK, Status.DATA_LOSS], ids=lambda status: status.name)
@each_kind(UNARY, DOWNLOAD)
@each_api()
async def test_cancel_after_the_end_keeps_the_status(api, kind, status):
    script = Script((b"only",), status)
    script.proceed.set()
    replies, outcome = [], "OK"
    with script.serving() as port:
        try:
            async with api.call(port, kind) as call:
                await call.send(b"hello", end=True)
                try:
                    await read_all(call, replies)
                finally:
                    with suppress(Exception):
                        await call.cancel()
        except Exception as error:  # noqa: BLE001 - the result
            outcome = name_of(error)
    assert (replies, outcome) == ([b"only"], status.name)


@pytest.mark.parametrize("ends_request", [False, True], ids=["request open", "request ended"])
@each_api()
async def test_cancel_of_an_open_call_raises_nothing_and_ends_its_handler(api, ends_request):
    script = Script(status=None)
    with script.serving() as port:
        async with api.call(port, CHAT) as call:
            await call.send(b"hello", end=ends_request)
            assert (await call.receive()).data == b"hello"
            await call.cancel()
            assert await in_thread(script.ended.wait, HANG)
