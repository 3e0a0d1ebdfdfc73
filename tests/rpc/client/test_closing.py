"""Closing a call wakes every task that waits on it and fails later operations."""

import anyio
import pytest
from grpclib.const import Cardinality
from hyperframe.frame import HeadersFrame

from orbit_net.client import (
    Channel,
    ChannelSettings,
    HedgingPolicy,
    MethodConfig,
    RetryPolicy,
    ServiceConfig,
)
from orbit_net.errors import LocalProtocolError, RpcError
from orbit_net.status import Status
from support.echo import Echo, RawCodec
from support.memory import in_memory
from support.rawpeer import OK_HEADERS, message, scripted
from support.settle import assert_no_leaks, turns, until

pytestmark = [pytest.mark.anyio, pytest.mark.once]

HEDGED = ServiceConfig(methods=(MethodConfig(hedging=HedgingPolicy(max_attempts=3, hedging_delay=60)),))
CONFIGS = pytest.mark.parametrize("config", [None, HEDGED], ids=["plain", "hedged"])


class Silent(Echo):
    """Reads nothing and answers nothing; ``begun`` counts the handlers that are running."""

    def __init__(self):
        self.begun = 0

    async def forever(self):
        self.begun += 1
        try:
            await anyio.sleep_forever()
        finally:
            self.begun -= 1

    async def unary(self, request):
        await self.forever()

    async def count(self, request):
        await self.forever()
        yield b""

    async def sum(self, requests):
        await self.forever()

    async def chat(self, stream):
        await self.forever()


class Waiting:
    """Runs operations in tasks and keeps what they raised."""

    def __init__(self, tasks):
        self.errors = []
        self._tasks = tasks
        self._started = 0

    async def _run(self, operation):
        try:
            await operation()
        except RpcError as error:
            self.errors.append(error)
        else:
            self.errors.append(None)

    def start(self, *operations):
        for operation in operations:
            self._started += 1
            self._tasks.start_soon(self._run, operation)

    async def woken(self):
        """Wait until all are, by CANCELLED."""
        await until(lambda: len(self.errors) == self._started)
        assert {error and error.status for error in self.errors} == {Status.CANCELLED}


def filling(call):
    """Return an operation that sends until it has to wait."""

    async def fill():
        while True:
            await call.send_message(b"x" * 50_000)

    return fill


async def leave(call):
    await call.__aexit__(None, None, None)


async def fail(call):
    await call.__aexit__(KeyError, KeyError(), None)


async def close(call):
    call.close()


async def cancel(call):
    await call.cancel()


WAYS = pytest.mark.parametrize("way", [leave, fail, close, cancel], ids=lambda way: way.__name__)
RECEIVING = ("recv_message", "recv_initial_metadata", "recv_trailing_metadata")


@WAYS
@CONFIGS
@pytest.mark.parametrize("receiving", RECEIVING)
async def test_closing_a_call_wakes_its_blocked_receiver_and_senders(way, config, receiving):
    service = Silent()
    async with in_memory(service, service_config=config) as (server, channel, stub), anyio.create_task_group() as tasks:
        call = stub.chat()
        await call.send_request()
        waiting = Waiting(tasks)
        waiting.start(getattr(call, receiving), filling(call), filling(call), filling(call))
        await until(lambda: service.begun)
        await turns(50)
        assert not waiting.errors
        await way(call)
        await waiting.woken()
        call.close()
        await until(lambda: not service.begun)
        await assert_no_leaks(server, channel)


@WAYS
@CONFIGS
async def test_closing_a_call_wakes_tasks_waiting_for_a_connection(way, config):
    async def never():
        await anyio.sleep_forever()

    async with (
        Channel("memory:1", codec=RawCodec(), connector=never, service_config=config) as channel,
        anyio.create_task_group() as tasks,
    ):
        call = channel.request("/a.B/C", Cardinality.STREAM_STREAM, bytes, bytes)
        waiting = Waiting(tasks)
        waiting.start(call.send_request)
        await until(lambda: channel.subchannel.waiting)
        waiting.start(call.recv_message, filling(call), call.recv_initial_metadata, call.end)
        await turns(20)
        await way(call)
        await waiting.woken()
        call.close()
        await assert_no_leaks(channel)


@WAYS
@CONFIGS
async def test_closing_a_queued_call_wakes_its_tasks_and_frees_its_queue_slot(way, config):
    """Tasks that wait because the server takes no more calls are woken, and the next call has the place."""
    service = Silent()

    async def script(peer):
        await peer.accept(MAX_CONCURRENT_STREAMS=1)
        await peer.until_closed()

    async with (
        scripted(script, service_config=config) as (channel, stub),
        anyio.create_task_group() as tasks,
    ):
        first = stub.chat()
        await first.send_request()
        await until(lambda: channel.subchannel.capacity == 1)
        second, third = stub.chat(), stub.chat()
        waiting, last = Waiting(tasks), Waiting(tasks)
        waiting.start(second.send_request)
        await until(lambda: channel.subchannel.waiting == 1)
        last.start(third.send_request)
        await until(lambda: channel.subchannel.waiting == 2)
        waiting.start(second.recv_message)
        await turns(20)
        await way(second)
        await waiting.woken()
        second.close()
        first.close()
        await until(lambda: last.errors == [None])
        third.close()
        await assert_no_leaks(channel)
    assert not service.begun


@WAYS
@pytest.mark.parametrize("hedged", [False, True])
async def test_closing_a_call_in_backoff_wakes_its_tasks_and_cancels_the_retry(way, hedged):
    requests = []

    async def script(peer):
        await peer.accept()
        while True:
            frame = await peer.read(HeadersFrame)
            requests.append(frame.stream_id)
            refusal = [*OK_HEADERS, ("grpc-status", "14"), ("grpc-retry-pushback-ms", "60000")]
            await peer.send(peer.headers(frame.stream_id, refusal, end=True))

    unavailable = frozenset({Status.UNAVAILABLE})
    hedging = HedgingPolicy(max_attempts=2, hedging_delay=60, non_fatal_status_codes=unavailable)
    retry = RetryPolicy(
        max_attempts=3, initial_backoff=60, max_backoff=60, backoff_multiplier=1, retryable_status_codes=unavailable
    )
    config = ServiceConfig(methods=(MethodConfig(hedging=hedging) if hedged else MethodConfig(retry=retry),))
    async with scripted(script, service_config=config) as (channel, stub), anyio.create_task_group() as tasks:
        call = stub.chat()
        await call.send_request()
        waiting = Waiting(tasks)
        waiting.start(call.recv_message)
        await until(lambda: requests and call._call.stream is None)
        waiting.start(filling(call), call.end)
        await turns(20)
        await way(call)
        await waiting.woken()
        call.close()
        assert not len(channel.timers)
        assert len(requests) == 1
        await assert_no_leaks(channel)


@WAYS
async def test_closing_a_call_wakes_tasks_waiting_for_an_interceptor(way):
    entered = []

    async def slow(call, go_on):
        entered.append(call)
        await anyio.sleep_forever()

    async with in_memory(interceptors=[slow]) as (server, channel, stub), anyio.create_task_group() as tasks:
        call = stub.chat()
        waiting = Waiting(tasks)
        waiting.start(call.send_request)
        await until(lambda: entered)
        waiting.start(call.recv_message, filling(call), call.end)
        await turns(20)
        await way(call)
        await waiting.woken()
        call.close()
        assert len(entered) == 1
        await assert_no_leaks(server, channel)


@CONFIGS
@pytest.mark.parametrize("begun", [False, True])
async def test_closing_a_response_stream_wakes_the_iterating_task(config, begun):
    service = Silent()
    gate = anyio.Event()
    async with in_memory(service, service_config=config) as (server, channel, stub), anyio.create_task_group() as tasks:
        connect = channel.subchannel._connector

        async def late():
            await gate.wait()
            return await connect()

        channel.subchannel._connector = late
        if begun:
            gate.set()
        replies = stub.count(b"3")
        waiting = Waiting(tasks)
        waiting.start(replies.__anext__)
        await until(lambda: service.begun if begun else channel.subchannel.waiting)
        await replies.aclose()
        await waiting.woken()
        with pytest.raises(RpcError) as raised:
            await replies.__anext__()
        assert raised.value.status is Status.CANCELLED
        gate.set()
        await until(lambda: not service.begun)
        await assert_no_leaks(server, channel)


@WAYS
@CONFIGS
@pytest.mark.parametrize("intercepted", [False, True])
async def test_call_closed_before_start_raises_cancelled_and_never_connects(way, config, intercepted):
    seen = []

    async def watch(call, go_on):
        seen.append("interceptor")
        await go_on(call)

    class Watcher:
        def begun(self):
            seen.append("watcher")

        def ended(self, status):
            pass

    interceptors = [watch] if intercepted else []
    async with in_memory(service_config=config, interceptors=interceptors) as (server, channel, _):
        for cardinality in Cardinality:
            for operation in (
                lambda call: call.send_request(),
                lambda call: call.send_message(b"x"),
                lambda call: call.recv_message(),
                lambda call: call.recv_initial_metadata(),
                lambda call: call.recv_trailing_metadata(),
            ):
                call = channel.request("/test.Echo/Chat", cardinality, bytes, bytes, timeout=60, watcher=Watcher())
                await way(call)
                for _ in range(2):
                    with pytest.raises(RpcError) as raised:
                        await operation(call)
                    assert raised.value.status is Status.CANCELLED
                call.close()
                assert not channel.subchannel._connector.connects
                assert not len(channel.timers)
        assert not seen
        await assert_no_leaks(server, channel)


async def opened(call):
    """Send one message, and receive its echo."""
    await call.send_message(b"x")
    assert await call.recv_message() == b"x"


@WAYS
@CONFIGS
async def test_call_closed_midway_raises_cancelled_despite_buffered_messages(way, config):
    async with in_memory(service_config=config) as (server, channel, stub):
        for operation in ("send", "end", *RECEIVING):
            call = stub.chat()
            await opened(call)
            await call.send_message(b"y")
            await until(lambda call=call: call._call.stream.inbox)
            await way(call)
            with pytest.raises(RpcError) as raised:
                if operation == "send":
                    await call.send_message(b"z")
                else:
                    await getattr(call, operation)()
            assert raised.value.status is Status.CANCELLED
            call.close()
        await assert_no_leaks(server, channel)


@CONFIGS
async def test_completed_call_keeps_reporting_end_of_stream_after_close(config):
    async with in_memory(service_config=config) as (server, channel, stub):
        async with stub.chat() as call:
            await opened(call)
            await call.end()
            assert await call.recv_message() is None
        assert await call.recv_message() is None
        await call.recv_trailing_metadata()
        replies = stub.count(b"2")
        assert [reply async for reply in replies] == [b"0", b"1"]
        assert [reply async for reply in replies] == []
        await assert_no_leaks(server, channel)


async def test_send_after_ok_status_is_refused_and_after_close_raises_cancelled():
    async def script(peer):
        await peer.accept()
        frame = await peer.read(HeadersFrame)
        await peer.respond(frame.stream_id, b"done")
        await peer.until_closed()

    async with scripted(script) as (_, stub):
        async with stub.chat() as call:
            await call.send_request()
            assert await call.recv_message() == b"done"
            assert await call.recv_message() is None
            with pytest.raises(LocalProtocolError, match="not sent"):
                await call.send_message(b"refused")
        for operation in (lambda: call.send_message(b"late"), call.end):
            with pytest.raises(RpcError) as raised:
                await operation()
            assert raised.value.status is Status.CANCELLED


async def test_failed_call_keeps_raising_its_status_after_close():
    async def script(peer):
        await peer.accept()
        frame = await peer.read()
        await peer.send(
            peer.headers(frame.stream_id, OK_HEADERS),
            peer.data(frame.stream_id, message(b"x")),
            peer.reset(frame.stream_id, 11),
        )
        await peer.until_closed()

    async with scripted(script, settings=ChannelSettings()) as (channel, stub):
        call = stub.chat()
        await call.send_request()
        await until(lambda: call._call.stream.failure)
        call.close()
        for operation in RECEIVING:
            with pytest.raises(RpcError) as raised:
                await getattr(call, operation)()
            assert raised.value.status is Status.RESOURCE_EXHAUSTED
        await assert_no_leaks(channel)


async def test_releasing_a_stream_wakes_its_receiver():
    async with in_memory() as (server, channel, stub), anyio.create_task_group() as tasks:
        call = stub.chat()
        await call.send_request()
        stream = call._call.stream
        received = []

        async def receive():
            received.append(await stream.receive())

        tasks.start_soon(receive)
        await turns(20)
        assert not received
        stream.release()
        await until(lambda: received == [None])
        assert await stream.receive() is None
        await stream.arrival()
        await stream.room()
        call.close()
        await assert_no_leaks(server, channel)
