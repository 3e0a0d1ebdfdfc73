"""Streams in a connection pool: the queue of waiting calls, and what the circuit breaker makes of long calls."""

import logging
from contextlib import AsyncExitStack, aclosing, asynccontextmanager
from random import Random

import anyio
import pytest

from orbit_net._rpc.client.pool.endpoint import MAX_AGE
from orbit_net.client import (
    BreakerPolicy,
    BreakerState,
    ConnectionPool,
    HedgingPolicy,
    LeastRequest,
    MethodConfig,
    RingHash,
    RoundRobin,
    ServiceConfig,
    TransportConfig,
)
from orbit_net.errors import RpcError
from orbit_net.server import Server, ServerSettings, current_call
from orbit_net.status import Status
from orbit_net.testing import MemoryNetwork, VirtualClock
from support.echo import Echo, EchoStub, RawCodec
from support.held_streams import held
from support.memory import HANG
from support.settle import turns, until

pytestmark = pytest.mark.anyio

NODE = "node:1"


class Site:
    """A pool with one endpoint in memory, and the calls that are held open on it."""

    def __init__(self, server, network, pool, stub, calls):
        self.server, self.network, self.pool, self.stub, self.calls = server, network, pool, stub, calls

    async def stats(self):
        return (await self.pool.get_stats()).endpoints[NODE]

    async def counts(self):
        """Return the active and the total calls of each connection."""
        return [(each.active, each.requests) for each in (await self.stats()).connections]


@asynccontextmanager
async def pooled(streams, connections, service=None, *, config=None, **options):
    config = TransportConfig(max_connections_per_endpoint=connections, **{"retry_attempts": 0} | (config or {}))
    settings = ServerSettings(max_concurrent_streams=streams)
    with anyio.fail_after(HANG):
        async with (
            Server([service or Echo()], codec=RawCodec(), settings=settings) as server,
            anyio.create_task_group() as tasks,
        ):
            network = MemoryNetwork(tasks)
            network.serve(NODE, server.serve_stream)
            async with ConnectionPool(config, codec=RawCodec(), connector=network.connect, **options) as pool:
                stub = EchoStub(await pool.get_connection(NODE))
                async with held(stub) as calls:
                    yield Site(server, network, pool, stub, calls)
            server.close()


async def test_cold_pool_spreads_its_calls_when_it_learns_the_stream_limit():
    async with pooled(3, 10) as site:
        site.calls.open_together(11)
        await site.calls.running(11)
        assert sorted(await site.counts()) == [(2, 2), (3, 3), (3, 3), (3, 3)]
        assert ((await site.stats()).total_requests, len(site.network.connects)) == (11, 4)
        site.calls.end(*range(11))
        await site.calls.running(0)
        assert await site.pool.cleanup_idle_connections(0) == 4


async def test_oldest_waiting_call_takes_the_next_free_stream_of_any_connection():
    async with pooled(1, 2) as site:
        calls = site.calls
        await calls.open(2)
        await calls.running(2)
        await calls.open(5)
        calls.end(3)  # while it waits
        for ended, started in ((1, 2), (2, 4), (4, 5), (0, 6)):
            calls.end(ended)
            await until(lambda started=started: calls.started[-1] == started)
        assert [active for active, _ in await site.counts()] == [1, 1]
        assert sum(total for _, total in await site.counts()) == 7


async def test_waiting_calls_start_when_the_server_raises_its_limit():
    async with pooled(1, 2) as site:
        await site.calls.open(4)
        await site.calls.running(2)
        connection = site.server.connections[1]
        connection.wire.state.exempt(1)  # announces a limit of 3
        connection.wake_writer()
        await site.calls.running(4)


@pytest.mark.parametrize("connections", [1, 2])
@pytest.mark.parametrize("how", ["drain", "abort"])
async def test_waiting_calls_get_the_replacement_of_a_connection_that_drains_or_is_lost(how, connections):
    async with pooled(2, connections) as site:
        await site.calls.open(2 * connections + 3)
        await site.calls.running(2 * connections)
        getattr(site.server.connections[0], how)()
        await until(lambda: len(site.calls.started) == 2 * connections + 2)
        assert sorted(site.calls.started) == list(range(2 * connections + 2))
        assert (len(site.calls.errors), len(site.pool.channels)) == (0 if how == "drain" else 2, connections)


async def test_waiting_calls_fail_when_no_connection_is_left_unless_they_wait_for_ready():
    async with pooled(1, 2, config={"retry_backoff_initial": 0.001}, breaker=None) as site:
        await site.calls.open(3)
        await site.calls.open(1, wait_for_ready=True)
        await site.calls.running(2)
        site.network.down.add(NODE)
        await site.network.cut()
        await until(lambda: sorted(site.calls.errors) == [0, 1, 2])
        site.network.down.clear()
        await until(lambda: 3 in site.calls.peers)


@pytest.mark.usefixtures("virtual_time")
async def test_calls_wait_for_the_working_connection_while_another_cannot_be_opened():
    async with pooled(1, 2, config={"retry_backoff_initial": 1}) as site:
        await site.calls.open(1)
        await site.calls.running(1)
        site.network.down.add(NODE)
        await site.calls.open(2)
        await anyio.sleep(0.5)
        assert (site.calls.errors, len(site.network.connects)) == ({}, 2)
        site.calls.end(0)
        await until(lambda: site.calls.started == [0, 1])
        site.network.down.clear()
        await anyio.sleep(1)
        await site.calls.running(2)


async def test_waiting_call_does_not_start_on_an_expired_connection():
    clock = VirtualClock(0.0)
    async with pooled(1, 1, clock=clock) as site:
        await site.calls.open(2)
        await site.calls.running(1)
        clock.now += MAX_AGE
        site.calls.end(0)
        await until(lambda: 1 in site.calls.peers)
        assert len(site.network.connects) == 2


async def test_closing_the_pool_fails_its_waiting_calls():
    async with pooled(1, 2, config={"retry_attempts": 3}) as site:
        await site.calls.open(5)
        await site.calls.running(2)
        await site.pool.aclose()
        await until(lambda: len(site.calls.errors) == 5)
        assert {error.status for error in site.calls.errors.values()} == {Status.UNAVAILABLE}


class Flaky(Echo):
    """The first attempt of a unary call fails when ``gate`` is set."""

    def __init__(self):
        self.gate, self.attempts = anyio.Event(), 0

    async def unary(self, request):
        self.attempts += 1
        if not current_call().previous_attempts:
            await self.gate.wait()
            current_call().abort(Status.UNAVAILABLE)
        return request


@pytest.mark.usefixtures("virtual_time")
async def test_call_that_has_moved_is_still_retried_after_a_cleanup():
    service = Flaky()
    async with pooled(1, 2, service, config={"retry_attempts": 1}) as site, anyio.create_task_group() as tasks:
        await site.calls.open(2)
        await site.calls.running(2)
        tasks.start_soon(site.stub.with_options(retry=True).unary, b"x")
        await turns(10)
        assert await site.counts() == [(2, 2), (1, 1)]
        site.calls.end(1)
        await until(lambda: service.attempts)
        site.calls.end(0)
        await site.calls.running(0)
        await site.pool.cleanup_idle_connections(0)
        service.gate.set()
        await until(lambda: service.attempts == 2)


@pytest.mark.usefixtures("virtual_time")
async def test_hedged_attempt_gets_another_connection_and_the_call_counts_once():
    async with pooled(1, 2, Flaky()) as site:
        hedging = HedgingPolicy(max_attempts=2, hedging_delay=0.1)
        site.pool.channels[0].service_config = ServiceConfig(methods=(MethodConfig(hedging=hedging),))
        assert await site.stub.unary(b"x") == b"x"
        assert await site.counts() == [(0, 0), (0, 1)]
        assert await site.pool.cleanup_idle_connections(0) == 2


@pytest.mark.slow
@pytest.mark.parametrize(
    "balancing", [None, RoundRobin(), LeastRequest(), RingHash()], ids=lambda one: type(one).__name__
)
async def test_pool_runs_all_calls_on_an_endpoint_with_several_addresses(balancing):
    async with AsyncExitStack() as stack:
        addresses = []
        for limit in (1, 3):
            server = Server([Echo()], codec=RawCodec(), settings=ServerSettings(max_concurrent_streams=limit))
            addresses += await (await stack.enter_async_context(server)).listen("127.0.0.1:0")
        pool = await stack.enter_async_context(ConnectionPool(codec=RawCodec(), balancing=balancing))
        for order in (addresses, addresses[::-1]):  # the key's address is the first in only one of them
            async with held(EchoStub(await pool.get_connection("static:" + ",".join(order)))) as calls:
                calls.open_together(5, hash_key="one")
                await calls.running(5)
                await calls.open(4, hash_key="one")
                await calls.running(9)


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(5))
async def test_no_call_waits_while_the_pool_has_a_free_stream(seed):
    random, wanted, number = Random(seed), set(), 0
    async with pooled(2, 3, breaker=None) as site:
        calls = site.calls
        for _ in range(40):
            if random.random() < 0.4 or not wanted:
                count = random.randint(1, 4)
                calls.open_together(count)
                wanted.update(range(number, number + count))
                number += count
            else:
                wanted.remove(ended := random.choice(sorted(wanted)))
                calls.end(ended)
            await until(lambda: set(calls.peers) <= wanted and len(calls.peers) == min(len(wanted), 6))
        calls.end(*wanted)
        await until(lambda: "Requests: 0 active" in repr(site.pool))
        assert sum(total for _, total in await site.counts()) == (await site.stats()).total_requests
        assert await site.pool.cleanup_idle_connections(0) == 3


@pytest.mark.parametrize(("config", "timeout"), [({}, 1), ({"request_timeout": 0.5, "retry_attempts": 2}, None)])
@pytest.mark.usefixtures("virtual_time")
async def test_pooled_call_that_times_out_in_the_queue_names_the_limits(config, timeout, caplog):
    async with pooled(3, 2, config=config) as site:
        await site.calls.open(6)
        await site.calls.running(6)
        for _ in range(2):
            with pytest.raises(RpcError, match=r"limit of 3 .* 2 connections.*max_connections_per_endpoint") as raised:
                await site.stub.unary(b"x", timeout=timeout)
            assert raised.value.status is Status.DEADLINE_EXCEEDED
    [line] = [each for each in caplog.records if each.levelno >= logging.WARNING and "free stream" in each.message]
    assert line.peer == NODE


class Silent(Echo):
    """Sends the headers of a unary call and nothing else, and never responds to ``count``."""

    async def unary(self, request):
        await current_call().send_initial_metadata()
        await anyio.sleep_forever()

    async def count(self, request):
        await anyio.sleep_forever()
        yield request


@pytest.mark.parametrize("read", [True, False])
@pytest.mark.usefixtures("virtual_time")
async def test_answered_stream_that_ends_by_its_deadline_does_not_open_the_circuit(read):
    async with pooled(10, 1, breaker=BreakerPolicy(failures=1)) as site:
        with pytest.raises(RpcError) as raised:
            async with site.stub.chat(timeout=1) as call:
                await call.send_message(b"x")
                await (call.recv_message() if read else anyio.sleep(2))
                await call.recv_message()
        assert raised.value.status is Status.DEADLINE_EXCEEDED
        assert (await site.stats()).breaker is BreakerState.CLOSED


@pytest.mark.parametrize("kind", ["unanswered stream", "unary call with headers"])
@pytest.mark.usefixtures("virtual_time")
async def test_other_calls_that_end_by_their_deadline_open_the_circuit(kind):
    async with pooled(10, 1, Silent(), breaker=BreakerPolicy(failures=1)) as site:
        with pytest.raises(RpcError):
            await (anext(site.stub.count(b"", timeout=1)) if "stream" in kind else site.stub.unary(b"", timeout=1))
        assert (await site.stats()).breaker is BreakerState.OPEN


@pytest.mark.parametrize("read", [True, False])
async def test_answered_streams_close_a_half_open_circuit_while_they_run(read):
    clock, breaker = VirtualClock(0.0), BreakerPolicy(failures=1, isolation=100, probes=2)
    config = {"retry_backoff_initial": 0.001}
    async with pooled(10, 1, config=config, breaker=breaker, clock=clock) as site, AsyncExitStack() as stack:
        site.network.down.add(NODE)
        with pytest.raises(RpcError):
            await site.stub.unary(b"x")
        site.network.down.clear()
        clock.now += 100
        for _ in range(2):
            call = await stack.enter_async_context(aclosing(site.stub.chat(wait_for_ready=True)))
            await call.send_message(b"x")
            assert (await site.stats()).breaker is BreakerState.HALF_OPEN or call.arrived
            await (call.recv_message() if read else until(lambda call=call: call.arrived))
        assert (await site.stats()).breaker is BreakerState.CLOSED


@pytest.mark.usefixtures("virtual_time")
async def test_calls_that_time_out_in_the_queue_do_not_open_the_circuit():
    async with pooled(1, 1) as site:
        site.calls.open_together(1)
        await site.calls.running(1)
        for _ in range(6):
            with pytest.raises(RpcError, match="DEADLINE_EXCEEDED"):
                await site.stub.unary(b"", timeout=0.1)
        assert (await site.stats()).breaker is BreakerState.CLOSED
        site.calls.end(0)
