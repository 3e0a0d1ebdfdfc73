"""A small bank client that uses a connection pool through public names, under seeded faults and in virtual time.

It checks that every wait ends, that a cancellation propagates and leaks nothing, that a debit runs at most once, that
the statistics add up, and that all calls succeed once a fault is over.
"""

import asyncio
from collections import Counter
from contextlib import asynccontextmanager, suppress
from functools import partial
from itertools import count
from random import Random

import anyio
import pytest
from anyio.lowlevel import checkpoint

from orbit_net.client import BreakerPolicy, BreakerState, ConnectionPool, TransportConfig
from orbit_net.errors import NetworkError, OrbitTimeout
from orbit_net.server import Server
from orbit_net.testing import MemoryNetwork
from support.breakable_link import BreakableLink
from support.echo import Echo, EchoStub, RawCodec

pytestmark = [pytest.mark.anyio, pytest.mark.usefixtures("virtual_time")]

BANK = "bank:1"
CONFIG = TransportConfig(request_timeout=1, connect_timeout=2, retry_attempts=1)
POLICY = BreakerPolicy(failures=3, isolation=2)
RECOVERY = POLICY.isolation + CONFIG.connect_timeout
TIMEOUT = 3.0
INSTANT = 0.001
WORK = 0.01


class Bank(Echo):
    """Counts how often each debit has run. ``before_response`` is awaited after each."""

    def __init__(self):
        self.debits = Counter()
        self.before_response = checkpoint

    async def unary(self, request):
        if request.startswith(b"debit"):
            self.debits[request] += 1
        await anyio.sleep(WORK)
        await self.before_response()
        return request


# --- cancellation: each function runs ``operation()``, and cancels it when ``trigger()`` returns -------


async def by_scope(new_scope, operation, trigger):
    async def cancel():
        await trigger()
        scope.cancel()

    scope = new_scope()
    async with anyio.create_task_group() as tasks:
        tasks.start_soon(cancel)
        with scope:
            await operation()
        tasks.cancel_scope.cancel()


async def by_trio_scope(operation, trigger):
    import trio

    await by_scope(trio.CancelScope, operation, trigger)


async def by_task_cancel(operation, trigger):
    task = asyncio.create_task(operation())
    await trigger()
    was_running = task.cancel()
    with suppress(asyncio.CancelledError):
        await task
    assert task.cancelled() == was_running


async def by_asyncio_timeout(operation, trigger):
    async def expire():
        await trigger()
        limit.reschedule(0)

    with suppress(TimeoutError):
        async with asyncio.timeout(None) as limit:
            helper = asyncio.create_task(expire())
            try:
                await operation()
            finally:
                helper.cancel()
        assert not limit.expired()
    assert not asyncio.current_task().cancelling()


async def by_wait_for(operation, trigger):
    task = asyncio.create_task(operation())
    await trigger()
    with suppress(TimeoutError):
        await asyncio.wait_for(task, 0)
    assert task.done()


CANCELLERS = {
    "asyncio": [partial(by_scope, anyio.CancelScope), by_task_cancel, by_asyncio_timeout, by_wait_for],
    "trio": [partial(by_scope, anyio.CancelScope), by_trio_scope],
}


async def steps(number):
    for _ in range(number):
        await checkpoint()


async def cancel_promptly(canceller, operation, wait):
    """Cancel ``operation`` after ``wait()``, and check that it ends immediately. Return whether it was cut short."""
    triggered_at, has_finished = None, False

    async def trigger():
        nonlocal triggered_at
        await wait()
        triggered_at = anyio.current_time()

    async def run():
        nonlocal has_finished
        await operation()
        has_finished = True

    await canceller(run, trigger)
    assert triggered_at is None or anyio.current_time() - triggered_at < INSTANT
    return not has_finished


# --- the application ---------------------------------------------------------------------------------


class Client:
    """The application. ``results`` counts how its calls have ended."""

    def __init__(self, pool, connection, bank, link, network):
        self.pool = pool
        self.stub = EchoStub(connection).with_options(timeout=TIMEOUT)
        self.bank = bank
        self.link = link
        self.network = network
        self.results = Counter()
        self.operations = [self.read, self.debit, self.statement, self.upload, self.read_by_name]
        self._numbers = count()

    async def read(self):
        assert await self.stub.unary(b"read") == b"read"

    async def read_by_name(self):
        connection = await self.pool.get_connection(BANK)
        assert await EchoStub(connection).unary(b"read", timeout=TIMEOUT) == b"read"

    async def debit(self):
        request = b"debit %d" % next(self._numbers)
        await self.stub.unary(request, retry=False)
        assert self.bank.debits[request] == 1

    async def statement(self):
        async with self.stub.count(b"2") as lines:
            assert [line async for line in lines] == [b"0", b"1"]

    async def upload(self):
        assert await self.stub.sum([b"1", b"2"]) == b"3"

    async def run(self, operation):
        began, result = anyio.current_time(), "cancelled"
        try:
            await operation()
            result = "ok"
        except (NetworkError, OrbitTimeout):
            result = "failed"
        finally:
            self.results[result] += 1
        assert anyio.current_time() - began < TIMEOUT + INSTANT

    async def burst(self, number):
        """Make concurrent calls of all kinds, and return how many have failed."""
        before = self.results["failed"]
        async with anyio.create_task_group() as tasks:
            for index in range(number):
                tasks.start_soon(self.run, self.operations[index % len(self.operations)])
        return self.results["failed"] - before

    async def half_open(self):
        """Go through a restart of the bank, up to the moment before the first call after it."""
        await self.link.sever()
        await self.burst(POLICY.failures)
        self.link.restore()
        await anyio.sleep(POLICY.isolation + INSTANT)
        assert (await self.pool.get_stats()).endpoints[BANK].breaker is BreakerState.HALF_OPEN

    async def check(self):
        """Check the invariants, while no call is open."""
        stats, results = await self.pool.get_stats(), self.results
        endpoint = stats.endpoints[BANK]
        # A call that is cancelled may not have started, or may have just failed.
        assert results["ok"] + results["failed"] <= stats.total_requests <= results.total()
        assert results["failed"] <= stats.total_errors <= results["failed"] + results["cancelled"]
        assert (endpoint.total_requests, endpoint.total_errors) == (stats.total_requests, stats.total_errors)
        assert sum(endpoint.request_sizes.values()) == stats.total_requests
        assert not any(connection.active for connection in endpoint.connections)
        assert set(self.bank.debits.values()) <= {1}


@asynccontextmanager
async def banking():
    bank = Bank()
    with anyio.fail_after(3_000):
        async with Server([bank], codec=RawCodec()) as server, anyio.create_task_group() as tasks:
            network = MemoryNetwork(tasks)
            network.serve(BANK, server.serve_stream)
            link = BreakableLink(network.connect)
            options = {"breaker": POLICY, "codec": RawCodec(), "connector": link.connect, "random": Random(0)}
            async with ConnectionPool(CONFIG, **options) as pool:
                yield Client(pool, await pool.get_connection(BANK), bank, link, network)
            tasks.cancel_scope.cancel()


# --- faults: each lasts until ``repair`` -------------------------------------------------------------


async def pause(client):
    client.link.silence()


async def restart(client):
    await client.link.sever()


async def lose_responses(client):
    client.bank.before_response = client.network.cut


async def hang_handlers(client):
    client.bank.before_response = anyio.sleep_forever


async def clean_up(client):
    await client.pool.cleanup_idle_connections(0)


def repair(client):
    client.link.restore()
    client.bank.before_response = checkpoint


FAULTS = [pause, restart, lose_responses, hang_handlers, clean_up]


async def run_schedule(seed, cancellers):
    random = Random(seed)

    async def later(delay, action, *arguments):
        await anyio.sleep(delay)
        await action(*arguments)

    async def inject(fault, after, seconds):
        await steps(after)
        await fault(client)
        await anyio.sleep(seconds)
        repair(client)

    async with banking() as client:
        for fault in random.sample(FAULTS, len(FAULTS)):
            seconds = random.choice([0.05, 1.5, 4, 9])
            async with anyio.create_task_group() as tasks:
                tasks.start_soon(inject, fault, random.randrange(12), seconds)
                for start in (0, random.uniform(0, seconds), random.uniform(seconds, seconds + RECOVERY)):
                    tasks.start_soon(later, start, client.burst, random.randrange(3, 7))
                    for _ in range(2):
                        operation = partial(client.run, random.choice(client.operations))
                        wait = random.choice(
                            [partial(steps, random.randrange(15)), partial(anyio.sleep, random.random())]
                        )
                        tasks.start_soon(later, start, cancel_promptly, random.choice(cancellers), operation, wait)
            await client.check()
            await anyio.sleep(RECOVERY)
            assert await client.burst(10) == 0, f"after {fault.__name__} for {seconds} s"
            await client.check()
            stats = await client.pool.get_stats()
            assert (stats.total_connections, stats.endpoints[BANK].breaker) == (1, BreakerState.CLOSED)


@pytest.mark.slow(all_loops=True)
@pytest.mark.parametrize("seed", range(4))
async def test_pool_keeps_its_invariants_under_a_schedule_of_faults(seed, anyio_backend_name):
    await run_schedule(seed, CANCELLERS[anyio_backend_name])


@pytest.mark.slow(all_loops=True)
@pytest.mark.parametrize("state", ["unconnected", "half-open"])
async def test_call_that_is_cancelled_at_any_step_holds_up_no_other(state, anyio_backend_name):
    """On the half-open circuit, the cancelled call is the probe at first, and then one that waits beside it."""
    cancellers = CANCELLERS[anyio_backend_name]
    async with banking() as client:

        async def call_beside(after):
            await steps(after)
            await client.run(client.read)

        for canceller in cancellers:
            for step in count():
                await (client.half_open() if state == "half-open" else clean_up(client))
                began, failed = anyio.current_time(), client.results["failed"]
                async with anyio.create_task_group() as tasks:
                    tasks.start_soon(call_beside, 4)
                    was_cut = await cancel_promptly(
                        canceller, partial(client.run, client.statement), partial(steps, step)
                    )
                assert client.results["failed"] == failed
                assert anyio.current_time() - began < 2 * WORK + INSTANT
                await client.check()
                if not was_cut:
                    break
            assert step > 3


@pytest.mark.slow(all_loops=True)
async def test_close_that_is_cancelled_at_any_step_ends_the_calls_of_all_endpoints(anyio_backend_name):
    async def watch(stub):
        with pytest.raises(NetworkError):
            await anext(stub.count(b"1", wait_for_ready=True))

    for canceller in CANCELLERS[anyio_backend_name]:
        for step in range(1, 7):
            async with banking() as client, anyio.create_task_group() as tasks:
                await client.half_open()
                client.link.silence()
                for _ in range(2):  # the probe, and a call beside it
                    tasks.start_soon(watch, client.stub)
                tasks.start_soon(watch, EchoStub(await client.pool.get_connection("other:1")))
                await anyio.sleep(INSTANT)
                began = anyio.current_time()
                await canceller(client.pool.aclose, partial(steps, step))
                await client.pool.aclose()
            assert anyio.current_time() - began < TIMEOUT


@pytest.mark.parametrize("method", ["get_connection", "get_stats", "cleanup_idle_connections"])
async def test_cancellation_propagates_from_the_methods_of_the_pool(method):
    async with banking() as client:
        with anyio.CancelScope() as scope:
            scope.cancel()
            await getattr(client.pool, method)(*([BANK] if method == "get_connection" else []))
        assert scope.cancelled_caught
        await client.read()
