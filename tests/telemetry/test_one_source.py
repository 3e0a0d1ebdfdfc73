"""Pools, channelz and metrics tell the same numbers of the same calls."""

from contextlib import nullcontext
from math import inf

import pytest
from grpclib.exceptions import GRPCError

from orbit_net._base.observe.histogram import SIZES
from orbit_net.channelz import ChannelzRegistry
from orbit_net.client import ConnectionPool
from orbit_net.errors import RpcError
from orbit_net.server import Server
from orbit_net.status import Status
from orbit_net.telemetry import Metrics
from support.counted import counted
from support.echo import Echo, EchoStub, RawCodec

pytestmark = pytest.mark.anyio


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
async def test_one_source(observe):
    """Whoever is asked, and whether or not somebody observes: calls, errors and sizes are those of the pool."""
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
