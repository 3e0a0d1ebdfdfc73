"""Blocking calls: call types, errors, threads and contexts."""

import threading
from concurrent.futures import ThreadPoolExecutor
from contextvars import ContextVar
from datetime import timedelta

import anyio
import pytest

from orbit_net import sync
from orbit_net.client import Channel, Resolution, ResolvedEndpoint
from orbit_net.errors import (
    ConfigurationError,
    DeadlineExceeded,
    MessageTypeError,
    NetworkError,
    RpcError,
)
from orbit_net.net import parse_target
from orbit_net.server import current_call
from orbit_net.status import Status
from support.blocking import BlockingEchoStub, serving
from support.echo import Echo, EchoStub, RawCodec
from support.timeouts import HANG

pytestmark = pytest.mark.once


class Told(Echo):
    """Tells its test what it hears of a call."""

    def __init__(self):
        self.begun, self.cancelled = threading.Event(), threading.Event()

    async def wait(self):
        self.begun.set()
        try:
            await anyio.sleep_forever()
        finally:
            self.cancelled.set()

    async def unary(self, request):
        call = current_call()
        match request:
            case b"wait":
                await self.wait()
            case b"deadline":
                return b"%f" % (call.deadline.time_remaining() if call.deadline else -1)
            case b"metadata":
                call.trailing_metadata = {"said": call.metadata.get("say", "nothing")}
            case b"abort":
                call.abort(Status.NOT_FOUND, "not here")
        return request

    async def count(self, request):
        yield b"0"
        if request == b"abort":
            current_call().abort(Status.NOT_FOUND, "not here")
        await self.wait()


@pytest.fixture
def told():
    return Told()


@pytest.fixture
def stub(told):
    with serving(told) as made:
        yield made


@pytest.fixture(scope="module")
def echo():
    with serving() as made:
        yield made


def test_blocking_stub_supports_all_call_types(echo):
    assert echo.unary(b"x") == b"x"
    assert list(echo.count(b"300")) == [b"%d" % number for number in range(300)]
    assert echo.sum([b"1", b"2"]) == b"3"
    assert echo.sum(b"%d" % number for number in range(1_000)) == b"499500"
    assert list(echo.chat(b"%d" % number for number in range(1_000))) == [b"%d" % number for number in range(1_000)]


def test_blocking_bidi_stream_alternates_send_and_receive(echo):
    with echo.chat() as stream:
        for number in range(3):
            stream.send_message(b"%d" % number)
            assert stream.recv_message() == b"%d" % number
        stream.send_message(b"last", end=True)
        assert list(stream) == [b"last"]
        assert stream.recv_message() is None
    assert stream.initial_metadata == {}
    assert stream.trailing_metadata == {}
    assert stream.peer.address


def test_with_call_returns_metadata_peer_and_status_of_a_unary_response(stub):
    reply, call = sync.with_call(stub.unary, b"metadata", metadata={"say": "hello"})
    assert (reply, call.trailing_metadata["said"], call.status) == (b"metadata", "hello", Status.OK)
    assert call.peer.address
    assert call.initial_metadata == {}
    assert sync.with_call(stub.sum, [b"1"])[1].trailing_metadata == {}
    with pytest.raises(ConfigurationError, match="unary response"):
        sync.with_call(stub.count, b"metadata")


def test_blocking_call_options_override_stub_options(stub):
    assert float(stub.unary(b"deadline")) == -1
    patient = BlockingEchoStub(stub.channel, timeout=500, metadata={"say": "stub"}, retry=False)
    assert 400 < float(patient.unary(b"deadline")) <= 500
    assert 400 < float(patient.unary(b"deadline", timeout=None)) <= 500
    assert 900 < float(patient.unary(b"deadline", timeout=timedelta(seconds=1_000))) <= 1_000
    assert float(patient.with_options(timeout=None).unary(b"deadline")) == -1
    assert float(patient.unary(b"deadline")) > 400  # with_options() returns a copy
    assert (
        sync.with_call(patient.with_options(wait_for_ready=True).unary, b"metadata")[1].trailing_metadata["said"]
        == "stub"
    )
    with pytest.raises(ConfigurationError, match="timeout is 'soon'"):
        BlockingEchoStub(stub.channel, timeout="soon")
    for wrong in (
        lambda: stub.unary(b"x", colour="red"),
        lambda: stub.with_options(colour="red"),
        lambda: BlockingEchoStub(stub.channel, colour="red"),
    ):
        with pytest.raises(TypeError, match=r"'colour'.*timeout"):
            wrong()


def test_blocking_call_raises_its_status_after_earlier_messages(stub):
    with pytest.raises(RpcError, match="not here") as raised:
        stub.unary(b"abort")
    assert raised.value.status is Status.NOT_FOUND
    replies = stub.count(b"abort")
    assert next(replies) == b"0"
    with pytest.raises(RpcError, match="not here"):
        next(replies)
    assert list(replies) == []
    with stub.chat() as stream:
        with pytest.raises(TypeError):  # the codec's
            stream.send_message("text")
        stream.send_message(b"goes on", end=True)
        assert stream.recv_message() == b"goes on"


def test_blocking_call_to_an_unreachable_server_raises_network_error():
    with sync.Channel("127.0.0.1:1", codec=RawCodec()) as channel:
        with pytest.raises(NetworkError):
            BlockingEchoStub(channel).unary(b"x")
        with pytest.raises(NetworkError):
            BlockingEchoStub(channel).sum(b"x" for _ in range(1_000))
        with pytest.raises(NetworkError):
            list(BlockingEchoStub(channel).chat(b"x" for _ in range(1_000)))
        with pytest.raises(DeadlineExceeded):
            BlockingEchoStub(channel).unary(b"x", wait_for_ready=True, timeout=0.01)


def test_deadline_ends_every_kind_of_blocking_wait(stub, told):
    for call in (
        lambda: stub.unary(b"wait", timeout=0.05),
        lambda: list(stub.count(b"", timeout=0.05)),
        lambda: stub.sum((b"1" for _ in iter(int, 1)), timeout=0.05),
    ):
        with pytest.raises(DeadlineExceeded):
            call()
    assert told.cancelled.wait(HANG)


@pytest.mark.parametrize("leave", ["close", "block", "drop"])
def test_closing_or_dropping_a_blocking_stream_cancels_the_handler(stub, told, leave):
    replies = stub.count(b"")
    assert next(replies) == b"0"
    assert told.begun.wait(HANG)
    if leave == "close":
        replies.close()
    elif leave == "block":
        with replies:
            pass
    else:
        del replies
    assert told.cancelled.wait(HANG)


def test_closing_a_blocking_stream_wakes_a_reader_in_another_thread(stub, told):
    replies = stub.count(b"")
    assert next(replies) == b"0"
    with ThreadPoolExecutor() as threads:
        waiting = threads.submit(next, replies)
        assert told.begun.wait(HANG)
        replies.close()
        with pytest.raises(RpcError):
            waiting.result(HANG)


def test_client_streaming_iterable_runs_in_the_callers_thread(echo):
    here, closed = threading.current_thread(), []

    def numbers():
        try:
            for _ in range(100):
                assert threading.current_thread() is here
                yield b"1"
            raise LookupError("no more")
        finally:
            closed.append(True)

    with pytest.raises(LookupError, match="no more"):
        echo.sum(numbers())
    assert closed == [True]


def test_bidi_request_iterable_runs_in_a_thread_with_the_callers_context(echo):
    setting, answered = ContextVar("setting"), threading.Event()
    setting.set("of the caller")

    def questions():
        yield setting.get().encode()
        answered.wait(HANG)
        yield b"second"
        raise LookupError("no more")

    replies = echo.chat(questions())
    assert next(replies) == b"of the caller"
    answered.set()
    with pytest.raises(LookupError, match="no more"):
        list(replies)


def test_blocked_request_iterable_does_not_block_other_calls(echo):
    begun, go_on = threading.Event(), threading.Event()

    def numbers():
        yield b"1"
        begun.set()
        go_on.wait(HANG)
        yield b"2"

    with ThreadPoolExecutor() as threads:
        for call in (lambda: echo.sum(numbers()), lambda: b"".join(echo.chat(numbers()))):
            begun.clear()
            go_on.clear()
            slow = threads.submit(call)
            assert begun.wait(HANG)
            assert echo.unary(b"x") == b"x"
            go_on.set()
            assert slow.result(HANG) in (b"3", b"12")


def test_blocking_streaming_call_rejects_a_non_iterable_request(echo):
    for call in (echo.sum, echo.chat):
        with pytest.raises(MessageTypeError, match="an iterable of bytes, not int"):
            call(7)


@pytest.mark.slow
def test_many_threads_can_open_and_share_one_blocking_channel(echo):
    with sync.Channel(echo.channel.target, codec=RawCodec()) as channel, ThreadPoolExecutor(16) as threads:
        stub = BlockingEchoStub(channel)
        wanted = [b"%d" % number for number in range(400)]
        assert list(threads.map(stub.unary, wanted)) == wanted
    first = BlockingEchoStub(sync.Channel(echo.channel.target, codec=RawCodec()))
    together = threading.Barrier(16)
    with ThreadPoolExecutor(16) as threads:
        assert list(threads.map(lambda _: together.wait(HANG) >= 0 and first.unary(b"x"), range(16))) == [b"x"] * 16


def test_closing_a_blocking_channel_fails_open_and_later_calls(stub, told):
    with ThreadPoolExecutor() as threads:
        waiting = threads.submit(stub.unary, b"wait")
        assert told.begun.wait(HANG)
        stub.channel.close()
        with pytest.raises(RpcError) as raised:
            waiting.result(HANG)
    assert raised.value.status is Status.UNAVAILABLE
    with pytest.raises(ConfigurationError, match="the channel is closed"):
        stub.unary(b"x")
    stub.channel.close()
    never = sync.Channel("127.0.0.1:1")
    never.close()
    with pytest.raises(ConfigurationError, match="the channel is closed"):
        never.at_home()


def test_dropped_blocking_channel_closes_after_its_last_stream(echo):
    channel = sync.Channel(echo.channel.target, codec=RawCodec())
    replies = BlockingEchoStub(channel).count(b"200")
    thread, inner = channel.at_home()
    del channel
    assert len(list(replies)) == 200
    del replies

    async def closed():
        await inner.wait_for_state_change(inner.state) if inner.state.name != "SHUTDOWN" else None
        return inner.state.name

    while thread.run(closed) != "SHUTDOWN":
        pass


def test_blocking_server_drain_finishes_open_calls_and_wakes_waiters(told):
    with sync.Server([Echo()], codec=RawCodec()) as server, ThreadPoolExecutor() as threads:
        [target] = server.listen("127.0.0.1:0")
        with sync.Channel(target, codec=RawCodec()) as channel, BlockingEchoStub(channel).chat() as stream:
            stream.send_message(b"before")
            assert stream.recv_message() == b"before"
            waiting, draining = threads.submit(server.wait_closed), threads.submit(server.drain, HANG)
            stream.send_message(b"last", end=True)
            assert list(stream) == [b"last"]
            draining.result(HANG)
            waiting.result(HANG)
    with pytest.raises(ConfigurationError, match="the server is closed"):
        server.listen("127.0.0.1:0")


def test_blocking_and_async_stubs_reject_each_others_channels():
    with pytest.raises(ConfigurationError, match=r"Channel of orbit_net\.sync"):
        BlockingEchoStub(Channel("127.0.0.1:1"))
    with pytest.raises(ConfigurationError, match=r"Channel of orbit_net\.sync"):
        sync.blocking(EchoStub, Channel("127.0.0.1:1"))
    with pytest.raises(ConfigurationError, match="connection of a pool"):
        EchoStub(sync.Channel("127.0.0.1:1"))
    with pytest.raises(ConfigurationError):
        sync.Channel("dns://")


@pytest.mark.anyio
async def test_blocking_call_works_inside_a_running_event_loop(echo):
    """As in the cell of a notebook: the loop stands still meanwhile, and the call is answered."""
    assert echo.unary(b"x") == b"x"
    assert list(echo.count(b"3")) == [b"0", b"1", b"2"]


@pytest.mark.anyio
async def test_blocking_call_inherits_the_deadline_of_the_calling_handler(stub):
    """Whatever clock its event loop has, and although the call is made in another loop."""

    class Outer(Echo):
        async def unary(self, request):
            if request == b"here":
                return stub.unary(b"deadline")
            return await anyio.to_thread.run_sync(stub.unary, b"deadline")

    from support.echo import running

    async with running(Outer()) as (_, _, outer):
        for where in (b"here", b"thread"):
            assert 400 < float(await outer.unary(where, timeout=500)) <= 500
            assert float(await outer.unary(where)) == -1


def test_channel_tasks_do_not_inherit_the_context_of_the_first_call(echo):
    """Its tasks would keep what belongs to a request, and its deadline."""
    setting, seen = ContextVar("setting"), []

    class Noting(RawCodec):
        def encode(self, message, message_type):
            seen.append(setting.get("nothing"))
            return message

    class Resolving:
        authority = "x"

        async def resolve(self):
            seen.append(setting.get("nothing"))
            return Resolution(endpoints=[ResolvedEndpoint(addresses=[parse_target(echo.channel.target)])])

    setting.set("of the call")
    with sync.Channel("x", codec=Noting(), resolver=Resolving()) as channel:
        assert BlockingEchoStub(channel).unary(b"x") == b"x"
    assert sorted(set(seen)) == ["nothing", "of the call"]


def test_sync_blocking_wraps_any_async_stub_class(echo):
    stub = sync.blocking(EchoStub, echo.channel, timeout=HANG)
    assert stub.unary(b"x") == b"x"
    assert sorted(stub.count(b"3")) == [b"0", b"1", b"2"]
    assert stub.sum(iter([b"1", b"2"])) == b"3"
    with stub.chat() as stream:
        stream.send_message(b"x", end=True)
        assert list(stream) == [b"x"]
    with pytest.raises(AttributeError, match="nothing"):
        stub.nothing()


def test_stream_that_another_thread_has_cancelled_does_not_seem_complete():
    with serving() as stub, ThreadPoolExecutor() as pool:
        own, other = stub.count(b"1000"), stub.count(b"1000")
        own.cancel()
        assert list(own) == []
        pool.submit(other.cancel).result()
        with pytest.raises(RpcError, match="CANCELLED"):
            list(other)
