"""Per-attempt timeouts of pooled calls, in virtual time."""

import re
from contextlib import asynccontextmanager

import anyio
import pytest
from grpclib.const import Cardinality, Handler

from orbit_net._rpc.transport.timers import Timers
from orbit_net.client import BreakerPolicy, BreakerState, ConnectionPool, HedgingPolicy, MethodConfig, TransportConfig
from orbit_net.errors import ConfigurationError, OrbitTimeout, RpcError
from orbit_net.server import Server, ServerSettings, current_call
from orbit_net.status import Status
from orbit_net.testing import MemoryNetwork, virtual_time
from support.echo import Echo, EchoStub, RawCodec
from support.rawpeer import OK_HEADERS, scripted
from support.settle import until

pytestmark = pytest.mark.anyio

WHERE = "node1:50051"
LIMIT = 5.0
SLACK = 0.9
"""Seconds that may really pass beside the virtual ones."""


class Hanging(Echo):
    """Answers nothing for ``silent`` attempts; ``began`` has the time of each, ``left`` what it was given."""

    def __init__(self, silent=1_000):
        self.silent = silent
        self.began = []
        self.left = []
        self.cancelled = 0

    async def pause(self):
        self.began.append(anyio.current_time())
        deadline = current_call().deadline
        self.left.append(None if deadline is None else deadline.time_remaining())
        if len(self.began) <= self.silent:
            try:
                await anyio.sleep_forever()
            except anyio.get_cancelled_exc_class():
                self.cancelled += 1
                raise

    async def unary(self, request):
        await self.pause()
        return request

    async def sum(self, requests):
        total = await super().sum(requests)
        await self.pause()
        return total

    async def chat(self, stream):
        await self.pause()
        await super().chat(stream)


@asynccontextmanager
async def pooled(service, config=None, headers="first-request", **options):
    """Give ``(pool, stub)`` of a server that has ``service``, with time that passes at once."""
    config = config or TransportConfig(request_timeout=LIMIT)
    async with (
        virtual_time(),
        Server([service], codec=RawCodec(), settings=ServerSettings(response_headers=headers)) as server,
        anyio.create_task_group() as tasks,
    ):
        network = MemoryNetwork(tasks)
        network.serve(WHERE, server.serve_stream)
        options.setdefault("connector", network.connect)
        async with ConnectionPool(config, codec=RawCodec(), **options) as pool:
            yield pool, EchoStub(await pool.get_connection(WHERE), retry=True)
            await until(lambda: not any(len(channel.timers) for channel in pool.channels))
        server.close()
        await network.close()
        tasks.cancel_scope.cancel()


async def times_out(call, expected=None):
    """Await ``call``, which is over in about ``expected`` seconds; return the error."""
    began = anyio.current_time()
    with pytest.raises(RpcError) as raised:
        await call
    assert raised.value.status is Status.DEADLINE_EXCEEDED
    assert isinstance(raised.value, OrbitTimeout)
    if expected is not None:
        assert anyio.current_time() - began == pytest.approx(expected, abs=SLACK)
    return raised.value


@pytest.mark.parametrize("silent", [0, 1, 2, 3])
@pytest.mark.parametrize("kind", ["unary", "sum"])
async def test_timed_out_attempt_is_retried_with_a_fresh_attempt_timeout(kind, silent):
    service = Hanging(silent)
    async with pooled(service, headers="first-reply") as (_, stub):
        answer = await (stub.unary(b"6") if kind == "unary" else stub.sum([b"1", b"2", b"3"]))
        assert answer == b"6"
        assert service.left == pytest.approx([LIMIT] * (silent + 1), abs=SLACK)
        assert service.cancelled == silent
        gaps = [after - before for before, after in zip(service.began, service.began[1:], strict=False)]
        assert gaps == pytest.approx([LIMIT + 0.1 * 2**n for n in range(silent)], abs=SLACK)


async def test_timed_out_client_stream_is_not_retried_after_response_headers():
    """gRFC A6: the answer has begun with them, and by default they leave when the handler asks for a request."""
    service = Hanging(1)
    async with pooled(service) as (_, stub):
        await times_out(stub.sum([b"1", b"2"]), LIMIT)
        assert len(service.began) == 1


@pytest.mark.parametrize("retries", [0, 1, 4, 5, 12])
async def test_timed_out_attempts_are_retried_as_often_as_configured_even_past_five(retries):
    service = Hanging()
    config = TransportConfig(request_timeout=LIMIT, retry_attempts=retries, retry_backoff_multiplier=1.0)
    async with pooled(service, config, breaker=BreakerPolicy(failures=2)) as (pool, stub):
        error = await times_out(stub.unary(b"x"), (retries + 1) * LIMIT + retries * 0.1)
        assert "within 5 s" in str(error)
        assert len(service.began) == retries + 1
        stats = await pool.get_stats()
        assert (stats.total_requests, stats.total_errors) == (1, 1)
        assert stats.endpoints[WHERE].breaker is BreakerState.CLOSED


@pytest.mark.parametrize(("timeout", "attempts"), [(2.0, [2.0]), (5.0, [5.0]), (7.0, [5.0, 1.9]), (30, [5.0] * 4)])
async def test_call_timeout_spans_all_attempts_and_shortens_the_last(timeout, attempts):
    service = Hanging()
    async with pooled(service) as (_, stub):
        await times_out(stub.unary(b"x", timeout=timeout), min(timeout, 4 * LIMIT + 0.7))
        assert service.left == pytest.approx(attempts, abs=SLACK)


async def test_attempt_timeout_ends_a_call_with_retries_disabled():
    service = Hanging()
    async with pooled(service) as (_, stub):
        await times_out(stub.with_options(retry=False).unary(b"x"), LIMIT)
        assert service.left == pytest.approx([LIMIT], abs=SLACK)


async def test_attempt_timeout_does_not_apply_to_response_streams():
    service = Hanging(silent=0)
    async with pooled(service) as (_, stub), stub.chat() as call:
        await call.send_message(b"x")
        assert await call.recv_message() == b"x"
        await anyio.sleep(20 * LIMIT)
        await call.send_message(b"y")
        assert await call.recv_message() == b"y"
        assert service.left == [None]


async def test_timed_out_unary_attempt_is_not_retried_after_response_headers():
    class Begun(Hanging):
        async def half(self, stream):
            await stream.recv_message()
            await stream.send_initial_metadata()
            await self.pause()

        def __mapping__(self):
            handler = Handler(self.half, Cardinality.UNARY_UNARY, bytes, bytes)
            return {**super().__mapping__(), "/test.Echo/Unary": handler}

    service = Begun()
    async with pooled(service) as (_, stub):
        await times_out(stub.unary(b"x"), LIMIT)
        assert len(service.began) == 1


async def test_attempt_timeout_includes_waiting_for_a_connection():
    attempts = []

    async def nobody(endpoint):
        attempts.append(anyio.current_time())
        await anyio.sleep_forever()

    config = TransportConfig(request_timeout=LIMIT, retry_attempts=2, connect_timeout=1.0)
    async with pooled(Echo(), config, connector=nobody) as (_, stub):
        waiting = stub.with_options(wait_for_ready=True)
        error = await times_out(waiting.unary(b"x"), 3 * LIMIT + 0.3)
        assert re.search(r"5 s.*no connection", str(error))
        await times_out(waiting.unary(b"x", timeout=LIMIT + 1), LIMIT + 1)


async def test_attempt_that_timed_out_unobserved_is_retried_on_next_receive():
    service = Hanging(silent=1)
    async with pooled(service) as (pool, _):
        connection = await pool.get_connection(WHERE)
        async with connection.request("/test.Echo/Unary", Cardinality.UNARY_UNARY, bytes, bytes, retry=True) as call:
            await call.send_message(b"x", end=True)
            await anyio.sleep(3 * LIMIT)
            assert len(service.began) == 1
            assert await call.recv_message() == b"x"
            assert len(service.began) == 2


async def test_timely_reply_can_be_read_after_the_attempt_timeout():
    """What has arrived in time is not lost because it was not taken in time."""
    service = Hanging(silent=0)
    async with pooled(service) as (pool, _):
        connection = await pool.get_connection(WHERE)
        async with connection.request("/test.Echo/Unary", Cardinality.UNARY_UNARY, bytes, bytes) as call:
            await call.send_message(b"x", end=True)
            await anyio.sleep(3 * LIMIT)
            assert await call.recv_message() == b"x"


async def test_caller_can_be_cancelled_during_a_timed_attempt_or_its_backoff():
    service = Hanging()
    async with pooled(service) as (_, stub):
        for seconds in (0.0, 1.0, LIMIT + 0.05, LIMIT + 1.0):
            with anyio.move_on_after(seconds):
                await stub.unary(b"x")
                raise AssertionError


def test_attempt_timeout_is_rejected_if_zero_or_combined_with_hedging():
    with pytest.raises(ConfigurationError, match="attempt_timeout and hedging"):
        MethodConfig(attempt_timeout=1.0, hedging=HedgingPolicy(max_attempts=2))
    with pytest.raises(ConfigurationError, match=r"MethodConfig\.attempt_timeout is 0"):
        MethodConfig(attempt_timeout=0)


# --- the status CANCELLED at a deadline, as tonic sends it -------------------------------------------


def cancelling(after, text):
    """Return the script of a server that ends the first attempt with CANCELLED, and responds to the second."""

    async def script(peer):
        await peer.accept()
        stream_id, _, _ = await peer.request()
        await anyio.sleep(after)
        await peer.send(peer.headers(stream_id, [*OK_HEADERS, ("grpc-status", "1"), ("grpc-message", text)], end=True))
        stream_id, _, _ = await peer.request()
        await peer.respond(stream_id, b"second")
        await anyio.sleep_forever()

    return script


@pytest.fixture
def late_timers(monkeypatch):
    """Let a response win its race against the client's timers, as it does on a busy event loop."""
    add = Timers.add
    monkeypatch.setattr(Timers, "add", lambda timers, when, target: add(timers, when + 0.5, target))


@pytest.mark.usefixtures("virtual_time", "late_timers")
@pytest.mark.parametrize(
    ("after", "text", "status"),
    [
        (1.01, "Timeout expired", Status.DEADLINE_EXCEEDED),
        (0.95, "Timeout expired", Status.DEADLINE_EXCEEDED),
        (1.01, "stopped", Status.DEADLINE_EXCEEDED),
        (0.95, "stopped", Status.CANCELLED),
        (0.5, "Timeout expired", Status.CANCELLED),
    ],
)
async def test_cancelled_status_is_a_timeout_only_at_the_deadline(after, text, status):
    async with scripted(cancelling(after, text)) as (_, stub):
        call = stub.unary(b"x", timeout=1)
        with pytest.raises(RpcError) as raised:
            await call
    assert raised.value.status is call.status is status
    assert isinstance(raised.value, OrbitTimeout) is (status is Status.DEADLINE_EXCEEDED)


@pytest.mark.usefixtures("virtual_time", "late_timers")
async def test_attempt_that_the_server_cancels_at_its_timeout_is_retried():
    config = TransportConfig(request_timeout=1).service_config()
    async with scripted(cancelling(1.01, "Timeout expired"), service_config=config) as (_, stub):
        assert await stub.unary(b"x") == b"second"


@pytest.mark.usefixtures("virtual_time")
async def test_cancelled_status_that_arrived_in_time_is_not_retried_when_it_is_read_late():
    config = TransportConfig(request_timeout=1).service_config()
    async with scripted(cancelling(0.5, "stopped"), service_config=config) as (channel, _):
        async with channel.request("/test.Echo/Unary", Cardinality.UNARY_UNARY, bytes, bytes) as call:
            await call.send_message(b"x")
            await anyio.sleep(2)
            with pytest.raises(RpcError) as raised:
                await call.recv_message()
    assert raised.value.status is Status.CANCELLED
