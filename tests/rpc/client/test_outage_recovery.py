"""Recovery time of channels and pools after a server outage, in virtual time."""

from contextlib import asynccontextmanager

import anyio
import pytest

import orbit_net._rpc.client.pool.endpoint as probe_module
from orbit_net.client import (
    BackoffPolicy,
    BreakerPolicy,
    BreakerState,
    Channel,
    ChannelSettings,
    ConnectionPool,
    RoundRobin,
    TransportConfig,
)
from orbit_net.errors import ConnectError, NetworkError, OrbitTimeout, RpcError
from orbit_net.server import Server
from orbit_net.status import Status
from orbit_net.testing import MemoryNetwork, virtual_time
from support.echo import Echo, EchoStub, RawCodec
from support.settle import until

pytestmark = pytest.mark.anyio

WHERE = "node1:50051"
SOON = 10.0
LENGTHS = [1.0, 120.0, 3_600.0]
DEFAULT = BreakerPolicy()


class Node:
    """A server that can be away: connections to it are refused then, or answered by nobody (``silent``)."""

    def __init__(self, network):
        self.network = network
        self.silent = False

    async def connect(self, target):
        if self.silent and target in self.network.down:
            self.network.connects.append(target)
            await anyio.sleep_forever()
        return await self.network.connect(target)

    async def leave(self, *, silent=False):
        self.silent = silent
        self.network.down.add(WHERE)
        await self.network.cut()

    def come_back(self):
        self.network.down.clear()


@asynccontextmanager
async def node(service=None):
    """Give a :class:`Node`, with time that passes at once."""
    async with (
        virtual_time(),
        Server([service or Echo()], codec=RawCodec()) as server,
        anyio.create_task_group() as tasks,
    ):
        network = MemoryNetwork(tasks)
        network.serve(WHERE, server.serve_stream)
        try:
            yield Node(network)
        finally:
            await network.close()
            tasks.cancel_scope.cancel()


@asynccontextmanager
async def pooled(node, config=None, **options):
    """Give a pool and a stub of it."""
    async with ConnectionPool(config, codec=RawCodec(), connector=node.connect, **options) as pool:
        yield pool, EchoStub(await pool.get_connection(WHERE))


async def calling(stub, seconds, *, pause=1.0):
    """Call again and again for so long; all fail, as calls to nobody do, and the last one is given up."""
    end = anyio.current_time() + seconds
    with anyio.CancelScope(deadline=end):
        while True:
            with pytest.raises((NetworkError, OrbitTimeout)):
                await stub.unary(b"x")
            await anyio.sleep(pause)


async def open_circuit(pool, stub):
    """Call until the node is left alone."""
    while (await pool.get_stats()).endpoints[WHERE].breaker is not BreakerState.OPEN:
        with pytest.raises((NetworkError, OrbitTimeout)):
            await stub.unary(b"x")


async def first_answer(stub, **options):
    """Call until there is an answer; return how many seconds that took."""
    began = anyio.current_time()
    while True:
        try:
            assert await stub.unary(b"x", **options) == b"x"
        except (NetworkError, OrbitTimeout):
            await anyio.sleep(0.25)
        else:
            return anyio.current_time() - began


@pytest.mark.slow
@pytest.mark.parametrize("silent", [False, True], ids=["refused", "silent"])
@pytest.mark.parametrize("breaker", [DEFAULT, None], ids=["breaker", "no breaker"])
@pytest.mark.parametrize("length", LENGTHS)
async def test_pooled_calls_succeed_within_ten_seconds_after_any_outage(length, breaker, silent):
    async with node() as there, pooled(there, breaker=breaker) as (pool, stub):
        assert await stub.unary(b"x") == b"x"
        await there.leave(silent=silent)
        await calling(stub, length, pause=max(0.2, length / 300))
        there.come_back()
        assert await first_answer(stub) <= SOON
        assert (await pool.get_stats()).total_connections == 1


@pytest.mark.parametrize("length", LENGTHS)
async def test_first_pooled_call_after_an_unnoticed_outage_succeeds(length):
    async with node() as there, pooled(there) as (_, stub):
        assert await stub.unary(b"x") == b"x"
        await there.leave()
        await anyio.sleep(length)
        there.come_back()
        assert await stub.unary(b"x") == b"x"


@pytest.mark.slow
@pytest.mark.parametrize("length", LENGTHS)
async def test_background_probe_reconnects_and_half_opens_the_circuit_breaker(length):
    async with node() as there, pooled(there) as (pool, stub):
        await there.leave()
        await calling(stub, length, pause=max(0.2, length / 300))
        await open_circuit(pool, stub)
        there.come_back()
        await anyio.sleep(DEFAULT.isolation + 0.5)
        assert (await pool.get_stats()).endpoints[WHERE].breaker is BreakerState.HALF_OPEN
        connects = len(there.network.connects)
        assert await stub.unary(b"x") == b"x"
        assert len(there.network.connects) == connects


@pytest.mark.slow
async def test_call_after_an_outage_reuses_the_connection_opened_by_the_circuit_breaker_probe():
    """A connection that has reached its age meanwhile is not made anew: the call would make another."""
    async with node() as there, pooled(there, breaker=BreakerPolicy(failures=1, isolation=20.0)) as (pool, stub):
        # What the pool has opened is closed at 600, and the next one is too old between two cleanups.
        await anyio.sleep(650)
        for _ in range(8):
            assert await stub.unary(b"x") == b"x"
            await anyio.sleep(448)
        await there.leave()
        await open_circuit(pool, stub)
        there.come_back()
        await anyio.sleep(20.5)
        connects = len(there.network.connects)
        assert await stub.unary(b"x") == b"x"
        assert len(there.network.connects) == connects


@pytest.mark.slow
async def test_circuit_breaker_probes_a_down_endpoint_periodically_until_it_is_long_unused():
    """Once in an isolation, and no more when nobody has called for a while: it may be gone for good."""
    assert probe_module.MAX_UNUSED == 600.0
    async with node() as there, pooled(there) as (pool, stub):
        await there.leave()
        await open_circuit(pool, stub)
        for _ in range(4):
            before = len(there.network.connects)
            await anyio.sleep(50)
            assert len(there.network.connects) - before == pytest.approx(50 / DEFAULT.isolation, abs=2)
        await anyio.sleep(probe_module.MAX_UNUSED)
        before = len(there.network.connects)
        await anyio.sleep(3_600)
        assert len(there.network.connects) == before
        there.come_back()
        assert await stub.unary(b"x") == b"x"


@pytest.mark.slow
async def test_circuit_breaker_stays_open_for_a_hung_server_until_it_responds_again():
    class Sick(Echo):
        well = False

        async def unary(self, request):
            if not self.well:
                await anyio.sleep_forever()
            return request

    service = Sick()
    config = TransportConfig(request_timeout=1.0, retry_attempts=0)
    async with node(service) as there, pooled(there, config) as (pool, stub):
        await calling(stub, 120.0)
        [connection] = (await pool.get_stats()).endpoints[WHERE].connections
        assert connection.requests < 5 + 120 / DEFAULT.isolation + 2
        service.well = True
        assert await first_answer(stub) <= SOON


@pytest.mark.parametrize("timeout", [0, -1.0])
async def test_already_expired_call_is_not_counted_by_the_circuit_breaker(timeout):
    async with node() as there, pooled(there, breaker=BreakerPolicy(failures=1, probes=1)) as (pool, stub):
        for _ in range(20):
            with pytest.raises(RpcError) as raised:
                await stub.unary(b"x", timeout=timeout)
            assert raised.value.status is Status.DEADLINE_EXCEEDED
        stats = await pool.get_stats()
        assert (stats.total_requests, stats.endpoints[WHERE].breaker) == (0, BreakerState.CLOSED)
        await there.leave()
        with pytest.raises(NetworkError):
            await stub.unary(b"x")
        there.come_back()
        await anyio.sleep(DEFAULT.isolation + 0.5)
        with pytest.raises(RpcError):
            await stub.unary(b"x", timeout=timeout)
        assert await stub.unary(b"x") == b"x"
        assert (await pool.get_stats()).endpoints[WHERE].breaker is BreakerState.CLOSED


# --- channels --------------------------------------------------------------------------------------

SLOW = BackoffPolicy(initial=100.0, multiplier=1.0, jitter=0.0)


def channel_to(there, backoff, **options):
    """Return a channel to the node."""
    connector = None if "dial" in options else lambda: there.connect(WHERE)
    target = options.pop("target", WHERE)
    settings = ChannelSettings(backoff=backoff)
    return Channel(target, codec=RawCodec(), connector=connector, settings=settings, **options)


async def fail(stub):
    """Make a call that fails."""
    with pytest.raises(NetworkError):
        await stub.unary(b"x")


async def test_call_cuts_connect_backoff_short_after_the_on_demand_delay():
    eager = BackoffPolicy(initial=100.0, multiplier=1.0, jitter=0.0, on_demand=20.0)
    for backoff, attempts in ((SLOW, 1), (eager, 2)):
        async with node() as there, channel_to(there, backoff) as channel:
            stub = EchoStub(channel)
            await there.leave()
            await fail(stub)
            there.come_back()
            await anyio.sleep(10.0)
            await fail(stub)
            assert len(there.network.connects) == 1
            await anyio.sleep(10.0)
            if attempts == 1:
                await fail(stub)
            else:
                assert await stub.unary(b"x") == b"x"
            assert len(there.network.connects) == attempts


@pytest.mark.parametrize("on_demand", [None, 0.0, 3.0])
async def test_wait_for_ready_call_connects_after_backoff_or_on_demand_delay(on_demand):
    backoff = BackoffPolicy(initial=10.0, multiplier=1.0, jitter=0.0, on_demand=on_demand)
    async with node() as there, channel_to(there, backoff) as channel:
        stub = EchoStub(channel)
        await there.leave()
        await fail(stub)
        there.come_back()
        began = anyio.current_time()
        assert await stub.with_options(wait_for_ready=True).unary(b"x", timeout=30) == b"x"
        assert anyio.current_time() - began == pytest.approx(10.0 if on_demand is None else on_demand, abs=0.9)


async def test_connect_now_skips_backoff_and_is_idempotent():
    async with node() as there, channel_to(there, SLOW) as channel:
        stub = EchoStub(channel)
        await there.leave()
        await fail(stub)
        there.come_back()
        channel.connect_now()
        channel.connect_now()
        assert await stub.unary(b"x") == b"x"
        channel.connect_now()
        assert len(there.network.connects) == 2


async def test_call_triggers_on_demand_reconnect_of_all_failing_backends():
    eager = BackoffPolicy(initial=100.0, multiplier=1.0, jitter=0.0, on_demand=0.0)
    async with node() as there:

        async def dial(address):
            return await there.connect(WHERE)

        options = {"target": "static:node1:1,node2:1", "dial": dial, "balancing": RoundRobin()}
        async with channel_to(there, eager, **options) as channel:
            stub = EchoStub(channel)
            await there.leave()
            await fail(stub)
            await until(lambda: len(there.network.connects) == 2)
            there.come_back()
            await fail(stub)
            await anyio.sleep(1.0)
            assert await stub.unary(b"x") == b"x"


async def test_pool_closes_while_probing_an_endpoint_with_an_open_circuit_breaker():
    async with node() as there:
        async with pooled(there, breaker=BreakerPolicy(failures=1)) as (pool, stub):
            await there.leave(silent=True)
            with pytest.raises(NetworkError):
                await stub.unary(b"x")
            with pytest.raises(ConnectError):
                await pool.get_connection(WHERE)
            await anyio.sleep(DEFAULT.isolation + 1.0)
        assert not pool.running
