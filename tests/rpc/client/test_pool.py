"""The connection pool: choice of connection, cleanup, circuit breaker, balancing and statistics."""

import re
from contextlib import AsyncExitStack, asynccontextmanager
from datetime import timedelta
from types import SimpleNamespace
from unittest.mock import Mock

import anyio
import anyio.lowlevel
import pytest

import orbit_net._rpc.client.pool.connection_pool as pool_module
from orbit_net._rpc.client.pool.endpoint import MAX_AGE, Endpoint
from orbit_net._rpc.client.pool.traffic import ByteCount, EndpointTraffic
from orbit_net.client import (
    BreakerPolicy,
    BreakerState,
    CallStats,
    ConnectionPool,
    LeastRequest,
    RoundRobin,
    TransportConfig,
    WeightedRoundRobin,
)
from orbit_net.directory import StaticNodeResolver
from orbit_net.errors import ConfigurationError, ConnectError, NetworkError, OrbitTimeout, RpcError
from orbit_net.model import AddressableReference, NodeCapabilities, NodeId, NodeInfo, StringKey
from orbit_net.proto.orbit.transactions import TransactionMessageResponse
from orbit_net.proto.orbit.transactions.services import TransactionServiceBase
from orbit_net.server import Server, ServerSettings, current_call
from orbit_net.status import Status
from orbit_net.testing import MemoryNetwork, VirtualClock
from orbit_net.transactions import Commit, GrpcTransactionMessageSender, TransactionId, TransactionNode
from support.echo import Echo, EchoStub, RawCodec
from support.memory import HANG
from support.settle import until

pytestmark = pytest.mark.anyio

ONE, TWO = "node1:50051", "node2:50051"

HERE = NodeId("here")


class Gated(Echo):
    """Answers when ``gate`` is set; counts what is under way."""

    def __init__(self):
        self.gate = anyio.Event()
        self.under_way = 0

    async def unary(self, request):
        self.under_way += 1
        await self.gate.wait()
        return request


@asynccontextmanager
async def pooled(service=None, config=None, *, settings=None, **options):
    """Give ``(pool, network)``; the time stands still unless ``clock`` is given."""
    with anyio.fail_after(HANG):
        async with (
            Server([service or Echo()], codec=RawCodec(), settings=settings) as server,
            anyio.create_task_group() as tasks,
        ):
            network = MemoryNetwork(tasks)
            for endpoint in (ONE, TWO):
                network.serve(endpoint, server.serve_stream)
            options.setdefault("clock", VirtualClock(1_000.0))
            async with ConnectionPool(config, codec=RawCodec(), connector=network.connect, **options) as pool:
                yield pool, network
            server.close()


async def stub_of(pool, endpoint=ONE):
    """Return a stub on the pool's connection to an endpoint."""
    return EchoStub(await pool.get_connection(endpoint))


async def test_pool_reuses_the_connection_of_an_endpoint():
    async with pooled() as (pool, network):
        first = await pool.get_connection(ONE)
        second = await pool.get_connection(ONE)
        assert first is second
        assert (await pool.get_stats()).total_connections == 1
        assert await EchoStub(first).unary(b"x") == b"x"
        assert await EchoStub(second).unary(b"y") == b"y"
        assert network.connects == [ONE]
        assert (await pool.get_stats()).total_connections == 1


async def test_pooled_connection_supports_all_streaming_call_types():
    async with pooled() as (pool, _):
        stub = await stub_of(pool)
        assert [reply async for reply in stub.count(b"3")] == [b"0", b"1", b"2"]
        assert await stub.sum([b"1", b"2"]) == b"3"
        async with stub.chat() as call:
            call.start_sender([b"a", b"b"])
            assert [reply async for reply in call] == [b"a", b"b"]


async def test_pool_opens_another_connection_only_when_all_streams_are_in_use():
    service = Gated()
    config = TransportConfig(max_connections_per_endpoint=2)
    async with pooled(service, config, settings=ServerSettings(max_concurrent_streams=2)) as (pool, network):
        stub = await stub_of(pool)
        async with stub.chat() as warm_up:
            await warm_up.send_message(b"x", end=True)
            assert await warm_up.recv_message() == b"x"
            assert await warm_up.recv_message() is None
        async with anyio.create_task_group() as tasks:
            for number, connections in [(1, 1), (2, 1), (3, 2), (4, 2)]:
                tasks.start_soon(stub.unary, b"x")
                await until(lambda number=number: service.under_way == number)
                assert len(network.connects) == connections
            tasks.start_soon(stub.unary, b"x")
            await until(lambda: repr(pool).startswith("<ConnectionPool [Requests: 5 active"))
            assert "2 busy, 0 idle" in repr(pool)
            assert (service.under_way, len(network.connects)) == (4, 2)
            service.gate.set()
        assert service.under_way == 5
        assert re.search(r"0 active.*0 busy, 2 idle", repr(pool))


async def test_pool_stats_count_requests_errors_and_latency_per_endpoint():
    clock = VirtualClock(1_000.0)

    class Slow(Echo):
        async def unary(self, request):
            clock.now += float(request)
            if request == b"3":
                current_call().abort(Status.NOT_FOUND)
            return request

    async with pooled(Slow(), clock=clock) as (pool, _):
        one, two = await stub_of(pool), await stub_of(pool, TWO)
        await one.unary(b"1")
        await one.unary(b"2")
        with pytest.raises(RpcError):
            await one.unary(b"3")
        await two.unary(b"10")
        stats = await pool.get_stats()
        assert (stats.total_connections, stats.total_requests, stats.total_errors) == (2, 4, 1)
        expected = (1.0 * 0.9 + 0.2) * 0.9 + 0.3
        assert stats.endpoints[ONE].average_latency_ms == pytest.approx(expected * 1_000)
        assert stats.average_latency_ms == pytest.approx((expected * 0.9 + 1.0) * 1_000)
        assert stats.endpoints[TWO].average_latency_ms == pytest.approx(10_000)
        assert (stats.endpoints[ONE].total_requests, stats.endpoints[ONE].total_errors) == (3, 1)
        [connection] = stats.endpoints[ONE].connections
        assert (connection.created, connection.last_used) == (1_000.0, 1_006.0)
        assert (connection.active, connection.requests, connection.errors) == (0, 3, 1)
        assert stats.endpoints[ONE].breaker is BreakerState.CLOSED


async def test_pool_stats_do_not_count_abandoned_calls_as_errors():
    service = Gated()
    async with pooled(service) as (pool, _):
        stub = await stub_of(pool)
        async with anyio.create_task_group() as tasks:
            tasks.start_soon(stub.unary, b"x")
            await until(lambda: service.under_way)
            tasks.cancel_scope.cancel()
        async with stub.chat() as call:
            await call.send_message(b"x")
            await call.cancel()
        async with stub.chat():
            pass
        stats = await pool.get_stats()
        assert (stats.total_requests, stats.total_errors, stats.average_latency_ms) == (2, 0, 0)
        assert "Requests: 0 active" in repr(pool)


async def test_pool_latency_excludes_response_streams():
    """How long a stream of replies stays open says nothing about latency."""
    clock = VirtualClock(1_000.0)
    async with pooled(clock=clock) as (pool, _):
        async with (await stub_of(pool)).chat() as call:
            await call.send_message(b"x", end=True)
            clock.now += 100
            assert [reply async for reply in call] == [b"x"]
        stats = await pool.get_stats()
        assert (stats.total_requests, stats.average_latency_ms) == (1, 0)


async def test_pool_cleanup_closes_idle_connections_and_next_call_reconnects():
    clock, service = VirtualClock(1_000.0), Gated()
    async with pooled(service, clock=clock) as (pool, network):
        one, two = await stub_of(pool), await stub_of(pool, TWO)
        async with anyio.create_task_group() as tasks:
            tasks.start_soon(one.unary, b"x")
            assert [reply async for reply in two.count(b"1")] == [b"0"]
            await until(lambda: service.under_way)
            clock.now += 600
            assert await pool.cleanup_idle_connections(timedelta(seconds=601)) == 0
            assert await pool.cleanup_idle_connections(600) == 1
            assert (await pool.get_stats()).total_connections == 1
            service.gate.set()
        assert await pool.cleanup_idle_connections(0) == 1
        stats = await pool.get_stats()
        assert (stats.total_connections, stats.total_requests) == (0, 2)
        assert await two.unary(b"again") == b"again"
        assert sorted(network.connects) == [ONE, TWO, TWO]
        with pytest.raises(ConfigurationError, match="max_idle is -1"):
            await pool.cleanup_idle_connections(-1)


async def test_pool_closes_connections_idle_for_ten_minutes_in_the_background(monkeypatch):
    assert (pool_module.CLEANUP_INTERVAL, pool_module.MAX_IDLE) == (300, 600)
    monkeypatch.setattr(pool_module, "CLEANUP_INTERVAL", 0.01)
    clock = VirtualClock(1_000.0)
    async with pooled(clock=clock) as (pool, _):
        await (await stub_of(pool)).unary(b"x")
        clock.now += 599
        cleaned, clean_up = [], pool.cleanup_idle_connections

        async def counted():
            cleaned.append(await clean_up())
            return cleaned[-1]

        monkeypatch.setattr(pool, "cleanup_idle_connections", counted)
        await until(lambda: len(cleaned) >= 2)
        assert "1 idle" in repr(pool)
        clock.now += 1
        await until(lambda: "0 idle" in repr(pool))


async def test_pooled_connection_at_max_age_finishes_its_calls_and_takes_no_more():
    clock, service = VirtualClock(1_000.0), Gated()
    async with pooled(service, clock=clock) as (pool, network):
        stub = await stub_of(pool)
        async with anyio.create_task_group() as tasks:
            tasks.start_soon(stub.unary, b"x")
            await until(lambda: service.under_way)
            clock.now += 3_600
            assert [reply async for reply in stub.count(b"1")] == [b"0"]
            assert network.connects == [ONE, ONE]
            assert "Connections: 1 busy, 1 idle" in repr(pool)
            service.gate.set()
        assert [reply async for reply in stub.count(b"1")] == [b"0"]
        assert "Connections: 0 busy, 1 idle" in repr(pool)


async def test_endpoint_unused_for_an_hour_is_evicted_but_its_stub_still_works():
    clock = VirtualClock(1_000.0)
    async with pooled(clock=clock) as (pool, _):
        stub = await stub_of(pool)
        await stub.unary(b"x")
        clock.now += 3_600
        await pool.cleanup_idle_connections(0)
        assert "Endpoints: 0" in repr(pool)
        assert await stub.unary(b"x") == b"x"


@pytest.mark.usefixtures("virtual_time")
async def test_pool_request_timeout_caps_unary_calls_but_not_streams():
    left = []

    class Deadlines(Echo):
        async def unary(self, request):
            left.append(current_call().deadline.time_remaining())
            return request

        async def chat(self, stream):
            left.append(current_call().deadline)
            await super().chat(stream)

    async with pooled(Deadlines(), TransportConfig(request_timeout=10)) as (pool, _):
        stub = await stub_of(pool)
        await stub.unary(b"x")
        await stub.unary(b"x", timeout=60)
        await stub.unary(b"x", timeout=5)
        async with stub.chat() as call:
            await call.send_message(b"x", end=True)
            await call.recv_message()
    assert [round(seconds) for seconds in left[:3]] == [10, 10, 5]
    assert left[3:] == [None]


@pytest.mark.parametrize("direction", ["sent", "received"])
async def test_pool_max_message_size_limits_both_directions(direction):
    class Growing(Echo):
        async def unary(self, request):
            return b"x" * int(request) if request.isdigit() else request

    async with pooled(Growing(), TransportConfig(max_message_size=100)) as (pool, _):
        stub = await stub_of(pool)
        await stub.unary(b"a" * 100)
        assert len(await stub.unary(b"100")) == 100
        with pytest.raises(RpcError, match=r"101 bytes.* 100") as raised:
            await stub.unary(b"a" * 101 if direction == "sent" else b"101")
        assert raised.value.status is Status.RESOURCE_EXHAUSTED


async def test_pool_retries_as_configured_and_counts_one_request():
    attempts = []

    class Failing(Echo):
        async def unary(self, request):
            attempts.append(current_call().previous_attempts)
            current_call().abort(Status.UNAVAILABLE)

    config = TransportConfig(retry_attempts=2, retry_backoff_initial=0.001)
    async with pooled(Failing(), config) as (pool, _):
        with pytest.raises(RpcError):
            await (await stub_of(pool)).unary(b"x", retry=True)
        stats = await pool.get_stats()
    assert attempts == [0, 1, 2]
    assert (stats.total_requests, stats.total_errors) == (1, 1)


async def test_pooled_call_is_unavailable_after_the_connect_timeout():
    async def nobody(endpoint):
        await anyio.sleep_forever()

    config = TransportConfig(connect_timeout=0.02, retry_attempts=0)
    with anyio.fail_after(HANG):
        async with ConnectionPool(config, codec=RawCodec(), connector=nobody) as pool:
            with pytest.raises(RpcError, match=r"within 0\.02 s") as raised:
                await (await stub_of(pool)).unary(b"x")
            assert raised.value.status is Status.UNAVAILABLE


async def test_pool_circuit_breaker_isolates_only_the_failing_endpoint_until_it_recovers():
    clock = VirtualClock(1_000.0)
    policy = BreakerPolicy(failures=2, isolation=10, probes=1)
    config = TransportConfig(retry_attempts=0, retry_backoff_initial=0.001)
    async with pooled(config=config, breaker=policy, clock=clock) as (pool, network):
        network.down.add(ONE)
        stub = await stub_of(pool)
        for _ in range(2):
            with pytest.raises(NetworkError, match="no in-memory server listens"):
                await stub.unary(b"x")
        tried = len(network.connects)
        with pytest.raises(NetworkError, match=r"breaker.*node1:50051") as raised:
            await stub.unary(b"x")
        assert raised.value.status is Status.UNAVAILABLE
        with pytest.raises(ConnectError, match=r"breaker.*node1:50051"):
            await pool.get_connection(ONE)
        assert len(network.connects) == tried
        assert await (await stub_of(pool, TWO)).unary(b"x") == b"x"
        network.down.clear()
        clock.now += 10
        assert await stub.with_options(wait_for_ready=True).unary(b"x", timeout=10) == b"x"
        stats = await pool.get_stats()
        assert stats.endpoints[ONE].breaker is BreakerState.CLOSED
        assert (stats.total_requests, stats.total_errors) == (6, 4)


async def test_cancelled_probe_call_lets_the_next_call_close_the_circuit_breaker():
    clock, service = VirtualClock(1_000.0), Gated()
    config = TransportConfig(retry_attempts=0, retry_backoff_initial=0.001)
    breaker = BreakerPolicy(failures=1, isolation=10, probes=1)
    async with pooled(service, config=config, breaker=breaker, clock=clock) as (pool, network):
        network.down.add(ONE)
        stub = await stub_of(pool)
        with pytest.raises(RpcError, match="no in-memory server listens"):
            await stub.unary(b"x")
        network.down.clear()
        clock.now += 10
        async with anyio.create_task_group() as tasks:
            tasks.start_soon(stub.with_options(wait_for_ready=True).unary, b"x")
            await until(lambda: service.under_way)
            with pytest.raises(OrbitTimeout, match=r"waiting for a probe.*node1:50051"):
                await stub.unary(b"x", timeout=0.01)
            tasks.cancel_scope.cancel()
        async with stub.chat() as call:
            await call.send_message(b"x", end=True)
            assert [reply async for reply in call] == [b"x"]
        assert (await pool.get_stats()).endpoints[ONE].breaker is BreakerState.CLOSED


async def test_application_errors_do_not_open_the_circuit_breaker():
    class Refusing(Echo):
        async def unary(self, request):
            current_call().abort(Status.INVALID_ARGUMENT)

    async with pooled(Refusing(), breaker=BreakerPolicy(failures=1)) as (pool, _):
        stub = await stub_of(pool)
        for _ in range(3):
            with pytest.raises(RpcError) as raised:
                await stub.unary(b"x")
            assert raised.value.status is Status.INVALID_ARGUMENT


async def test_pool_without_circuit_breaker_never_isolates_a_failing_endpoint():
    config = TransportConfig(retry_attempts=0, retry_backoff_initial=0.001)
    async with pooled(config=config, breaker=None) as (pool, network):
        network.down.add(ONE)
        stub = await stub_of(pool)
        for _ in range(10):
            with pytest.raises(RpcError, match="no in-memory server listens"):
                await stub.unary(b"x")
        assert (await pool.get_stats()).endpoints[ONE].breaker is None


async def test_pool_rejects_invalid_endpoints_reentry_and_use_while_not_open():
    pool = ConnectionPool(codec=RawCodec())
    with pytest.raises(ConfigurationError, match="async with"):
        await pool.get_connection(ONE)
    async with pool:
        with pytest.raises(ConfigurationError):
            await pool.get_connection("http://")
        stub = await stub_of(pool)
        with pytest.raises(ConfigurationError, match="once"):
            await pool.__aenter__()
    with pytest.raises(NetworkError, match="the connection pool is closed"):
        await stub.unary(b"x")


async def test_closing_the_pool_fails_open_calls_and_closes_connections():
    service = Gated()
    failed = []
    with anyio.fail_after(HANG):
        async with anyio.create_task_group() as tasks:
            async with pooled(service) as (pool, _):
                stub = await stub_of(pool)

                async def call():
                    try:
                        await stub.unary(b"x")
                    except RpcError as error:
                        failed.append(error.status)

                tasks.start_soon(call)
                await until(lambda: service.under_way)
                [endpoint] = pool._endpoints.values()
                assert re.search(rf"{ONE}.*1 busy.*CircuitBreaker", repr(endpoint))
                assert repr(stub.channel).startswith(f"<PooledConnection {ONE} of <ConnectionPool ")
    assert failed == [Status.UNAVAILABLE]
    assert not endpoint.members[0].channel.subchannel._connections


async def yielding(call, proceed):
    await anyio.lowlevel.checkpoint()
    await proceed(call)


@pytest.mark.parametrize("interceptors", [[], [yielding]])
async def test_calls_that_are_created_together_are_spread_over_connections(interceptors):
    service, settings = Gated(), ServerSettings(max_concurrent_streams=2)
    async with pooled(service, settings=settings, interceptors=interceptors) as (pool, _):
        stub = await stub_of(pool)
        assert await stub.sum([b"1"]) == b"1"  # the pool now knows the server's limit

        async def finish(call):
            assert await call == b"x"

        async with anyio.create_task_group() as tasks:
            for call in [stub.unary(b"x") for _ in range(4)]:
                tasks.start_soon(finish, call)
            await until(lambda: service.under_way == 4)
            service.gate.set()
        assert [channel.tally.succeeded for channel in pool.channels] == [3, 2]


async def test_call_outlives_the_connection_that_existed_when_it_was_created(virtual_time):
    async with pooled(Gated()) as (pool, _):
        stub = await stub_of(pool)
        answered, unanswered = stub.sum([b"1"]), stub.unary(b"x", timeout=1)
        assert await pool.cleanup_idle_connections(0) == 1
        assert await answered == b"1"
        with pytest.raises(RpcError) as raised:
            await unanswered
        assert raised.value.status is Status.DEADLINE_EXCEEDED


async def test_call_that_starts_after_the_pool_has_closed_is_unavailable():
    async with pooled() as (pool, network):
        call = (await stub_of(pool)).unary(b"x")
    with pytest.raises(RpcError) as raised:
        await call
    assert (raised.value.status, network.connects) == (Status.UNAVAILABLE, [])


class Counting(Echo):
    """Counts its calls; those of ``b"wait"`` end with the test's gate."""

    gate: anyio.Event

    def __init__(self):
        self.calls = 0
        self.open = 0

    async def unary(self, request):
        self.calls += 1
        self.open += 1
        try:
            if request == b"wait":
                await self.gate.wait()
        finally:
            self.open -= 1
        return request


class Willing(TransactionServiceBase):
    """Takes every message, and counts."""

    def __init__(self):
        self.calls = 0

    async def send_transaction_message(self, request):
        self.calls += 1
        return TransactionMessageResponse(success=True)


@asynccontextmanager
async def addresses(*services, weights=(), **options):
    """Give the target that stands for a server of each of ``services``."""
    with anyio.fail_after(HANG):
        async with AsyncExitStack() as stack:
            found = []
            for number, service in enumerate(services):
                server = await stack.enter_async_context(Server([service], **options))
                [address] = await server.listen("127.0.0.1:0")
                found.append(f"{address};weight={weights[number]}" if weights else address)
            yield "static:" + ",".join(found)


async def ready(channel, number):
    """Wait until so many addresses of a channel are connected."""
    await until(lambda: sum(one.connection is not None for one in channel.transport.subchannels) == number)


async def warm(pool, target, number):
    """Return a stub whose endpoint has all its addresses connected."""
    stub = EchoStub(await pool.get_connection(target))
    await stub.unary(b"x")
    [channel] = pool.channels
    await ready(channel, number)
    return stub


async def test_pool_sends_all_calls_to_the_first_address_by_default():
    one, two = Counting(), Counting()
    async with addresses(one, two, codec=RawCodec()) as target, ConnectionPool(codec=RawCodec()) as pool:
        stub = EchoStub(await pool.get_connection(target))
        for _ in range(20):
            await stub.unary(b"x")
        assert (one.calls, two.calls) == (20, 0)


async def test_pool_with_weighted_round_robin_follows_address_weights():
    one, two = Counting(), Counting()
    options = {"codec": RawCodec(), "balancing": WeightedRoundRobin()}
    async with addresses(one, two, weights=(3, 1), codec=RawCodec()) as target, ConnectionPool(**options) as pool:
        stub = await warm(pool, target, 2)
        one.calls = two.calls = 0
        for _ in range(80):
            await stub.unary(b"x")
        assert (one.calls, two.calls) == (pytest.approx(60, abs=2), pytest.approx(20, abs=2))
        assert (await pool.get_stats()).total_errors == 0


async def test_pool_with_least_request_spreads_open_calls_evenly():
    services = [Counting(), Counting()]
    Counting.gate = anyio.Event()
    options = {"codec": RawCodec(), "balancing": LeastRequest(choices=10)}
    async with addresses(*services, codec=RawCodec()) as target, ConnectionPool(**options) as pool:
        stub = await warm(pool, target, 2)
        async with anyio.create_task_group() as tasks:
            for number in range(1, 9):
                tasks.start_soon(stub.unary, b"wait")
                await until(lambda number=number: sum(service.open for service in services) == number)
                assert max(one.open for one in services) - min(one.open for one in services) <= 1
            Counting.gate.set()


async def test_transaction_sender_balances_over_the_addresses_of_a_node():
    class Several(StaticNodeResolver):
        async def resolve_node(self, node_id):
            return target

    one, two = Willing(), Willing()
    actor = AddressableReference("Account", StringKey("1"))
    resolver = Several([NodeInfo(NodeId("there"), "there", 1, NodeCapabilities(("Account",)))])
    async with (
        addresses(one, two) as target,
        GrpcTransactionMessageSender(HERE, resolver, TransportConfig(), balancing=RoundRobin()) as sender,
    ):
        await sender.send_message(actor, Commit(TransactionId.generate(HERE)))
        [channel] = sender.pool.channels
        await ready(channel, 2)
        one.calls = two.calls = 0
        for _ in range(20):
            await sender.send_message(actor, Commit(TransactionId.generate(HERE)))
        assert (one.calls, two.calls) == (10, 10)


def test_balancing_option_is_rejected_if_invalid_or_given_beside_a_pool():
    resolver = StaticNodeResolver([])
    for make in (ConnectionPool, lambda **options: GrpcTransactionMessageSender(HERE, resolver, **options)):
        with pytest.raises(ConfigurationError, match="balancing is 'round_robin'"):
            make(balancing="round_robin")
    with pytest.raises(ConfigurationError, match="not both"):
        GrpcTransactionMessageSender(HERE, resolver, pool=ConnectionPool(), balancing=RoundRobin())
    assert TransactionNode(HERE, resolver, balancing=RoundRobin()).sender.pool.balancing == RoundRobin()


def one(active, capacity=2, created=0.0, last_used=0.0):
    return Mock(active=active, pins=0, capacity=lambda: capacity, created=created, tally=CallStats(last_used))


def endpoint_of(connections, now, limit=3):
    config = TransportConfig(max_connections_per_endpoint=limit)
    endpoint = Endpoint("a:1", SimpleNamespace(clock=lambda: now, breaker=None, config=config))
    endpoint.members, endpoint.open = list(connections), lambda: "new"
    return endpoint


@pytest.mark.parametrize(
    ("active", "expected"),
    [
        ([], "new"),
        ([0], 0),
        ([1], 0),
        ([2], "new"),
        ([2, 1], 1),
        ([1, 0], 0),
        ([2, 2], "new"),
        ([2, 3, 2], 0),
        ([4, 3, 5], 1),
    ],
)
def test_call_gets_the_first_free_connection_then_a_new_one_then_the_least_loaded(active, expected):
    connections = [one(count) for count in active]
    assert endpoint_of(connections, 1.0).take() == (expected if expected == "new" else connections[expected])


def test_pool_opens_a_new_connection_if_the_existing_one_allows_no_streams():
    assert endpoint_of([one(0, capacity=0)], 1.0).take() == "new"


def test_new_connection_is_assumed_to_have_the_stream_limit_of_the_previous_one():
    assert endpoint_of([one(2), one(2, capacity=None)], 1.0).take() == "new"
    only = one(2, capacity=None)
    assert endpoint_of([only], 1.0).take() is only


def test_expired_connection_takes_no_calls_and_is_closed_once_idle():
    idle, busy, young = connections = [one(0), one(1), one(0, created=10.0)]
    assert endpoint_of(connections, MAX_AGE - 1, limit=1).take() is idle
    endpoint = endpoint_of(connections, MAX_AGE, limit=1)
    assert (endpoint.take(), endpoint.members) == (young, [busy, young])
    assert [member.close.call_count for member in connections] == [1, 0, 0]
    assert endpoint_of([busy], MAX_AGE, limit=1).take() == "new"


@pytest.mark.parametrize(("max_idle", "closed"), [(10.0, [1, 0, 0]), (0.0, [1, 0, 1])])
def test_pool_cleanup_closes_only_idle_connections(max_idle, closed):
    connections = [one(0, last_used=5.0), one(1, last_used=0.0), one(0, last_used=6.0)]
    assert endpoint_of(connections, 15.0).clean_up(max_idle) == sum(closed)
    assert [member.close.call_count for member in connections] == closed


def test_call_latency_is_an_exponential_moving_average():
    tally = CallStats()
    assert tally.latency == 0
    for seconds in (1.0, 2.0, None, 0.0):
        tally.begun(1.0)
        tally.ended(Status.UNAVAILABLE if seconds is None else Status.OK, 2.0, seconds)
    assert tally.latency == pytest.approx((1.0 * 0.9 + 2.0 * 0.1) * 0.9)
    assert (tally.started, tally.errors, tally.last_used) == (4, 1, 2.0)


def test_call_stats_count_abandoned_calls_as_failed_but_not_as_errors():
    tally = CallStats()
    for status in (None, Status.CANCELLED, Status.INTERNAL, Status.OK):
        tally.begun()
        tally.ended(status)
    assert (tally.started, tally.succeeded, tally.failed, tally.left, tally.errors) == (4, 1, 3, 2, 1)


def test_endpoint_error_rate_covers_the_last_minute():
    traffic, size = EndpointTraffic(), ByteCount()
    assert traffic.error_rate(5.0) == 0
    for now, failed in ((0.0, True), (12.0, False), (31.0, True), (39.0, False)):
        traffic.count(size, now, failed=failed)
    assert [traffic.error_rate(now) for now in (39.0, 59.0, 60.0, 70.0, 89.0, 90.0)] == [0.5, 0.5, 1 / 3, 0.5, 0.5, 0]
    for now in range(1_000, 100_000, 10):
        traffic.count(size, now, failed=False)
    assert traffic.error_rate(100_000.0) == 0


@pytest.mark.once
@pytest.mark.parametrize("name", ["tls", "interceptors", "breaker"])
def test_assignment_of_a_pool_argument_raises_and_names_the_constructor(name):
    with pytest.raises(AttributeError, match=rf"use ConnectionPool\({name}="):
        setattr(ConnectionPool(), name, None)
