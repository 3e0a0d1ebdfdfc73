"""A pool during and after an outage: the half-open circuit breaker, statistics and logs. In virtual time."""

import logging
from contextlib import asynccontextmanager
from types import SimpleNamespace

import anyio
import pytest

from orbit_net.client import BreakerPolicy, BreakerState, ConnectionPool, RoundRobin, TransportConfig
from orbit_net.directory import StaticNodeResolver
from orbit_net.errors import ConnectError, NetworkError, OrbitTimeout, RpcError
from orbit_net.model import AddressableReference, NodeCapabilities, NodeId, NodeInfo, StringKey
from orbit_net.server import Server, current_call
from orbit_net.status import Status
from orbit_net.testing import MemoryNetwork
from orbit_net.transactions import (
    GrpcTransactionMessageSender,
    ParticipantRegistry,
    Prepare,
    TransactionId,
    TransactionOperation,
    TransactionService,
    TransactionVote,
)
from support.breakable_link import BreakableLink
from support.echo import Echo, EchoStub, RawCodec

pytestmark = [pytest.mark.anyio, pytest.mark.usefixtures("virtual_time")]

PEER = "peer:1"
ISOLATION = BreakerPolicy().isolation
ONCE = TransportConfig(retry_attempts=0)


class Sleeper(Echo):
    """Sleeps for as many seconds as the request says. ``starts`` has the time of each call."""

    def __init__(self):
        self.starts = []

    async def unary(self, request):
        self.starts.append(anyio.current_time())
        if request == b"cancel":
            current_call().abort(Status.CANCELLED)
        if request == b"down":
            current_call().abort(Status.UNAVAILABLE, "Ada's shard is\ndown")
        await anyio.sleep(float(request))
        return request

    async def count(self, request):
        await anyio.sleep_forever()
        yield request


@asynccontextmanager
async def pooled(service=None, config=ONCE, **options):
    """Give a pool, and the ``link`` that its next connection to the peer takes."""
    site = SimpleNamespace(service=service or Sleeper())
    options["codec"] = RawCodec() if service is None else None
    async with Server([site.service], codec=options["codec"]) as server, anyio.create_task_group() as site.tasks:
        site.network = MemoryNetwork(site.tasks)
        site.network.serve(PEER, server.serve_stream)
        site.link = BreakableLink(site.network.connect)
        async with ConnectionPool(config, connector=lambda target: site.link.connect(target), **options) as site.pool:
            site.stub = EchoStub(await site.pool.get_connection(PEER))
            yield site
        site.tasks.cancel_scope.cancel()


async def together(number, call, *arguments, **options):
    """Make concurrent calls. Return the seconds that each success took, and those of the failures."""
    succeeded, failed, began = [], [], anyio.current_time()

    async def one():
        try:
            await call(*arguments, **options)
        except (NetworkError, OrbitTimeout):
            failed.append(anyio.current_time() - began)
        else:
            succeeded.append(anyio.current_time() - began)

    async with anyio.create_task_group() as tasks:
        for _ in range(number):
            tasks.start_soon(one)
    return succeeded, failed


async def state(site):
    return (await site.pool.get_stats()).endpoints[PEER].breaker


async def restart(site, *, wait=ISOLATION + 1):
    await site.link.sever()
    await together(5, site.stub.unary, b"0")
    assert await state(site) is BreakerState.OPEN
    site.link.restore()
    await anyio.sleep(wait)


# --- a peer that is back -----------------------------------------------------------------------------


@pytest.mark.parametrize("balancing", [None, RoundRobin()])
async def test_calls_beside_a_probe_wait_and_start_gradually(balancing):
    async with pooled(balancing=balancing) as site:
        await restart(site)
        began = anyio.current_time()
        _, failed = await together(20, site.stub.unary, b"0.1", retry=False)
        assert failed == []
        assert [sum(start < began + end for start in site.service.starts) for end in (0.05, 0.15)] == [1, 3]
        assert await state(site) is BreakerState.CLOSED


@pytest.mark.parametrize("probe", ["hung call", "silent stream", "unread stream", "cancelled call"])
@pytest.mark.slow(all_loops=True)
async def test_probe_without_a_result_delays_the_other_calls_only_briefly(probe):
    async def run_probe():
        with anyio.move_on_after(0.1 if probe == "cancelled call" else 20):
            if probe == "unread stream":
                async with site.stub.chat() as call:
                    await call.send_message(b"x")
                    await anyio.sleep_forever()
            await (anext(site.stub.count(b"")) if probe == "silent stream" else site.stub.unary(b"inf"))

    async with pooled() as site, anyio.create_task_group() as tasks:
        await restart(site)
        tasks.start_soon(run_probe)
        await anyio.sleep(0.01)
        assert (await together(10, site.stub.unary, b"0.01", timeout=0.5))[1] == []
        tasks.cancel_scope.cancel()


@pytest.mark.slow(all_loops=True)
async def test_calls_wait_for_probes_that_take_longer_than_the_isolation():
    async with pooled(breaker=BreakerPolicy(isolation=1)) as site:
        await restart(site)
        assert (await together(20, site.stub.unary, b"3"))[1] == []


async def test_calls_wait_for_the_connection_of_the_background_probe():
    async with pooled() as site:
        await restart(site, wait=ISOLATION - 0.1)
        site.link.silence()
        await anyio.sleep(0.1)

        async def restore():
            await anyio.sleep(0.4)
            site.link.restore()

        site.tasks.start_soon(restore)
        assert (await together(10, site.stub.unary, b"0"))[1] == []


async def test_timeouts_that_were_spent_beside_a_probe_do_not_reopen_the_circuit():
    async with pooled() as site:
        await restart(site)
        succeeded, failed = await together(10, site.stub.unary, b"0.1", timeout=0.15)
        assert (succeeded, failed) == (pytest.approx([0.1]), pytest.approx([0.15] * 9))
        assert await site.stub.unary(b"0") == b"0"


async def test_probe_replaces_a_connection_that_stays_silent():
    async with pooled(config=TransportConfig(retry_attempts=0, keep_alive_interval=None)) as site:
        await site.stub.unary(b"0")
        site.link.silence()
        await together(5, site.stub.unary, b"0", timeout=1)
        site.link = BreakableLink(site.network.connect)
        await anyio.sleep(ISOLATION + ONCE.connect_timeout + 1.5)
        assert (await together(5, site.stub.unary, b"0", timeout=1))[1] == []


# --- a peer that is down -----------------------------------------------------------------------------


async def test_failed_probe_rejects_the_calls_beside_it():
    async with pooled() as site:
        await restart(site)
        _, failed = await together(10, site.stub.unary, b"inf", timeout=0.1)
        assert (len(failed), await state(site)) == (10, BreakerState.OPEN)
        await anyio.sleep(ISOLATION + 1)
        await site.link.sever()
        assert (await together(10, site.stub.unary, b"0"))[1] == [0] * 10


@pytest.mark.parametrize("fault", ["refused", "black-holed", "frozen"])
@pytest.mark.slow(all_loops=True)
async def test_calls_fail_fast_throughout_an_outage(fault, caplog):
    caplog.set_level(logging.INFO)
    async with pooled() as site:
        if fault == "frozen":
            await site.stub.unary(b"0")
        await site.link.sever() if fault == "refused" else site.link.silence()
        await together(5, site.stub.unary, b"0", timeout=1)
        waits = []
        for _ in range(40):
            waits += (await together(1, site.stub.unary, b"0"))[1]
            await anyio.sleep(0.5)
    assert (len(waits), max(waits) <= 0.75, waits.count(0) >= 35) == (40, True, True)
    assert "reachable again" not in caplog.text


async def test_calls_are_rejected_once_the_probes_of_a_hung_server_have_stalled():
    async with pooled() as site, anyio.create_task_group() as tasks:
        await restart(site)
        tasks.start_soon(together, 5, site.stub.unary, b"inf")
        await anyio.sleep(ISOLATION + 0.1)
        tasks.start_soon(together, 1, site.stub.unary, b"inf")  # one more probe in each isolation
        await anyio.sleep(1)
        assert (await together(5, site.stub.unary, b"inf"))[1] == [0] * 5
        assert len(site.service.starts) == 6
        tasks.cancel_scope.cancel()


@pytest.mark.parametrize("timeout", [2, 5, 30])
async def test_calls_keep_failing_fast_while_all_handlers_hang(timeout):
    waits = []

    async def call():
        waits.extend((await together(1, site.stub.unary, b"inf", timeout=timeout))[1])

    async with pooled() as site:
        await together(5, site.stub.unary, b"inf", timeout=0.5)
        async with anyio.create_task_group() as tasks:
            for _ in range(100):
                tasks.start_soon(call)
                await anyio.sleep(0.1)
        assert waits.count(0) >= 90
        assert len(site.service.starts) <= 5 + 10


@pytest.mark.parametrize("seconds", [b"1", b"4"])
async def test_restarted_server_with_slow_handlers_gets_every_call(seconds):
    async with pooled() as site:
        await restart(site)
        async with anyio.create_task_group() as tasks:
            for _ in range(20):
                tasks.start_soon(together, 1, site.stub.unary, seconds)
                await anyio.sleep(0.1)
        assert len(site.service.starts) == 20


async def test_calls_fail_fast_after_probes_that_failed_slowly(monkeypatch):
    async def unary(self, request):
        await anyio.sleep(3)
        current_call().abort(Status.UNAVAILABLE)

    monkeypatch.setattr(Sleeper, "unary", unary)
    async with pooled() as site, anyio.create_task_group() as tasks:
        await restart(site)
        await together(3, site.stub.unary, b"")
        await anyio.sleep(ISOLATION + 1)
        tasks.start_soon(together, 3, site.stub.unary, b"")
        await anyio.sleep(1)
        assert (await together(5, site.stub.unary, b""))[1] == [0] * 5


async def test_calls_wait_again_once_a_slow_probe_has_succeeded():
    async with pooled() as site, anyio.create_task_group() as tasks:
        await together(5, site.stub.unary, b"inf", timeout=0.5)
        await anyio.sleep(ISOLATION + 1)
        tasks.start_soon(together, 3, site.stub.unary, b"1")
        await anyio.sleep(1.1)
        assert (await together(10, site.stub.unary, b"1"))[1] == []


# --- one hung actor ----------------------------------------------------------------------------------

HUNG, HEALTHY = (AddressableReference("Account", StringKey(key)) for key in ("hung", "healthy"))


class Account:
    def __init__(self, seconds):
        self.seconds = seconds

    async def prepare(self, transaction_id, operations, timeout):
        await anyio.sleep(self.seconds)
        return TransactionVote.yes()


@asynccontextmanager
async def sending():
    """Give a site, and a function that sends a Prepare to one actor."""
    registry, here = ParticipantRegistry(), NodeId("here")
    registry.add(HUNG, Account(float("inf")))
    registry.add(HEALTHY, Account(0))
    resolver = StaticNodeResolver([NodeInfo(NodeId("peer"), "peer", 1, NodeCapabilities(("Account",)))])

    async def prepare(actor):
        message = Prepare(TransactionId.new(here), [TransactionOperation("1", actor, "debit", 1)])
        await sender.send_message(actor, message, timeout=1)

    async with (
        pooled(TransactionService(NodeId("peer"), registry), TransportConfig()) as site,
        GrpcTransactionMessageSender(here, resolver, pool=site.pool) as sender,
    ):
        await prepare(HEALTHY)
        yield site, prepare


@pytest.mark.parametrize(("rounds", "number"), [(6, 1), (1, 6)], ids=["sequential", "concurrent"])
@pytest.mark.parametrize("is_frozen", [False, True], ids=["hung actor", "frozen node"])
@pytest.mark.slow(all_loops=True)
async def test_timeouts_of_an_actor_open_the_circuit_only_if_its_node_is_silent(rounds, number, is_frozen):
    async with sending() as (site, prepare):
        if is_frozen:
            site.link.silence()
        for _ in range(rounds):
            assert len((await together(number, prepare, HUNG))[1]) == number
        assert await together(1, prepare, HEALTHY) == (([], [0]) if is_frozen else ([0], []))


# --- statistics and logs -----------------------------------------------------------------------------


async def test_rejected_calls_are_errors_without_a_latency():
    async with pooled() as site:
        site.link.silence()
        await together(5, site.stub.unary, b"0", timeout=1)
        await together(10, site.stub.unary, b"0")
        with pytest.raises(ConnectError, match="DEADLINE_EXCEEDED"):
            await site.pool.get_connection(PEER)
        await anyio.sleep(ISOLATION + 0.1)
        assert min((await together(4, site.stub.unary, b"0"))[1]) > 0  # beside the background probe
        stats = await site.pool.get_stats()
    assert (stats.total_requests, stats.total_errors, stats.endpoints[PEER].error_rate) == (20, 20, 1)
    assert stats.average_latency_ms == pytest.approx(1_000)


async def test_call_that_the_server_cancels_is_an_error():
    async with pooled() as site:
        with pytest.raises(RpcError, match="CANCELLED"):
            await site.stub.unary(b"cancel")
        assert (await site.pool.get_stats()).total_errors == 1


async def test_total_connections_leaves_out_those_that_have_failed():
    async def total():
        await anyio.sleep(1)
        return (await site.pool.get_stats()).total_connections

    async with pooled() as site:
        assert await total() == 1  # as Orbit-RS's test of reuse expects
        await site.link.sever()
        await together(1, site.stub.unary, b"0")
        assert await total() == 0
        site.link.restore()
        await site.stub.unary(b"0")
        assert await total() == 1
        await site.network.cut()
        assert await total() == 0


@pytest.mark.slow(all_loops=True)
async def test_open_circuit_is_logged_with_its_cause_once_a_minute(caplog):
    caplog.set_level(logging.INFO)
    async with pooled() as site:
        await site.link.sever()
        await together(5, site.stub.unary, b"0")
        await anyio.sleep(90)
        site.link.restore()
        await anyio.sleep(ISOLATION + 1)
        await together(5, site.stub.unary, b"0")
    records = [record for record in caplog.records if "circuit breaker" in record.message]
    assert [record.levelname for record in records] == ["WARNING", "WARNING", "INFO"]
    assert all(record.peer == PEER for record in records)
    assert "severed" in records[0].message


async def test_closing_the_pool_does_not_open_a_circuit(caplog):
    async with anyio.create_task_group() as tasks, pooled() as site:
        tasks.start_soon(together, 5, site.stub.unary, b"inf")
        await anyio.sleep(1)
    assert caplog.records == []


async def test_breakers_warning_names_the_method_and_message_but_other_callers_get_neither(caplog):
    async with pooled() as site:
        for _ in range(BreakerPolicy().failures):
            with pytest.raises(RpcError, match="shard"):
                await site.stub.unary(b"down")
        with pytest.raises(RpcError, match=r"the last one: a call ended with UNAVAILABLE$"):
            await site.stub.unary(b"0")
    assert """a call ended with UNAVAILABLE (/test.Echo/Unary: "Ada's shard is\\ndown")""" in caplog.text
