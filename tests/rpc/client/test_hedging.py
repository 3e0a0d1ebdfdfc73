"""Hedging (gRFC A6): calls against a scripted server, the hedge state, and the fanout stream."""

import contextlib
import re
from contextlib import asynccontextmanager

import anyio
import pytest
from h2.errors import ErrorCodes
from hyperframe.frame import RstStreamFrame

from orbit_net._rpc.client.retry.budget import Throttle
from orbit_net._rpc.client.retry.hedging import FanoutStream, HedgedCall, HedgeState
from orbit_net.client import Channel, ChannelSettings, HedgingPolicy, HedgingStats, RetrySettings, RetryThrottling
from orbit_net.errors import ConfigurationError, ConnectError, LocalProtocolError, RpcError
from orbit_net.net import Failure
from orbit_net.server import current_call
from orbit_net.status import Status
from orbit_net.testing import virtual_time
from support.delays import Delays
from support.echo import Echo, EchoStub, RawCodec
from support.memory import in_memory
from support.rawpeer import OK_HEADERS, OK_TRAILERS, message, scripted
from support.settle import assert_no_leaks, turns, until
from support.timeouts import HANG

pytestmark = pytest.mark.anyio

ATTEMPTS = "grpc-previous-rpc-attempts"
DELAY = 0.5

GONE = Failure(Status.UNAVAILABLE, "gone")


def hedging(**changes):
    """Return a service config that hedges every method of the echo service: three attempts, UNAVAILABLE not fatal."""
    policy = {"maxAttempts": 3, "hedgingDelay": f"{DELAY}s", "nonFatalStatusCodes": ["UNAVAILABLE"]}
    whole = {key: value for key, value in changes.items() if key == "retryThrottling"}
    policy |= {key: value for key, value in changes.items() if key not in whole}
    return {"methodConfig": [{"name": [{"service": "test.Echo"}], "hedgingPolicy": policy}], **whole}


def failure(status=14, **trailers):
    """Return a trailers-only response."""
    more = [(name.replace("_", "-"), value) for name, value in trailers.items()]
    return [(":status", "200"), ("content-type", "application/grpc"), ("grpc-status", str(status)), *more]


class Backend:
    """Keeps the requests as ``(previous attempts, body)`` and answers one when it is told to, or by ``at_once``.

    ``at_once`` are answers to the first requests: header fields for a trailers-only response, an int for a reset, bytes
    for a reply, None for none.
    """

    def __init__(self, *at_once, whole=True):
        self.at_once = list(at_once)
        self.whole = whole
        self.seen = []
        self.ids = []
        self.peer = None

    async def __call__(self, peer):
        self.peer = peer
        await peer.accept(INITIAL_WINDOW_SIZE=2**21)
        await peer.send(peer.window(0, 2**21))
        while True:
            if self.whole:
                stream_id, fields, body = await peer.request()
                self.seen.append((int(fields.get(ATTEMPTS, "0")), body))
                self.ids.append(stream_id)
                answer = self.at_once.pop(0) if self.at_once else None
                if answer is not None:
                    await self.answer(len(self.ids) - 1, answer)
            else:
                await peer.read()

    def frames(self, number, answer):
        """Return the frames of an answer to a request."""
        peer, stream_id = self.peer, self.ids[number]
        if isinstance(answer, list):
            return [peer.headers(stream_id, answer, end=True)]
        if isinstance(answer, int):
            return [peer.reset(stream_id, answer)]
        return [
            peer.headers(stream_id, OK_HEADERS),
            peer.data(stream_id, message(answer)),
            peer.headers(stream_id, OK_TRAILERS, end=True),
        ]

    async def answer(self, number, answer):
        """Answer a request; to one that was reset, as a server does that has not read the reset yet."""
        await self.peer.send(*self.frames(number, answer))

    @property
    def resets(self):
        """The numbers of the requests that were reset, with the codes."""
        frames = [frame for frame in self.peer.seen if isinstance(frame, RstStreamFrame)]
        return [(self.ids.index(frame.stream_id), frame.error_code) for frame in frames]


CANCEL = ErrorCodes.CANCEL


@asynccontextmanager
async def served(backend, config=None, **options):
    """Give ``(channel, stub, delays)``."""
    async with scripted(backend, service_config=config or hedging(), **options) as (channel, stub):
        yield channel, stub, Delays(channel)


async def finished(channel):
    """Nothing of a call is left: no timer, no delay, no byte kept."""
    await assert_no_leaks(channel)
    assert channel.retries.budget.used == 0
    assert not channel.retries._delays


def counts(tally):
    """Return hedges, cancelled and duplicates."""
    return tally.hedges, tally.cancelled, tally.duplicates


class Outcome:
    """Runs a call beside the test, and keeps what it returns or raises."""

    def __init__(self, tasks, call):
        self.value = self.error = None
        self.done = False
        tasks.start_soon(self._run, call)

    async def _run(self, call):
        try:
            self.value = await call
        except RpcError as error:
            self.error = error
        self.done = True

    async def wait(self):
        """Return the result of the call, or raise its error."""
        await until(lambda: self.done)
        if self.error is not None:
            raise self.error
        return self.value


@asynccontextmanager
async def asked(backend, *, config=None, **options):
    """Give ``(outcome, channel, delays)`` of a unary call that has been sent once."""
    async with served(backend, config, **options) as (channel, stub, delays), anyio.create_task_group() as tasks:
        outcome = Outcome(tasks, stub.unary(b"x"))
        await until(lambda: backend.seen)
        yield outcome, channel, delays
        await finished(channel)


async def test_call_answered_within_the_hedging_delay_is_sent_only_once():
    """A call that is answered within the delay is sent once."""
    backend = Backend(b"fine")
    async with served(backend) as (channel, stub, delays):
        for _ in range(3):
            assert await stub.unary(b"x") == b"fine"
            backend.at_once.append(b"fine")
        assert delays.asked == [DELAY] * 3
        assert backend.seen == [(0, message(b"x"))] * 3
        assert counts(channel.hedging) == (0, 0, 0)
        await finished(channel)


async def test_hedge_that_responds_first_wins_and_the_original_is_cancelled():
    backend = Backend()
    async with asked(backend) as (outcome, channel, delays):
        await delays.end()
        await until(lambda: len(backend.seen) == 2)
        assert backend.seen == [(0, message(b"x")), (1, message(b"x"))]
        await backend.answer(1, b"second")
        assert await outcome.wait() == b"second"
        await until(lambda: backend.resets)
        assert backend.resets == [(0, CANCEL)]
        assert delays.asked == [DELAY, DELAY]
        assert counts(channel.hedging) == (1, 1, 0)


async def test_response_to_the_original_attempt_cancels_all_hedges():
    backend = Backend()
    async with asked(backend) as (outcome, channel, delays):
        for number in (2, 3):
            await delays.end()
            await until(lambda number=number: len(backend.seen) == number)
        assert len(delays.asked) == 2
        await backend.answer(0, b"first")
        assert await outcome.wait() == b"first"
        await until(lambda: len(backend.resets) == 2)
        assert sorted(backend.resets) == [(1, CANCEL), (2, CANCEL)]
        assert counts(channel.hedging) == (2, 2, 0)


async def test_zero_hedging_delay_sends_up_to_five_attempts_together():
    backend = Backend()
    config = hedging(maxAttempts=100, hedgingDelay="0s")
    async with asked(backend, config=config) as (outcome, _channel, delays):
        await delays.end()
        await until(lambda: len(backend.seen) == 5)
        assert [number for number, _ in backend.seen] == [0, 1, 2, 3, 4]
        assert not delays.waiting
        await backend.answer(3, b"fourth")
        assert await outcome.wait() == b"fourth"
        await until(lambda: len(backend.resets) == 4)


async def test_non_fatal_failure_sends_the_next_hedge_immediately():
    backend = Backend(failure())
    async with asked(backend) as (outcome, channel, delays):
        await until(lambda: len(backend.seen) == 2)
        assert delays.asked == [DELAY, DELAY]
        assert delays.waiting == 1
        await backend.answer(1, b"second")
        assert await outcome.wait() == b"second"
        await turns(10)
        assert backend.resets == []
        assert counts(channel.hedging) == (1, 0, 0)


async def test_fatal_failure_ends_a_hedged_call_and_cancels_other_attempts():
    backend = Backend()
    async with asked(backend) as (outcome, channel, delays):
        await delays.end()
        await until(lambda: len(backend.seen) == 2)
        await backend.answer(1, failure(13, x_text="no"))
        with pytest.raises(RpcError) as raised:
            await outcome.wait()
        assert raised.value.status is Status.INTERNAL
        assert raised.value.trailing_metadata == {"x-text": "no"}
        await until(lambda: backend.resets)
        assert backend.resets == [(0, CANCEL)]
        assert counts(channel.hedging) == (1, 1, 0)


async def test_hedged_call_raises_the_last_failure_when_all_attempts_fail():
    backend = Backend(*[failure(14, x_number=str(number)) for number in range(9)])
    async with asked(backend) as (outcome, _channel, _delays):
        with pytest.raises(RpcError) as raised:
            await outcome.wait()
        assert raised.value.status is Status.UNAVAILABLE
        assert raised.value.trailing_metadata == {"x-number": "2"}
        assert [number for number, _ in backend.seen] == [0, 1, 2]


async def test_running_attempt_can_still_win_after_the_last_hedge_fails():
    backend = Backend()
    async with asked(backend, config=hedging(maxAttempts=2)) as (outcome, _channel, delays):
        await delays.end()
        await until(lambda: len(backend.seen) == 2)
        await backend.answer(1, failure())
        await turns(20)
        assert not outcome.done
        await backend.answer(0, b"first")
        assert await outcome.wait() == b"first"


async def test_response_headers_commit_a_hedged_call_despite_non_fatal_status():
    backend = Backend()
    async with asked(backend) as (outcome, _channel, delays):
        stream_id = backend.ids[0]
        peer = backend.peer
        await peer.send(peer.headers(stream_id, OK_HEADERS), peer.headers(stream_id, [("grpc-status", "14")], end=True))
        with pytest.raises(RpcError) as raised:
            await outcome.wait()
        assert raised.value.status is Status.UNAVAILABLE
        assert len(backend.seen) == 1
        assert not delays.waiting


@pytest.mark.parametrize("how", ["call", "channel"])
async def test_disabling_retries_also_disables_hedging(how):
    backend = Backend(b"fine")
    settings = ChannelSettings(retry=RetrySettings(enabled=how != "channel"))
    async with served(backend, settings=settings) as (_channel, stub, delays):
        assert await stub.with_options(retry=how != "call").unary(b"x") == b"fine"
        assert delays.asked == []


# --- pushback and throttling ---------------------------------------------------------------------


async def test_server_pushback_delays_the_next_hedge():
    backend = Backend(failure(14, grpc_retry_pushback_ms="2500"))
    async with asked(backend) as (outcome, _channel, delays):
        await until(lambda: len(delays.asked) == 2)
        assert delays.asked == [DELAY, 2.5]
        assert len(backend.seen) == 1
        await delays.end()
        await until(lambda: len(backend.seen) == 2)
        await backend.answer(1, b"second")
        assert await outcome.wait() == b"second"


@pytest.mark.parametrize("value", ["-1", "soon"])
async def test_negative_pushback_stops_new_hedges_but_not_running_attempts(value):
    backend = Backend()
    async with asked(backend) as (outcome, _channel, delays):
        await delays.end()
        await until(lambda: len(backend.seen) == 2)
        await backend.answer(0, failure(14, grpc_retry_pushback_ms=value))
        await until(lambda: not delays.waiting)
        await turns(20)
        assert len(backend.seen) == 2
        await backend.answer(1, b"second")
        assert await outcome.wait() == b"second"


async def test_negative_pushback_on_the_only_attempt_fails_the_hedged_call():
    backend = Backend(failure(14, grpc_retry_pushback_ms="-1"))
    async with asked(backend) as (outcome, _channel, _delays):
        with pytest.raises(RpcError) as raised:
            await outcome.wait()
        assert raised.value.status is Status.UNAVAILABLE


async def test_retry_throttle_suppresses_hedges_below_half_its_tokens():
    backend = Backend(failure(), failure())
    config = hedging(retryThrottling={"maxTokens": 4, "tokenRatio": 0.5})
    async with served(backend, config) as (channel, stub, delays):
        with pytest.raises(RpcError):
            await stub.unary(b"x")
        assert len(backend.seen) == 2
        assert channel.retries.throttle.tokens == 2
        async with anyio.create_task_group() as tasks:
            outcome = Outcome(tasks, stub.unary(b"x"))
            await until(lambda: len(backend.seen) == 3)
            await delays.end()
            await turns(20)
            assert len(backend.seen) == 3
            await backend.answer(2, b"fine")
            assert await outcome.wait() == b"fine"
        assert channel.retries.throttle.tokens == 2.5
        await finished(channel)


# --- runs that were completed twice --------------------------------------------------------------


async def test_earlier_attempt_wins_a_tie_and_the_hedge_counts_as_duplicate():
    backend = Backend()
    async with asked(backend) as (outcome, channel, delays):
        await delays.end()
        await until(lambda: len(backend.seen) == 2)
        await backend.peer.send(*backend.frames(1, b"second"), *backend.frames(0, b"first"))
        assert await outcome.wait() == b"first"
        assert counts(channel.hedging) == (1, 0, 1)


async def test_late_success_of_a_cancelled_hedge_attempt_counts_as_duplicate():
    backend = Backend()
    async with asked(backend) as (outcome, channel, delays):
        await delays.end()
        await until(lambda: len(backend.seen) == 2)
        await backend.answer(1, b"second")
        assert await outcome.wait() == b"second"
        assert counts(channel.hedging) == (1, 1, 0)
        await backend.answer(0, b"first")
        await until(lambda: channel.hedging.duplicates)
        assert counts(channel.hedging) == (1, 1, 1)
        connection = channel.subchannel.connection
        assert not connection.wire.state.awaited
        assert not len(connection.late_answers)


async def test_late_failure_of_a_cancelled_hedge_attempt_is_not_a_duplicate():
    backend = Backend()
    async with asked(backend) as (outcome, channel, delays):
        await delays.end()
        await until(lambda: len(backend.seen) == 2)
        await backend.answer(1, b"second")
        await outcome.wait()
        await backend.answer(0, failure(1))
        await until(lambda: not len(channel.subchannel.connection.late_answers))
        assert counts(channel.hedging) == (1, 1, 0)


async def test_hedging_stats_are_visible_on_the_call_and_to_interceptors():
    told = []

    async def watch(call, go_on):
        call.on_end(lambda status, text: told.append((call.method, status, counts(call.hedging))))
        await go_on(call)

    backend = Backend(failure(), b"fine")
    async with served(backend, interceptors=[watch]) as (_channel, stub, _delays):
        async with stub.chat() as call:
            assert counts(call.hedging) == (0, 0, 0)
            await call.send_message(b"x", end=True)
            assert await call.recv_message() == b"fine"
            assert counts(call.hedging) == (1, 0, 0)
            assert await call.recv_message() is None
        assert told == [("/test.Echo/Chat", Status.OK, (1, 0, 0))]
    async with scripted(Backend(b"fine")) as (_, stub), stub.chat() as call:
        assert call.hedging is None


async def test_hedged_call_repr_shows_sent_and_running_attempts():
    backend = Backend()
    async with served(backend) as (channel, stub, delays):
        async with stub.chat() as call:
            attempt = call._call._source
            assert re.search(r"0 of 3.* 0 under way", repr(attempt))
            await call.send_message(b"x", end=True)
            await delays.end()
            await until(lambda: len(backend.seen) == 2)
            assert re.search(r"2 of 3.* 2 under way", repr(attempt))
            assert repr(attempt) in repr(attempt.stream)
            assert re.search(r"Attempt 1.*Stream 3", repr(attempt._attempts[1]))
            assert "Chat open" in repr(call)
            await backend.answer(1, b"second")
            assert await call.recv_message() == b"second"
            assert re.search(r"2 of 3.* 0 under way", repr(attempt))  # one is the call now
        await finished(channel)


# --- streams of requests -------------------------------------------------------------------------


async def test_every_hedge_receives_both_earlier_and_later_messages():
    backend = Backend()
    async with served(backend) as (channel, stub, delays):
        async with stub.chat() as call:
            await call.send_message(b"1")
            await delays.end()
            await call.send_message(b"2")
            await delays.end()
            await call.send_message(b"3")
            await call.end()
            await until(lambda: len(backend.seen) == 3)
            whole = b"".join(message(b"%d" % number) for number in (1, 2, 3))
            assert sorted(backend.seen) == [(number, whole) for number in range(3)]
            await backend.answer(1, b"fine")
            assert await call.recv_message() == b"fine"
            assert await call.recv_message() is None
        await finished(channel)


async def test_messages_after_response_headers_go_only_to_the_winning_hedge():
    backend = Backend(whole=False)
    async with served(backend) as (channel, stub, delays):
        async with stub.chat() as call:
            await call.send_message(b"1")
            await delays.end()
            await until(lambda: len([f for f in backend.peer.seen if f.stream_id == 3]) == 2)
            peer = backend.peer
            await peer.send(peer.headers(3, OK_HEADERS))
            await call.recv_initial_metadata()
            before = len(peer.seen)
            await call.send_message(b"2", end=True)
            await until(lambda: any(f.stream_id == 3 for f in peer.seen[before:] if not isinstance(f, RstStreamFrame)))
            assert {f.stream_id for f in peer.seen[before:] if not isinstance(f, RstStreamFrame)} <= {0, 3}
            await peer.send(peer.data(3, message(b"fine")), peer.headers(3, OK_TRAILERS, end=True))
            assert await call.recv_message() == b"fine"
            assert await call.recv_message() is None
        assert [f.stream_id for f in peer.seen if isinstance(f, RstStreamFrame)] == [1]
        await finished(channel)


async def test_replay_buffer_overflow_commits_a_hedged_call_to_one_attempt():
    """A call whose messages cannot be kept goes on with one attempt, and no other follows (gRFC A6)."""
    backend = Backend()
    settings = ChannelSettings(retry=RetrySettings(call_buffer=1_000))
    async with served(backend, settings=settings) as (channel, stub, delays):
        async with stub.chat() as call:
            await call.send_message(b"x" * 500)
            await delays.end()
            await until(lambda: call.hedging.hedges)
            await call.send_message(b"y" * 500)
            assert not delays.waiting
            assert counts(call.hedging) == (1, 1, 0)
            await call.send_message(b"z", end=True)
            await until(lambda: backend.seen)
            [(_, body)] = backend.seen
            assert body == message(b"x" * 500) + message(b"y" * 500) + message(b"z")
            await backend.answer(0, b"fine")
            assert await call.recv_message() == b"fine"
            assert await call.recv_message() is None
        await finished(channel)


async def test_buffer_overflow_with_no_live_hedge_raises_the_last_failure():
    backend = Backend(whole=False)
    settings = ChannelSettings(retry=RetrySettings(call_buffer=1_000))
    async with served(backend, settings=settings) as (channel, stub, _delays):
        with pytest.raises(RpcError) as raised:
            async with stub.chat() as call:
                await call.send_message(b"x" * 500)
                await until(lambda: backend.peer.seen[-1:] and backend.peer.seen[-1].stream_id == 1)
                call._call._source._dirty = True  # as if somebody was about to look: it will be this message
                await backend.peer.send(backend.peer.headers(1, failure(), end=True))
                await until(lambda: call._call._source._attempts[0].failed)
                await call.send_message(b"y" * 500)
                await call.recv_message()
        assert raised.value.status is Status.UNAVAILABLE
        await finished(channel)


async def test_request_iterable_is_read_once_and_sent_to_all_hedges():
    read = []

    async def numbers():
        for number in range(4):
            read.append(number)
            yield b"%d" % number
            if number == 1:
                await delays.end()

    backend = Backend()
    async with served(backend) as (channel, stub, delays):
        async with stub.chat() as call:
            await call.send_request()
            call.start_sender(numbers())
            await until(lambda: len(backend.seen) == 2)
            await backend.answer(1, b"all")
            assert await call.recv_message() == b"all"
            assert await call.recv_message() is None
        assert read == [0, 1, 2, 3]
        whole = b"".join(message(b"%d" % number) for number in range(4))
        assert backend.seen == [(0, whole), (1, whole)]
        await finished(channel)


async def test_hedged_server_stream_takes_all_replies_from_one_attempt():
    backend = Backend()
    async with served(backend) as (channel, stub, delays), anyio.create_task_group() as tasks:

        async def collect():
            return [reply async for reply in stub.count(b"2")]

        outcome = Outcome(tasks, collect())
        await until(lambda: backend.seen)
        await delays.end()
        await until(lambda: len(backend.seen) == 2)
        await backend.peer.respond(backend.ids[1], b"0", b"1")
        assert await outcome.wait() == [b"0", b"1"]
        await finished(channel)


# --- endings from our side -----------------------------------------------------------------------


async def test_deadline_cancels_all_hedged_attempts():
    backend = Backend()
    async with virtual_time(), served(backend) as (channel, stub, delays), anyio.create_task_group() as tasks:
        outcome = Outcome(tasks, stub.unary(b"x", timeout=0.1))
        await until(lambda: backend.seen)
        await delays.end()
        await until(lambda: len(backend.seen) == 2)
        with pytest.raises(RpcError) as raised:
            await outcome.wait()
        assert raised.value.status is Status.DEADLINE_EXCEEDED
        await until(lambda: len(backend.resets) == 2)
        assert not delays.waiting
        assert counts(channel.hedging) == (1, 0, 0)
        await finished(channel)


async def test_abandoning_a_hedged_call_resets_all_attempts():
    backend = Backend()
    async with served(backend) as (channel, stub, delays):
        with contextlib.suppress(ZeroDivisionError):
            async with stub.chat() as call:
                await call.send_message(b"x", end=True)
                await delays.end()
                await until(lambda: len(backend.seen) == 2)
                raise ZeroDivisionError
        await until(lambda: len(backend.resets) == 2)
        async with stub.chat() as call:
            await call.send_message(b"x", end=True)
            await until(lambda: len(backend.seen) == 3)
            await delays.end()
            await until(lambda: len(backend.seen) == 4)
            await call.cancel()
            with pytest.raises(RpcError, match="cancelled"):
                await call.recv_message()
        await until(lambda: len(backend.resets) == 4)
        assert counts(channel.hedging) == (2, 0, 0)
        await finished(channel)


async def test_losing_hedges_are_cancelled_even_if_the_woken_receiver_is_cancelled(monkeypatch):
    def notice(hedged, attempt):
        real(hedged, attempt)
        tasks.cancel_scope.cancel()

    async def receive():
        got.append(await call.recv_message())

    got = []
    real = HedgedCall.notice
    backend = Backend()
    async with served(backend) as (channel, stub, delays):
        async with stub.chat() as call:
            await call.send_message(b"x", end=True)
            async with anyio.create_task_group() as tasks:
                tasks.start_soon(receive)
                await until(lambda: call._call.stream is not None and call._call.stream.awaited)
                await delays.end()
                await until(lambda: len(backend.seen) == 2)
                monkeypatch.setattr(HedgedCall, "notice", notice)
                await backend.answer(1, b"second")
            await until(lambda: backend.resets)
            if not got:  # a task that was woken already may have completed its operation
                await receive()
            assert got == [b"second"]
            assert await call.recv_message() is None
        await finished(channel)


async def test_losing_hedges_are_cancelled_before_the_caller_receives():
    backend = Backend()
    async with served(backend) as (channel, stub, delays):
        async with stub.chat() as call:
            await call.send_message(b"x", end=True)
            await delays.end()
            await until(lambda: len(backend.seen) == 2)
            await backend.answer(1, b"second")
            await until(lambda: backend.resets)
            assert backend.resets == [(0, CANCEL)]
            assert await call.recv_message() == b"second"
        await finished(channel)


@pytest.mark.parametrize("status", ["UNAVAILABLE", "INTERNAL"])
async def test_channel_close_fails_running_and_delayed_hedged_calls(status):
    backend = Backend(None, failure(14, grpc_retry_pushback_ms="60000"))
    config = hedging(nonFatalStatusCodes=[status, "UNAVAILABLE"])
    async with served(backend, config) as (channel, stub, delays), anyio.create_task_group() as tasks:
        under_way = Outcome(tasks, stub.unary(b"x"))
        await until(lambda: len(backend.seen) == 1)
        waiting = Outcome(tasks, stub.unary(b"y"))
        await until(lambda: 60 in delays.asked)
        channel.close()
        for outcome in (under_way, waiting):
            with pytest.raises(RpcError) as raised:
                await outcome.wait()
            assert raised.value.status is Status.UNAVAILABLE


async def test_hedged_attempt_lost_with_its_connection_is_resent_on_a_new_one():
    class Lost(Backend):
        async def __call__(self, peer):
            if self.peer is None:
                self.peer = peer
                await peer.accept()
                await peer.request()
                await peer.send(peer.settings())
                return
            await super().__call__(peer)

    backend = Lost(b"fine")
    async with served(backend) as (channel, stub, _delays):
        assert await stub.unary(b"x") == b"fine"
        assert backend.seen == [(1, message(b"x"))]
        await finished(channel)


async def test_refused_hedged_attempt_is_resent_without_counting_as_a_hedge():
    backend = Backend(int(ErrorCodes.REFUSED_STREAM), b"fine")
    async with served(backend) as (channel, stub, _delays):
        assert await stub.unary(b"x") == b"fine"
        assert backend.seen == [(0, message(b"x"))] * 2
        assert counts(channel.hedging) == (0, 0, 0)
        await finished(channel)


@pytest.mark.parametrize("codes", [["UNAVAILABLE"], ["INTERNAL"]])
async def test_hedged_call_without_a_connection_fails_with_the_connect_error(codes):
    async def refuse():
        raise ConnectError("nobody there")

    config = hedging(nonFatalStatusCodes=codes)
    async with Channel("memory:1", connector=refuse, codec=RawCodec(), service_config=config) as channel:
        with pytest.raises(RpcError, match="nobody there") as raised:
            await EchoStub(channel).unary(b"x", timeout=10)
        assert raised.value.status is Status.UNAVAILABLE
        with pytest.raises(RpcError, match=r"Deadline exceeded.*nobody there"):
            await EchoStub(channel).with_options(wait_for_ready=True, timeout=0.05).unary(b"x")


async def test_call_is_not_hedged_while_waiting_for_a_connection():
    gate = anyio.Event()

    async with in_memory(service_config=hedging(hedgingDelay="0.001s")) as (_server, channel, stub):
        connector = channel.subchannel._connector

        async def later():
            await gate.wait()
            return await connector()

        channel.subchannel._connector = later
        async with anyio.create_task_group() as tasks:
            outcome = Outcome(tasks, stub.unary(b"x"))
            await until(lambda: channel.subchannel.waiting)
            await anyio.sleep(0.01)
            assert channel.subchannel.waiting == 1
            gate.set()
            assert await outcome.wait() == b"x"


@pytest.mark.parametrize("hedged", [True, False])
async def test_every_send_on_an_unopened_channel_raises_instead_of_hanging(hedged):
    channel = Channel("localhost:1", codec=RawCodec(), service_config=hedging() if hedged else None)
    async with EchoStub(channel).chat() as call:
        with anyio.fail_after(HANG):
            for _ in range(3):
                with pytest.raises(ConfigurationError, match="the channel is not open"):
                    await call.send_message(b"x")


@pytest.mark.slow
async def test_concurrent_hedged_calls_with_stuck_attempts_succeed_without_leaks():
    class Stuck(Echo):
        async def unary(self, request):
            if current_call().previous_attempts < int(request) % 4:
                await anyio.sleep_forever()
            return request

    config = hedging(maxAttempts=5, hedgingDelay="0.001s")
    async with in_memory(Stuck(), service_config=config) as (server, channel, stub):
        async with anyio.create_task_group() as tasks:
            outcomes = [Outcome(tasks, stub.unary(b"%d" % number)) for number in range(60)]
            assert [await outcome.wait() for outcome in outcomes] == [b"%d" % number for number in range(60)]
        assert channel.hedging.hedges >= 15 * (1 + 2 + 3)
        await assert_no_leaks(server, channel)


def hedges(*, attempts=3, throttle=None):
    """Return the state of a call for which UNAVAILABLE is not fatal."""
    policy = HedgingPolicy(max_attempts=attempts, hedging_delay=0.5, non_fatal_status_codes={Status.UNAVAILABLE})
    return HedgeState(policy, throttle)


def test_hedged_attempts_are_numbered_and_capped_at_five():
    given = hedges(attempts=3)
    assert [given.take() for _ in range(4)] == [0, 1, 2, None]
    assert not given.more
    given = hedges(attempts=100)
    assert [given.take() for _ in range(6)] == [0, 1, 2, 3, 4, None]
    assert "5 of 5" in repr(given)


def test_hedging_continues_only_after_non_fatal_statuses():
    given = hedges()
    assert given.failed(Status.UNAVAILABLE, None)
    assert given.failed(Status.UNAVAILABLE, 2.5)
    assert not given.failed(Status.INTERNAL, None)
    assert not given.frozen


def test_negative_server_pushback_prevents_further_hedged_attempts():
    given = hedges()
    assert given.take() == 0
    assert given.failed(Status.UNAVAILABLE, -1.0)
    assert given.frozen
    assert given.take() is None
    assert re.search(r"1 of 3.*frozen", repr(given))
    given = hedges()
    assert not given.failed(Status.INTERNAL, -1.0)
    assert given.frozen


def test_non_fatal_hedge_failures_drain_the_throttle_and_block_hedges():
    throttle = Throttle(RetryThrottling(max_tokens=4, token_ratio=1))
    given = hedges(throttle=throttle)
    given.failed(Status.INTERNAL, None)
    assert throttle.tokens == 4
    given.failed(Status.UNAVAILABLE, None)
    given.failed(Status.INTERNAL, -1.0)
    assert throttle.tokens == 2
    given = hedges(throttle=throttle)
    assert given.take() == 0
    assert given.take() is None
    throttle.succeeded()
    assert given.take() is None  # it stays so for this call
    given = hedges(throttle=throttle)
    assert [given.take(), given.take()] == [0, 1]


def test_call_hedging_stats_add_up_in_channel_stats():
    whole = HedgingStats()
    one, other = HedgingStats(whole), HedgingStats(whole)
    one.add(hedges=1, cancelled=2)
    other.add(hedges=1, duplicates=1)
    assert (one.hedges, one.cancelled, one.duplicates) == (1, 2, 0)
    assert re.search(r"2 hedges.*2 cancelled.*1 duplicates", repr(whole))


class Kept:
    """A stream that keeps what is done with it; ``has_room`` is what it says to each message."""

    ended = False

    def __init__(self, *, failure=None, has_room=True):
        self.failure = failure
        self.has_room = has_room
        self.did = []

    def send(self, message, *, end=False):
        self.did.append((message, end))
        return self.has_room

    def send_end(self):
        self.did.append("end")

    def reset(self, error_code):
        self.did.append(error_code)

    async def room(self):
        self.did.append("room")


class Attempts:
    """Two attempts, of which the first is chosen by :meth:`commit` or :meth:`decide`."""

    def __init__(self, *streams):
        self.streams = list(streams)
        self.fanout = self.stream = FanoutStream(self)
        self.committed = self.decided = self.let = False
        self.reviews = 0

    def review(self):
        self.reviews += 1
        return self.decided

    def commit(self):
        self.decide()

    def decide(self):
        self.decided = True
        self.stream = self.streams[0] if self.streams else None
        self.fanout.wake()

    def running(self):
        return self.streams

    def release(self):
        self.let = True

    def __repr__(self):
        return f"<{len(self.streams)} attempts>"


async def test_hedged_call_forwards_messages_end_and_reset_to_every_attempt():
    attempts = Attempts(Kept(), Kept(has_room=False))
    fanout = attempts.fanout
    assert fanout.send(b"1") is True  # never waits for room: the replay buffer bounds what is queued
    assert fanout.send(b"2", end=True) is True
    fanout.send_end()
    fanout.reset(8)
    assert [stream.did for stream in attempts.streams] == [[(b"1", False), (b"2", True), "end", 8]] * 2
    assert not fanout.ended
    assert (fanout.headers, fanout.trailers, len(fanout.inbox)) == (None, None, 0)
    assert repr(attempts) in repr(fanout)


async def test_committed_hedged_call_sends_only_to_the_chosen_attempt():
    attempts = Attempts(Kept(has_room=False), Kept())
    attempts.committed = True
    assert attempts.fanout.send(b"1") is False
    await attempts.fanout.room()
    assert [stream.did for stream in attempts.streams] == [[(b"1", False), "room"], []]


@pytest.mark.parametrize("streams", [(), (Kept(failure=GONE),)], ids=["none", "failed"])
async def test_hedged_call_drops_a_message_when_no_attempt_is_alive(streams):
    attempts = Attempts(*streams)
    attempts.committed = True
    assert attempts.fanout.send(b"1") is True
    assert [stream.did for stream in attempts.streams] == [[] for _ in streams]


async def test_hedged_call_applies_no_backpressure_before_committing_to_an_attempt():
    attempts = Attempts(Kept(), Kept())
    await attempts.fanout.room()
    attempts.streams.clear()
    attempts.decide()
    await attempts.fanout.room()


async def test_hedged_call_receive_blocks_until_an_attempt_is_chosen():
    attempts = Attempts(Kept())
    fanout = attempts.fanout
    got = []

    async def receive():
        got.append(await fanout.receive())

    async with anyio.create_task_group() as tasks:
        tasks.start_soon(receive)
        await until(lambda: fanout.awaited)
        with pytest.raises(LocalProtocolError, match="already receiving"):
            await fanout.arrival()
        fanout.wake()
        await turns(5)
        assert not got
        assert fanout.awaited is True
        attempts.decide()
    assert got == [None]
    assert not fanout.awaited


async def test_hedged_call_rechecks_its_attempts_when_its_receiver_is_cancelled():
    """The attempts are reviewed on its way out: it may have been the one that was woken for the answer."""
    attempts = Attempts(Kept())
    async with anyio.create_task_group() as tasks:
        tasks.start_soon(attempts.fanout.arrival)
        await until(lambda: attempts.fanout.awaited)
        before = attempts.reviews
        tasks.cancel_scope.cancel()
    assert attempts.reviews == before + 1


async def test_hedged_call_wakes_its_receiver_on_failure_and_frees_all_attempts_on_release():
    attempts = Attempts(Kept())
    fanout = attempts.fanout
    fanout.wake()  # with nobody there

    async def receive():
        while fanout.failure is None:
            await fanout.arrival()

    async with anyio.create_task_group() as tasks:
        tasks.start_soon(receive)
        await until(lambda: fanout.awaited)
        attempts.decided = True
        fanout.fail(GONE)
    fanout.release()
    assert attempts.let


async def test_calls_of_a_stub_have_their_hedging_counters():
    class Slow(Echo):
        async def unary(self, request):
            await anyio.sleep(1.5 * DELAY)
            return request

    async with virtual_time(), in_memory(Slow(), service_config=hedging()) as (_, _, stub):
        call = stub.unary(b"")
        await call
        assert call.hedging.hedges == 1
        async with stub.count(b"1", retry=False) as replies:
            assert replies.hedging is None
