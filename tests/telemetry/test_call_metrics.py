"""Call metrics on both sides, and their agreement with pool statistics and channelz."""

from contextlib import asynccontextmanager, nullcontext
from math import inf

import anyio
import pytest
from grpclib.exceptions import GRPCError

from orbit_net._base.observe.histogram import SIZES
from orbit_net.channelz import ChannelzRegistry
from orbit_net.client import Channel, ConnectionPool
from orbit_net.errors import ConfigurationError, RpcError
from orbit_net.server import Server
from orbit_net.status import Status
from orbit_net.telemetry import Metrics
from support.delays import Delays, retrying
from support.echo import Echo, EchoStub, RawCodec, running
from support.metric_values import counted
from support.settle import until
from support.timeouts import HANG

pytestmark = pytest.mark.anyio


class Moody(Echo):
    """Refuses the first ``refusals`` calls, and keeps the first ``silences`` without an answer."""

    def __init__(self, refusals=0, silences=0):
        self.refusals = refusals
        self.silences = silences

    async def unary(self, request):
        if self.refusals:
            self.refusals -= 1
            raise GRPCError(Status.UNAVAILABLE, "not now")
        if self.silences:
            self.silences -= 1
            await anyio.sleep_forever()
        return request


@asynccontextmanager
async def moody(service_config, **moods):
    """Give a channel to a :class:`Moody` service, and its stub."""
    async with Server([Moody(**moods)], codec=RawCodec()) as server:
        [target] = await server.listen("127.0.0.1:0")
        async with Channel(target, codec=RawCodec(), service_config=service_config) as channel:
            yield channel, EchoStub(channel)


async def test_call_metrics_record_duration_and_bytes_on_client_and_server():
    """Each has its duration and its bytes, by method, target and status."""
    with Metrics() as metrics:
        async with running() as (server, _, stub):
            target = f"dns:///{server.addresses[0]}"
            for size in (10, 20):
                await stub.unary(b"x" * size)
            assert [message async for message in stub.count(b"3")] == [b"0", b"1", b"2"]
    unary, count = ("test.Echo/Unary", target), ("test.Echo/Count", target)
    assert counted(metrics, "grpc.client.attempt.started") == {unary: 2, count: 1}
    assert counted(metrics, "grpc.server.call.started") == {unary[:1]: 2, count[:1]: 1}
    for side, labels in (("client.attempt", 2), ("server.call", 1)):
        there, back = ("sent", "rcvd") if labels == 2 else ("rcvd", "sent")
        first, second = (*unary[:labels], "OK"), (*count[:labels], "OK")
        sizes = f"grpc.{side}.{{}}_total_compressed_message_size"
        assert counted(metrics, sizes.format(there)) == {first: (2, 30), second: (1, 1)}
        assert counted(metrics, sizes.format(back)) == {first: (2, 30), second: (1, 3)}
    for name in ("grpc.client.attempt.duration", "grpc.client.call.duration", "grpc.server.call.duration"):
        found = counted(metrics, name)
        assert {labels[0]: number for labels, (number, _) in found.items()} == {unary[0]: 2, count[0]: 1}
        assert all(0 < seconds < HANG for _, seconds in found.values())


async def test_open_call_counts_as_started_but_has_no_duration_yet():
    with Metrics() as metrics:
        async with running() as (_, _, stub):
            for number in (1, 2):
                async with stub.chat() as stream:
                    await stream.send_message(b"hi")
                    assert await stream.recv_message() == b"hi"
                    assert counted(metrics, "grpc.server.call.started") == {("test.Echo/Chat",): number}
                    ended = counted(metrics, "grpc.server.call.duration").get(("test.Echo/Chat", "OK"), (0, 0))
                    assert ended[0] == number - 1
                    await stream.end()
                await until(lambda: len(counted(metrics, "grpc.server.call.duration")) == 1)
    assert counted(metrics, "grpc.server.call.started") == {("test.Echo/Chat",): 2}


async def test_unknown_methods_share_the_metric_label_other():
    """Otherwise a client could create any number of series."""
    with Metrics() as metrics, Metrics(methods=lambda method: method.endswith("7")) as others:
        async with running() as (_, _, stub):
            for number in range(10):
                with pytest.raises(RpcError):
                    await stub._unary_unary(f"/made.Up/M{number}", b"", bytes)
    assert counted(metrics, "grpc.server.call.started") == {("other",): 10}
    assert list(counted(metrics, "grpc.server.call.duration")) == [("other", "UNIMPLEMENTED")]
    assert counted(others, "grpc.server.call.started") == {("other",): 9, ("made.Up/M7",): 1}


async def test_filtered_and_excess_targets_share_the_metric_label_other():
    with Metrics(targets=lambda target: "127" not in target) as metrics, Metrics(max_series=1) as few:
        async with running() as (_, _, stub):
            await stub.unary(b"")
            await stub.sum([b"1"])
    unary, total = ("test.Echo/Unary", "other"), ("test.Echo/Sum", "other")
    assert counted(metrics, "grpc.client.attempt.started") == {unary: 1, total: 1}
    assert [*counted(few, "grpc.client.attempt.started").values()] == [1, 1]
    assert ("other", "other", "OK") in counted(few, "grpc.client.call.duration")


async def test_retry_metrics_count_each_attempt_and_the_delay_between_them():
    with Metrics() as metrics:
        async with moody(retrying(), refusals=2) as (channel, stub), anyio.create_task_group() as tasks:
            delays = Delays(channel)
            tasks.start_soon(_end, delays, 2)
            assert await stub.unary(b"x") == b"x"
    ended = {labels[2]: number for labels, (number, _) in counted(metrics, "grpc.client.attempt.duration").items()}
    assert ended == {"UNAVAILABLE": 2, "OK": 1}
    assert [labels[2] for labels in counted(metrics, "grpc.client.call.duration")] == ["OK"]
    assert list(counted(metrics, "grpc.client.call.retries").values()) == [(1, 2)]
    [(number, waited)] = counted(metrics, "grpc.client.call.retry_delay").values()
    assert number == 1
    assert 0 < waited < HANG
    assert counted(metrics, "grpc.client.call.hedges") == counted(metrics, "grpc.client.call.transparent_retries") == {}


async def _end(delays, number):
    for count in range(1, number + 1):
        await until(lambda: len(delays.asked) == count)  # noqa: B023 - awaited before the next
        await delays.end()


async def test_hedged_attempt_is_counted_as_a_hedge_and_not_a_retry():
    policy = {"maxAttempts": 2, "hedgingDelay": "0.01s"}
    config = {"methodConfig": [{"name": [{"service": "test.Echo"}], "hedgingPolicy": policy}]}
    with Metrics() as metrics:
        async with moody(config, silences=1) as (_, stub):
            assert await stub.unary(b"x") == b"x"
    assert list(counted(metrics, "grpc.client.call.hedges").values()) == [(1, 1)]
    assert counted(metrics, "grpc.client.call.retries") == {}
    ended = {labels[2]: number for labels, (number, _) in counted(metrics, "grpc.client.attempt.duration").items()}
    assert ended == {"OK": 1, "CANCELLED": 1}


async def test_closed_metrics_keep_their_counts_and_resume_when_reopened():
    metrics = Metrics()
    async with running() as (_, _, stub):
        await stub.unary(b"")
        assert counted(metrics, "grpc.server.call.started") == {}
        for _ in range(2):
            with metrics:
                assert "open" in repr(metrics)
                await stub.unary(b"")
            await stub.unary(b"")
    assert counted(metrics, "grpc.server.call.started") == {("test.Echo/Unary",): 2}
    assert "closed" in repr(metrics)


def test_metrics_reject_a_max_series_of_zero():
    with pytest.raises(ConfigurationError, match="max_series"):
        Metrics(max_series=0)


class Choosy(Echo):
    """Refuses what is empty."""

    async def unary(self, request):
        if not request:
            raise GRPCError(Status.INTERNAL, "nothing")
        return request * 2


async def made(pool, target):
    """Make calls that succeed, one that fails, and one that is left."""
    stub = EchoStub(await pool.get_connection(target))
    for size in (10, 1_000, 2_000):
        await stub.unary(b"x" * size)
    with pytest.raises(RpcError):
        await stub.unary(b"")
    async with stub.chat() as call:
        await call.send_message(b"abc")
        assert await call.recv_message() == b"abc"
        await call.cancel()


@pytest.mark.parametrize("observe", [nullcontext, Metrics])
async def test_pool_stats_channelz_and_metrics_report_the_same_numbers(observe):
    async with Server([Choosy()], codec=RawCodec()) as server:
        [target] = await server.listen("127.0.0.1:0")
        async with ConnectionPool(codec=RawCodec()) as pool:
            registry = ChannelzRegistry()
            registry.add(pool)
            with observe() as metrics:
                await made(pool, target)
                stats = await pool.get_stats()
                [channel] = registry.channels
    endpoint = stats.endpoints[target]
    [connection] = endpoint.connections
    assert (stats.total_requests, stats.total_errors) == (5, 1)
    assert (endpoint.total_requests, endpoint.total_errors) == (connection.requests, connection.errors) == (5, 1)
    assert endpoint.error_rate == pytest.approx(1 / 5)
    assert (channel.tally.started, channel.tally.succeeded, channel.tally.failed) == (5, 3, 2)
    assert _known(endpoint.request_sizes) == {0: 1, 1024: 3, 2048: 1}
    assert _known(endpoint.response_sizes) == {0: 1, 1024: 2, 2048: 1, 4096: 1}
    assert list(endpoint.request_sizes) == [*SIZES, inf]
    if metrics is not None:
        calls = counted(metrics, "grpc.client.call.duration")
        assert sum(number for number, _ in calls.values()) == endpoint.total_requests
        failed = {labels[2] for labels in calls} - {"OK", "CANCELLED"}
        assert (failed, endpoint.total_errors) == ({"INTERNAL"}, 1)
        for way, sizes in (("sent", endpoint.request_sizes), ("rcvd", endpoint.response_sizes)):
            assert _by_bound(metrics, f"grpc.client.attempt.{way}_total_compressed_message_size") == [*sizes.values()]


def _known(sizes):
    return {bound: number for bound, number in sizes.items() if number}


def _by_bound(metrics, name):
    [readings] = [readings for instrument, readings in metrics.families() if instrument.name == name]
    return [sum(numbers) for numbers in zip(*(spread.counts for _, spread in readings), strict=True)]
