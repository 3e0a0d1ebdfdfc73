"""Retries (gRFC A6): calls against a scripted server, backoff, throttling, and the replay buffer."""

from contextlib import asynccontextmanager
from random import Random

import anyio
import pytest
from grpclib.const import Cardinality
from grpclib.events import RecvInitialMetadata, RecvTrailingMetadata, listen

from orbit_net._rpc.client.retry.budget import ReplayBudget, ReplayBuffer, Throttle
from orbit_net._rpc.client.retry.retry import RetryState, backoff, read_pushback
from orbit_net._rpc.http2 import HeaderBlock
from orbit_net._rpc.transport.stream import Failure
from orbit_net.client import (
    Channel,
    ChannelSettings,
    RetryPolicy,
    RetrySettings,
    RetryThrottling,
    ServiceConfig,
    TransportConfig,
)
from orbit_net.errors import RpcError
from orbit_net.server import current_call
from orbit_net.status import Status
from support.delays import Delays, retrying
from support.echo import Echo, EchoStub, RawCodec
from support.memory import HANG, in_memory
from support.rawpeer import OK_HEADERS, OK_TRAILERS, message, scripted
from support.settle import assert_no_leaks, turns, until

pytestmark = pytest.mark.anyio

REFUSED = 7
ATTEMPTS = "grpc-previous-rpc-attempts"


def failure(status=14, **trailers):
    """Return a trailers-only response."""
    more = [(name.replace("_", "-"), value) for name, value in trailers.items()]
    return [(":status", "200"), ("content-type", "application/grpc"), ("grpc-status", str(status)), *more]


class Script:
    """Answers each request with the next of ``answers``: header fields for a trailers-only response, bytes for a reply.

    ``seen`` are the requests: ``(previous attempts, body)``. After the answers it echoes.
    """

    def __init__(self, *answers):
        self.answers = list(answers)
        self.seen = []

    async def __call__(self, peer):
        await peer.accept(INITIAL_WINDOW_SIZE=2**21)
        await peer.send(peer.window(0, 2**21))
        while True:
            stream_id, fields, body = await peer.request()
            self.seen.append((int(fields.get(ATTEMPTS, "0")), body))
            answer = self.answers.pop(0) if self.answers else b"fine"
            if isinstance(answer, list):
                await peer.send(peer.headers(stream_id, answer, end=True))
            elif isinstance(answer, int):
                await peer.send(peer.reset(stream_id, answer))
            else:
                await peer.respond(stream_id, answer)


@asynccontextmanager
async def served(script, config=None, **options):
    """Give ``(channel, stub, delays)``."""
    async with scripted(script, service_config=config or retrying(), **options) as (channel, stub):
        yield channel, stub, Delays(channel)


async def finished(channel):
    """Nothing of a call is left: no timer, no delay, no byte kept."""
    await assert_no_leaks(channel)
    assert channel.retries.budget.used == 0
    assert not channel.retries._delays


async def while_delays_end(delays, number, call):
    """Await ``call`` while ``number`` delays are ended one after the other."""

    async def end():
        for _ in range(number):
            await delays.end()

    error = None
    async with anyio.create_task_group() as tasks:
        tasks.start_soon(end)
        try:
            return await call
        except RpcError as raised:
            error = raised  # not through the group, which would put it into another one
    raise error


async def test_failed_call_is_replayed_with_growing_backoff_until_it_succeeds():
    script = Script(failure(), failure(), failure())
    async with served(script) as (channel, stub, delays):
        assert await while_delays_end(delays, 3, stub.unary(b"x")) == b"fine"
        assert script.seen == [(number, message(b"x")) for number in range(4)]
        for asked, base in zip(delays.asked, (0.1, 0.2, 0.4), strict=True):
            assert 0.8 * base <= asked <= 1.2 * base
        await finished(channel)


async def test_last_failure_is_raised_when_retries_are_exhausted():
    script = Script(*[failure(14, x_number=str(number)) for number in range(9)])
    async with served(script) as (channel, stub, delays):
        with pytest.raises(RpcError) as raised:
            await while_delays_end(delays, 3, stub.unary(b"x"))
        assert raised.value.status is Status.UNAVAILABLE
        assert raised.value.trailing_metadata == {"x-number": "3"}
        assert len(script.seen) == 4
        await finished(channel)


async def test_channel_makes_at_most_five_attempts_whatever_the_retry_policy():
    script = Script(*[failure() for _ in range(9)])
    async with served(script, retrying(maxAttempts=100)) as (_, stub, delays):
        with pytest.raises(RpcError):
            await while_delays_end(delays, 4, stub.unary(b"x"))
        assert len(script.seen) == 5


async def test_status_outside_the_retry_policy_is_not_retried():
    script = Script(failure(13))
    async with served(script) as (channel, stub, delays):
        with pytest.raises(RpcError) as raised:
            await stub.unary(b"x")
        assert raised.value.status is Status.INTERNAL
        assert delays.asked == []
        await finished(channel)


async def test_failure_after_response_headers_is_not_retried():
    async def script(peer):
        await peer.accept()
        stream_id, _, _ = await peer.request()
        await peer.send(peer.headers(stream_id, OK_HEADERS), peer.headers(stream_id, [("grpc-status", "14")], end=True))
        await peer.until_closed()

    async with served(script) as (channel, stub, delays):
        with pytest.raises(RpcError) as raised:
            await stub.unary(b"x")
        assert raised.value.status is Status.UNAVAILABLE
        assert delays.asked == []
        await finished(channel)


async def test_unread_response_headers_also_prevent_a_retry():
    async def script(peer):
        await peer.accept()
        frame = await peer.read()
        await peer.send(peer.headers(frame.stream_id, OK_HEADERS), peer.reset(frame.stream_id, REFUSED))
        await peer.until_closed()

    async with served(script) as (_, stub, delays), stub.chat() as call:
        await call.send_request()
        await until(lambda: call._call.stream.failure)
        with pytest.raises(RpcError):
            await call.send_message(b"x")
        assert delays.asked == []


@pytest.mark.parametrize("how", ["call", "stub", "channel"])
async def test_retries_can_be_disabled_per_call_stub_or_channel(how):
    script = Script(failure())
    settings = ChannelSettings(retry=RetrySettings(enabled=how != "channel"))
    async with served(script, settings=settings) as (_, stub, delays):
        with pytest.raises(RpcError):
            if how == "call":
                await stub.with_options(retry=False).unary(b"x")
            elif how == "stub":
                await EchoStub(stub.channel, retry=False).unary(b"x")
            else:
                await stub.unary(b"x")
        assert delays.asked == []
        assert len(script.seen) == 1


@pytest.mark.parametrize("config", [{}, None], ids=["without a config", "instead of a config"])
async def test_per_call_retry_policy_overrides_the_service_config(config):
    policy = RetryPolicy(
        max_attempts=2,
        initial_backoff=3.0,
        max_backoff=3.0,
        backoff_multiplier=1.0,
        retryable_status_codes=frozenset({Status.ABORTED}),
    )
    script = Script(failure(10), failure(14))
    async with served(script, config if config is None else ServiceConfig()) as (channel, stub, delays):
        with pytest.raises(RpcError) as raised:
            await while_delays_end(delays, 1, stub.with_options(retry=policy).unary(b"x"))
        assert raised.value.status is Status.UNAVAILABLE
        assert [round(asked) in range(2, 5) for asked in delays.asked] == [True]
        assert len(script.seen) == 2
        await finished(channel)


async def test_per_call_retry_policy_is_ignored_if_the_channel_disables_retries():
    script = Script(failure())
    settings = ChannelSettings(retry=RetrySettings(enabled=False))
    async with served(script, settings=settings) as (_, stub, delays):
        policy = TransportConfig().service_config().methods[0].retry
        with pytest.raises(RpcError):
            await stub.with_options(retry=policy).unary(b"x")
        assert delays.asked == []


async def test_disabling_retries_keeps_transparent_retries():
    script = Script(REFUSED)
    async with served(script) as (_, stub, _):
        assert await stub.with_options(retry=False).unary(b"x") == b"fine"


async def test_only_the_sixth_refused_stream_counts_as_a_retry_attempt():
    script = Script(*[REFUSED] * 6)
    async with served(script) as (_, stub, delays):
        assert await while_delays_end(delays, 5, stub.unary(b"x")) == b"fine"
        assert [number for number, _ in script.seen] == [0] * 6 + [1]


async def test_server_pushback_sets_the_retry_delay():
    script = Script(failure(14, grpc_retry_pushback_ms="2500"))
    async with served(script) as (_, stub, delays):
        assert await while_delays_end(delays, 1, stub.unary(b"x")) == b"fine"
        assert delays.asked == [2.5]


@pytest.mark.parametrize("value", ["-1", "soon"])
async def test_negative_or_malformed_pushback_prevents_a_retry(value):
    script = Script(failure(14, grpc_retry_pushback_ms=value))
    async with served(script) as (_, stub, delays):
        with pytest.raises(RpcError):
            await stub.unary(b"x")
        assert delays.asked == []


async def test_throttled_channel_stops_retrying_until_calls_succeed():
    script = Script(*[failure()] * 3)
    config = retrying(retryThrottling={"maxTokens": 4, "tokenRatio": 0.5})
    async with served(script, config) as (channel, stub, delays):
        with pytest.raises(RpcError):
            await while_delays_end(delays, 1, stub.unary(b"x"))
        assert channel.retries.throttle.tokens == 2
        with pytest.raises(RpcError):
            await stub.unary(b"x")
        assert len(delays.asked) == 1
        for _ in range(3):
            assert await stub.unary(b"x") == b"fine"
        assert channel.retries.throttle.tokens == 2.5
        script.answers = [b"fine", failure()]
        assert await stub.unary(b"x") == b"fine"
        script.answers = [failure()]
        channel.retries.throttle.succeeded()
        assert await while_delays_end(delays, 1, stub.unary(b"x")) == b"fine"


async def test_deadline_expires_during_retry_backoff():
    script = Script(failure())
    async with served(script) as (channel, stub, delays):
        with pytest.raises(RpcError) as raised:
            await stub.unary(b"x", timeout=0.05)
        assert raised.value.status is Status.DEADLINE_EXCEEDED
        assert not delays.waiting
        await finished(channel)


async def test_task_cancelled_during_retry_backoff_leaks_no_timer():
    script = Script(failure())
    async with served(script) as (channel, stub, delays):
        async with anyio.create_task_group() as tasks:
            tasks.start_soon(stub.unary, b"x")
            await until(lambda: delays.waiting)
            tasks.cancel_scope.cancel()
        await finished(channel)


async def test_cancel_ends_a_call_in_retry_backoff():
    script = Script(failure())
    async with served(script) as (channel, stub, delays):
        async with stub.chat() as call, anyio.create_task_group() as tasks:
            await call.send_message(b"x", end=True)

            async def receive():
                with pytest.raises(RpcError) as raised:
                    await call.recv_message()
                assert raised.value.status is Status.CANCELLED

            tasks.start_soon(receive)
            await until(lambda: delays.waiting)
            await call.cancel()
        await finished(channel)


async def test_channel_close_fails_a_call_in_retry_backoff():
    script = Script(failure())
    async with served(script) as (channel, stub, delays), anyio.create_task_group() as tasks:

        async def call():
            with pytest.raises(RpcError, match="closed") as raised:
                await stub.unary(b"x")
            assert raised.value.status is Status.UNAVAILABLE

        tasks.start_soon(call)
        await until(lambda: delays.waiting)
        channel.close()


async def test_open_calls_of_a_closed_channel_are_not_retried():
    """UNAVAILABLE because the channel was closed is final."""

    async def script(peer):
        await peer.accept()
        await peer.until_closed()

    async with served(script) as (channel, stub, delays), anyio.create_task_group() as tasks:

        async def call():
            with pytest.raises(RpcError, match="closed"):
                await stub.unary(b"x")

        tasks.start_soon(call)
        await until(lambda: channel.subchannel._connections and channel.subchannel.connection is not None)
        await until(lambda: channel.subchannel.connection.open_streams)
        channel.close()
        assert delays.asked == []


async def test_retry_replays_a_client_stream_and_continues_on_the_new_attempt():
    async def script(peer):
        await peer.accept()
        frame = await peer.read()
        await peer.read()
        await peer.send(peer.headers(frame.stream_id, failure(), end=True))
        stream_id, fields, body = await peer.request()
        bodies.append((fields[ATTEMPTS], body))
        await peer.respond(stream_id, b"sum")
        await peer.until_closed()

    bodies = []
    async with served(script) as (channel, stub, delays):
        async with stub.chat() as call:
            await call.send_message(b"1")
            await until(lambda: call._call.stream.ended)
            await while_delays_end(delays, 1, call.send_message(b"2"))
            await call.send_message(b"3", end=True)
            assert await call.recv_message() == b"sum"
            assert await call.recv_message() is None
        assert bodies == [("1", message(b"1") + message(b"2") + message(b"3"))]
        await finished(channel)


async def test_failed_stream_is_retried_once_when_two_tasks_send_and_receive():
    async def script(peer):
        await peer.accept(INITIAL_WINDOW_SIZE=10)
        frame = await peer.read()
        await peer.read()
        await peer.send(peer.headers(frame.stream_id, failure(), end=True))
        await peer.send(peer.settings(INITIAL_WINDOW_SIZE=2**20), peer.window(0, 2**20))
        stream_id, _, body = await peer.request()
        await peer.respond(stream_id, b"%d" % len(body))
        await peer.until_closed()

    async with served(script) as (channel, stub, delays):
        async with stub.chat() as call, anyio.create_task_group() as tasks:

            async def send():
                for _ in range(4):
                    await call.send_message(b"x" * 50_000)
                await call.end()

            await call.send_request()
            tasks.start_soon(send)
            assert await while_delays_end(delays, 1, call.recv_message()) == b"%d" % (4 * 50_005)
        assert len(delays.asked) == 1
        await finished(channel)


async def test_retry_reads_the_request_iterable_only_once():
    read = []

    async def numbers():
        for number in range(5):
            read.append(number)
            yield b"%d" % number
            if number == 1:
                await until(lambda: delays.asked)  # for good: the next attempt may begin before this looks

    class Early(Script):
        async def __call__(self, peer):
            await peer.accept()
            frame = await peer.read()
            first = b""
            while first != message(b"0") + message(b"1"):  # they come in one frame or in two
                first += (await peer.read()).data
            await peer.send(peer.headers(frame.stream_id, failure(), end=True))
            stream_id, _, body = await peer.request()
            self.seen.append(body)
            await peer.respond(stream_id, b"all")
            await peer.until_closed()

    script = Early()
    async with served(script) as (channel, stub, delays):
        async with stub.chat() as call:
            await call.send_request()
            call.start_sender(numbers())
            assert await while_delays_end(delays, 1, call.recv_message()) == b"all"
            assert await call.recv_message() is None
        assert read == list(range(5))
        assert script.seen == [b"".join(message(b"%d" % number) for number in range(5))]
        await finished(channel)


async def test_exiting_a_calls_context_manager_waits_for_its_pending_retry():
    """A unary call that is only sent gets its status from the last attempt when its block is left."""
    script = Script(failure())
    async with served(script) as (_, stub, delays):
        call = stub.channel.request("/test.Echo/Unary", Cardinality.UNARY_UNARY, bytes, bytes)

        async def use():
            async with call:
                await call.send_message(b"x")
                await until(lambda: call._call.stream.ended)

        await while_delays_end(delays, 1, use())
        assert len(script.seen) == 2


async def test_server_stream_that_fails_before_its_first_response_is_retried():
    """A stream of replies that fails before the first is tried again."""
    script = Script(failure())
    async with served(script) as (channel, stub, delays):
        replies = await while_delays_end(delays, 1, _all(stub.count(b"1")))
        assert replies == [b"fine"]
        await finished(channel)


async def _all(replies):
    return [reply async for reply in replies]


@pytest.mark.parametrize(("call_buffer", "again"), [(1_000, False), (100_000, True)])
async def test_call_is_retried_only_if_its_request_fits_the_replay_buffer(call_buffer, again):
    script = Script(failure())
    settings = ChannelSettings(retry=RetrySettings(call_buffer=call_buffer))
    async with served(script, settings=settings) as (channel, stub, delays):
        if again:
            assert await while_delays_end(delays, 1, stub.unary(b"x" * 2_000)) == b"fine"
        else:
            with pytest.raises(RpcError):
                await stub.unary(b"x" * 2_000)
        assert len(delays.asked) == again
        await finished(channel)


async def test_replay_buffers_of_a_channel_hold_at_most_1_mib():
    calls = 12

    async def script(peer):
        await peer.accept(INITIAL_WINDOW_SIZE=2**21)
        await peer.send(peer.window(0, 2**24))
        streams = [(await peer.request())[0] for _ in range(calls)]
        await until(lambda: channel.retries.budget.used)
        used.append(channel.retries.budget.used)
        for stream_id in streams:
            await peer.respond(stream_id, b"fine")
        await peer.until_closed()

    used = []
    async with served(script) as (channel, stub, _), anyio.create_task_group() as tasks:
        for _ in range(calls):
            tasks.start_soon(stub.unary, b"x" * 200_000)
        await until(lambda: used and not channel.retries.budget.used)
    assert 5 * 200_000 < used[0] <= 1_048_576


async def test_connect_failure_counts_as_a_retryable_attempt():
    tries = []

    async def refuse():
        tries.append(None)
        raise OSError("refused")

    with anyio.fail_after(HANG):
        async with Channel(
            "memory:1", codec=RawCodec(), connector=refuse, service_config=retrying(maxAttempts=3)
        ) as channel:
            delays = Delays(channel)
            with pytest.raises(RpcError, match="refused") as raised:
                await while_delays_end(delays, 2, EchoStub(channel).unary(b"x"))
            assert raised.value.status is Status.UNAVAILABLE
            assert len(delays.asked) == 2
            assert not delays.waiting


async def test_service_config_wait_for_ready_applies_unless_the_call_overrides_it():
    tries = []

    async def refuse():
        tries.append(None)
        raise OSError("refused")

    with anyio.fail_after(HANG):
        config = retrying(waitForReady=True)
        async with Channel("memory:1", codec=RawCodec(), connector=refuse, service_config=config) as channel:
            delays, stub = Delays(channel), EchoStub(channel)
            with pytest.raises(RpcError) as raised:
                await stub.unary(b"x", timeout=0.05)
            assert raised.value.status is Status.DEADLINE_EXCEEDED
            with pytest.raises(RpcError) as raised:
                await stub.with_options(wait_for_ready=False, retry=False).unary(b"x")
            assert raised.value.status is Status.UNAVAILABLE
            assert delays.asked == []


@pytest.mark.parametrize(("timeout", "expected"), [(None, 5), (1.0, 1), (60.0, 5)])
@pytest.mark.usefixtures("virtual_time")
async def test_shorter_of_call_and_service_config_timeouts_is_sent(timeout, expected):
    left = []

    class Deadlines(Echo):
        async def unary(self, request):
            left.append(current_call().deadline.time_remaining())
            return request

    async with in_memory(Deadlines(), service_config=retrying(timeout="5s")) as (_, _, stub):
        await stub.unary(b"x", timeout=timeout)
    assert expected - 1 < left[0] <= expected


@pytest.mark.parametrize("direction", ["request", "response"])
async def test_service_config_message_size_limits_apply_per_method(direction):
    key = "maxRequestMessageBytes" if direction == "request" else "maxResponseMessageBytes"
    config = {"methodConfig": [{"name": [{"service": "test.Echo", "method": "Unary"}], key: 10}]}
    async with in_memory(service_config=config) as (_, channel, stub):
        assert await stub.unary(b"x" * 10) == b"x" * 10
        with pytest.raises(RpcError, match=r"11 bytes.* 10") as raised:
            await stub.unary(b"x" * 11)
        assert raised.value.status is Status.RESOURCE_EXHAUSTED
        async with stub.chat() as call:
            await call.send_message(b"x" * 11, end=True)
            assert await call.recv_message() == b"x" * 11
        await finished(channel)


async def test_event_listeners_see_only_the_final_retry_attempt():
    shown = []
    script = Script(failure(14, x_first="1"))
    async with served(script) as (channel, stub, delays):

        async def initial(event):
            shown.append(("initial", dict(event.metadata)))

        async def trailing(event):
            shown.append(("trailing", event.status))

        listen(channel, RecvInitialMetadata, initial)
        listen(channel, RecvTrailingMetadata, trailing)
        assert await while_delays_end(delays, 1, stub.unary(b"x")) == b"fine"
    assert shown == [("initial", {}), ("trailing", Status.OK)]


async def test_call_in_retry_backoff_has_a_peer_but_no_metadata():
    script = Script(failure(14, x_first="1"))
    async with served(script) as (_, stub, delays):
        async with stub.chat() as call, anyio.create_task_group() as tasks:
            await call.send_message(b"x", end=True)
            tasks.start_soon(call.recv_message)
            await until(lambda: delays.waiting)
            assert (call.initial_metadata, call.trailing_metadata) == (None, None)
            assert call.peer is not None
            await delays.end()
            await until(lambda: call.initial_metadata is not None)
            await call.recv_trailing_metadata()
            assert call.trailing_metadata == {}


async def test_handler_sees_previous_attempts_and_can_send_pushback():
    seen = []

    class Failing(Echo):
        async def unary(self, request):
            call = current_call()
            seen.append((call.previous_attempts, ATTEMPTS in call.metadata))
            if len(seen) < 3:
                call.abort(Status.UNAVAILABLE, "not yet", metadata={"grpc-retry-pushback-ms": "70"})
            return request

    async with in_memory(Failing(), service_config=retrying()) as (_, channel, stub):
        delays = Delays(channel)
        assert await while_delays_end(delays, 2, stub.unary(b"x")) == b"x"
    assert delays.asked == [0.07, 0.07]
    assert seen == [(0, False), (1, False), (2, False)]


async def test_call_is_retried_on_a_new_connection_after_connection_loss():
    connections = []

    async def script(peer):
        connections.append(peer)
        await peer.accept()
        stream_id, _, _ = await peer.request()
        if len(connections) == 1:
            return
        await peer.respond(stream_id, b"fine")
        await peer.until_closed()

    async with served(script) as (channel, stub, delays):
        assert await while_delays_end(delays, 1, stub.unary(b"x")) == b"fine"
        assert len(connections) == 2
        await finished(channel)


async def test_retry_backoff_elapses_on_the_real_clock():
    script = Script(failure(), failure())
    config = retrying(initialBackoff="0.001s", maxBackoff="0.001s")
    async with scripted(script, service_config=config) as (channel, stub):
        assert await stub.unary(b"x") == b"fine"
        assert "0 delayed" in repr(channel.retries)
        await finished(channel)


async def test_trailers_only_ok_response_is_not_retried():
    script = Script([*OK_HEADERS, *OK_TRAILERS])
    async with served(script) as (_, stub, delays):
        async with stub.chat() as call:
            await call.send_message(b"x", end=True)
            assert await call.recv_message() is None
        assert delays.asked == []


UNITS = {"H": 3_600, "M": 60, "S": 1, "m": 1e-3, "u": 1e-6, "n": 1e-9}


@pytest.mark.parametrize("kind", ["retry", "transparent", "hedging"])
async def test_every_attempt_sends_the_remaining_time_as_grpc_timeout(kind):
    told = []

    async def script(peer):
        await peer.accept()
        while True:
            stream_id, fields, _ = await peer.request()
            told.append(int(fields["grpc-timeout"][:-1]) * UNITS[fields["grpc-timeout"][-1]])
            if len(told) == 3:
                await peer.respond(stream_id, b"fine")
            elif kind == "transparent":
                await peer.send(peer.reset(stream_id, REFUSED))
            else:
                await peer.send(peer.headers(stream_id, failure(), end=True))

    policy = {"maxAttempts": 3, "hedgingDelay": "60s", "nonFatalStatusCodes": ["UNAVAILABLE"]}
    config = retrying(initialBackoff="0.001s", maxBackoff="0.001s")
    if kind == "hedging":
        config = {"methodConfig": [{"name": [{}], "hedgingPolicy": policy}]}
    if kind == "transparent":
        told.append(60.0)  # a call is sent again once as if it had not been sent before
    async with scripted(script, service_config=config) as (channel, stub):
        assert await stub.unary(b"x", timeout=60) == b"fine"
        await finished(channel)
    assert len(told) == 3
    assert told == sorted(told, reverse=True)
    assert 60 >= told[0] >= told[-1] > 30


async def test_successful_call_refunds_retry_tokens_only_once():
    config = retrying(retryThrottling={"maxTokens": 4, "tokenRatio": 0.5})
    async with served(Script(), config) as (channel, stub, _):
        throttle = channel.retries.throttle
        for _ in range(3):
            throttle.failed()
        async with stub.chat() as call:
            await call.send_message(b"x", end=True)
            assert await call.recv_message() == b"fine"
            for _ in range(3):
                assert await call.recv_message() is None
                await call.recv_trailing_metadata()
        assert throttle.tokens == 1.5


async def test_rpc_retry_is_not_sent_until_the_caller_next_uses_the_call():
    """It is not sent when its delay is over, but with the next operation: its caller may have gone."""
    script = Script(failure())
    async with served(script) as (channel, stub, delays):
        async with stub.chat() as call:
            await call.send_message(b"x", end=True)
            async with anyio.create_task_group() as tasks:
                tasks.start_soon(call.recv_message)
                await until(lambda: delays.waiting)
                tasks.cancel_scope.cancel()
            await delays.end()
            await turns(50)
            assert len(script.seen) == 1
            assert await call.recv_message() == b"fine"
            assert [previous for previous, _ in script.seen] == [0, 1]
        await finished(channel)


class Always(Random):
    """Draws the same place of every interval."""

    def __init__(self, place):
        super().__init__()
        self.place = place

    def uniform(self, a, b):
        return a + (b - a) * self.place


MIDDLE = Always(0.5)


def policy(**changes):
    """Return a policy of four attempts for UNAVAILABLE."""
    fields = {
        "max_attempts": 4,
        "initial_backoff": 0.1,
        "max_backoff": 1.0,
        "backoff_multiplier": 2.0,
        "retryable_status_codes": {Status.UNAVAILABLE},
    }
    return RetryPolicy(**fields | changes)


@pytest.mark.parametrize(("place", "factor"), [(0.0, 0.8), (0.5, 1.0), (1.0, 1.2)])
def test_retry_backoff_is_capped_exponential_with_20_percent_jitter(place, factor):
    given = policy(initial_backoff=0.1, backoff_multiplier=3.0, max_backoff=1.0)
    delays = [backoff(given, retry, Always(place)) for retry in (1, 2, 3, 4)]
    assert delays == pytest.approx([factor * base for base in (0.1, 0.3, 0.9, 1.0)])


def test_max_backoff_caps_the_product_with_a_multiplier_below_one():
    given = policy(initial_backoff=8.0, backoff_multiplier=0.5, max_backoff=3.0)
    assert [backoff(given, retry, MIDDLE) for retry in (1, 2, 3)] == pytest.approx([3.0, 3.0, 2.0])


def test_overflowing_retry_backoff_is_clamped_to_the_maximum():
    assert backoff(policy(backoff_multiplier=1e300), 4, MIDDLE) == pytest.approx(1.0)


def test_retry_jitter_fills_but_never_exceeds_its_20_percent_range():
    random = Random(7)
    delays = [backoff(policy(), 1, random) for _ in range(1_000)]
    assert 0.08 <= min(delays) < 0.082
    assert 0.118 < max(delays) <= 0.12


def test_four_max_attempts_allow_three_retries():
    retries = RetryState(policy(), None)
    delays = [retries.delay(Status.UNAVAILABLE, None, MIDDLE) for _ in range(4)]
    assert delays == pytest.approx([0.1, 0.2, 0.4, None])
    assert retries.previous == 3


def test_retry_policy_caps_max_attempts_at_five():
    assert policy(max_attempts=100).attempts == 5
    retries = RetryState(policy(max_attempts=100), None)
    assert [retries.delay(Status.UNAVAILABLE, None, MIDDLE) is None for _ in range(5)] == [False] * 4 + [True]


def test_retry_state_denies_unlisted_statuses_and_calls_without_policy():
    assert RetryState(policy(), None).delay(Status.INTERNAL, None, MIDDLE) is None
    assert RetryState(None, None).delay(Status.UNAVAILABLE, None, MIDDLE) is None


@pytest.mark.parametrize(
    ("value", "expected"),
    [
        (None, None),
        (b"0", 0.0),
        (b"1500", 1.5),
        (b"-1", -1.0),
        (b"soon", -1.0),
        (b"", -1.0),
        (b"1.5", -1.0),
        (b"9" * 4_000, -1.0),
        (b"\xd9\xa1", -1.0),
    ],
)
def test_pushback_header_parses_as_milliseconds_or_forbids_retry_if_invalid(value, expected):
    fields = [] if value is None else [(b"grpc-retry-pushback-ms", value)]
    assert read_pushback(HeaderBlock(fields, 0)) == expected


def test_pushback_replaces_the_delay_and_resets_the_backoff():
    retries = RetryState(policy(max_attempts=5), None)
    delays = [retries.delay(Status.UNAVAILABLE, pushback, MIDDLE) for pushback in (None, None, 7.0, None)]
    assert delays == pytest.approx([0.1, 0.2, 7.0, 0.1])


def test_pushback_cannot_make_a_status_retryable():
    assert RetryState(policy(), None).delay(Status.INTERNAL, 0.0, MIDDLE) is None
    assert RetryState(policy(), None).delay(Status.UNAVAILABLE, -1.0, MIDDLE) is None


def test_retry_throttle_closes_at_half_its_tokens_and_reopens_on_success():
    throttle = Throttle(RetryThrottling(max_tokens=10, token_ratio=0.1))
    for _ in range(4):
        throttle.failed()
    assert (throttle.tokens, throttle.open) == (6.0, True)
    throttle.failed()
    assert (throttle.tokens, throttle.open) == (5.0, False)
    throttle.succeeded()
    assert (throttle.tokens, throttle.open) == (5.1, True)
    assert "5.1 of 10" in repr(throttle)


def test_retry_tokens_stay_between_zero_and_max_tokens():
    throttle = Throttle(RetryThrottling(max_tokens=2, token_ratio=5.0))
    for _ in range(5):
        throttle.failed()
    assert throttle.tokens == 0
    throttle.succeeded()
    assert throttle.tokens == 2


@pytest.mark.parametrize(("ratio", "gained"), [(0.001, 0.001), (0.2999, 0.299), (0.29, 0.29), (1.0015, 1.001)])
def test_token_ratio_is_truncated_to_three_decimals(ratio, gained):
    throttle = Throttle(RetryThrottling(max_tokens=1_000, token_ratio=ratio))
    for _ in range(10):
        throttle.failed()
    throttle.succeeded()
    assert throttle.tokens == pytest.approx(990 + gained)


def test_only_retryable_failures_and_negative_pushback_cost_a_retry_token():
    throttle = Throttle(RetryThrottling(max_tokens=10, token_ratio=1.0))
    RetryState(policy(), throttle).delay(Status.INTERNAL, None, MIDDLE)
    assert throttle.tokens == 10
    RetryState(policy(), throttle).delay(Status.UNAVAILABLE, None, MIDDLE)
    assert throttle.tokens == 9
    RetryState(policy(), throttle).delay(Status.INTERNAL, -1.0, MIDDLE)
    assert throttle.tokens == 8


def test_retry_state_denies_retries_once_the_throttle_closes():
    throttle = Throttle(RetryThrottling(max_tokens=4, token_ratio=1.0))
    retries = RetryState(policy(), throttle)
    assert retries.delay(Status.UNAVAILABLE, None, MIDDLE) is not None
    assert retries.delay(Status.UNAVAILABLE, None, MIDDLE) is None
    assert retries.previous == 1


def test_transparent_retries_are_paced_and_limited_separately_for_refused_and_unsent_attempts():
    def delays(count, **proof):
        return [
            retries.transparent_delay(Failure(Status.UNAVAILABLE, "", **proof), 0, None, MIDDLE) for _ in range(count)
        ]

    retries = RetryState(None, None)
    assert delays(1) == [None]
    assert delays(6, unprocessed=True) == pytest.approx([0, 0.01, 0.03, 0.09, 0.25, None])
    assert delays(21, unprocessed=True, unsent=True) == pytest.approx([0, 0.01, 0.03, 0.09, *[0.25] * 16, None])
    assert retries.previous == 0


def test_replay_buffer_over_call_or_channel_budget_commits_and_frees_its_bytes():
    budget = ReplayBudget(1_000, 1_500)
    first, second = ReplayBuffer(budget), ReplayBuffer(budget)
    first.record(b"x" * 800)
    second.record(b"x" * 500)
    assert 1_300 <= budget.used <= 1_500
    second.record(b"x" * 100)
    assert second.committed
    assert budget.used <= 900
    first.record(b"x" * 200)
    assert first.committed
    assert budget.used == 0
    first.commit()
    assert " 0 of 1500" in repr(budget)


def test_empty_messages_count_against_the_replay_budget():
    replay = ReplayBuffer(ReplayBudget(262_144, 1_048_576))
    for _ in range(100_000):
        replay.record(b"")
        if replay.committed:
            return
    raise AssertionError("100,000 messages are kept")
