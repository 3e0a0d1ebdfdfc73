"""Metrics and traces together, under random call failures."""

import logging
from contextlib import suppress
from random import Random

import anyio
import pytest
from anyio.lowlevel import checkpoint
from grpclib.exceptions import GRPCError
from opentelemetry.sdk.metrics import MeterProvider

from orbit_net.client import BackoffPolicy, ChannelSettings
from orbit_net.status import Status
from orbit_net.telemetry import Metrics
from orbit_net.telemetry.opentelemetry import Measurements
from support.echo import Echo
from support.memory import in_memory
from support.metric_values import counted
from support.settle import until
from support.spans import recorded

pytestmark = pytest.mark.anyio

CALLS = 80
_POLICY = {"maxAttempts": 3, "initialBackoff": "0.001s", "maxBackoff": "0.002s", "backoffMultiplier": 1}
CONFIG = {
    "methodConfig": [
        {
            "name": [{"service": "test.Echo", "method": "Unary"}],
            "retryPolicy": {**_POLICY, "retryableStatusCodes": ["UNAVAILABLE"]},
        },
        {
            "name": [{"service": "test.Echo", "method": "Sum"}],
            "hedgingPolicy": {"maxAttempts": 3, "hedgingDelay": "0.001s", "nonFatalStatusCodes": ["UNAVAILABLE"]},
        },
    ]
}


class Moody(Echo):
    """Waits, fails or answers as ``random`` has it."""

    def __init__(self, random):
        self._random = random

    async def unary(self, request):
        for _ in range(self._random.choice((0, 1, 20))):
            await checkpoint()
        if self._random.random() < 0.4:
            raise GRPCError(self._random.choice((Status.UNAVAILABLE, Status.NOT_FOUND)), "a mood")
        return request

    async def sum(self, requests):
        return await self.unary(await super().sum(requests))


async def _call(stub, random):
    """Make a call, and give it up now and then."""
    with anyio.CancelScope() as scope, suppress(GRPCError):
        async with anyio.create_task_group() as tasks:
            tasks.start_soon(_cancel, scope, random.choice((1, 10, 1_000_000, 1_000_000)))
            with suppress(GRPCError):
                if random.random() < 0.5:
                    await stub.unary(b"x", timeout=random.choice((None, None, 0, 0.002)))
                else:
                    await stub.sum([b"1", b"2"])
            tasks.cancel_scope.cancel()


async def _cancel(scope, patience):
    for _ in range(patience):
        await checkpoint()
    scope.cancel()


async def _cut(channel, random):
    for _ in range(4):
        for _ in range(random.randrange(200)):
            await checkpoint()
        for connection in channel.subchannel.connections:
            connection.close("cut by the test")


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(4))
async def test_metrics_and_spans_agree_under_random_call_failures(seed, caplog):
    print("seed", seed)
    random, settings = Random(seed), ChannelSettings(backoff=BackoffPolicy(initial=0.001, maximum=0.002))
    caplog.set_level(logging.ERROR)
    async with in_memory(Moody(random), channel_settings=settings, service_config=CONFIG) as (_, channel, stub):
        with recorded() as (_, finished), Metrics() as metrics, Measurements(MeterProvider()):
            async with anyio.create_task_group() as tasks:
                tasks.start_soon(_cut, channel, random)
                for _ in range(CALLS):
                    tasks.start_soon(_call, stub, Random(random.random()))
            await until(
                lambda: _total(metrics, "grpc.server.call.started") == _total(metrics, "grpc.server.call.duration")
            )
            spans = [span.name.partition(".")[0] for span in finished()]
    assert [record for record in caplog.records if record.name == "orbit_net.observe"] == []
    attempts = _total(metrics, "grpc.client.attempt.started")
    assert attempts == _total(metrics, "grpc.client.attempt.duration") == spans.count("Attempt")
    assert _total(metrics, "grpc.client.call.duration") == spans.count("Sent") > CALLS / 2
    assert _total(metrics, "grpc.client.call.retries") + _total(metrics, "grpc.client.call.hedges") > 0


def _total(metrics, name):
    return sum(value[0] if isinstance(value, tuple) else value for value in counted(metrics, name).values())
