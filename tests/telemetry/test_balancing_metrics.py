"""Load balancing metrics."""

from contextlib import suppress

import pytest

from orbit_net.client import FailurePercentage, OutlierDetection, WeightedRoundRobin
from orbit_net.errors import RpcError
from orbit_net.orca import LoadMetrics, OrcaService
from orbit_net.telemetry import Metrics
from support.fleet import fleet, ready
from support.metric_values import counted
from support.settle import until

pytestmark = [pytest.mark.anyio, pytest.mark.once]

OUTLIERS = "grpc.lb.outlier_detection.ejections_"


async def test_weighted_round_robin_metrics_show_weights_once_backends_report():
    balancing = WeightedRoundRobin(blackout=0, update_period=0.1, out_of_band=True, report_period=0.05)
    metrics = {}

    def beside(service):
        mine = metrics[service.name] = LoadMetrics()
        return [OrcaService(mine, minimum_interval=0.01)]

    with Metrics() as told:
        async with fleet(2, server={"beside": beside}, balancing=balancing) as (_, channel, stub):
            channel.connect()
            await until(lambda: ready(channel) == 2)
            await stub.unary(b"x")
            labels = (channel.target,)
            await until(lambda: counted(told, "grpc.lb.wrr.rr_fallback").get(labels, 0) > 1)
            without = counted(told, "grpc.lb.wrr.endpoint_weight_not_yet_usable")[labels]
            number, total = counted(told, "grpc.lb.wrr.endpoint_weights")[labels]
            assert (without, total) == (number, 0)
            for mine in metrics.values():
                mine.set(application_utilization=0.5, qps=50)
            await until(lambda: counted(told, "grpc.lb.wrr.endpoint_weights")[labels][1] >= 300)
            number, total = counted(told, "grpc.lb.wrr.endpoint_weights")[labels]
            assert total % 100 == 0
            assert counted(told, "grpc.lb.wrr.endpoint_weight_stale")[labels] == 0


async def failing(channel, stub, servers, chosen):
    """Have one server fail until it is found out."""
    await stub.unary(b"x")
    await until(lambda: ready(channel) == len(servers.services))
    servers.services[chosen].failing = True


@pytest.mark.slow
async def test_outlier_ejection_is_counted_by_rule_and_cleared_on_channel_close():
    detection = OutlierDetection(
        interval=0.2, base_ejection=60, success_rate=None, failure_percentage=FailurePercentage(request_volume=5)
    )
    with Metrics() as told:
        async with fleet(10, balancing=detection) as (servers, channel, stub):
            await failing(channel, stub, servers, 4)
            while ready(channel) == 10:
                await _ask(stub)
            labels = (channel.target,)
            for name in ("active", "enforced_total", "enforced_failure_percentage", "detected_failure_percentage"):
                assert counted(told, OUTLIERS + name) == {labels: 1}, name
        assert counted(told, f"{OUTLIERS}active") == {labels: 0}
        assert counted(told, f"{OUTLIERS}enforced_success_rate") == {labels: 0}


@pytest.mark.slow
async def test_outlier_over_the_ejection_limit_is_counted_as_overflow():
    detection = OutlierDetection(
        interval=0.2,
        max_ejected_percent=0,
        success_rate=None,
        failure_percentage=FailurePercentage(request_volume=1, minimum_hosts=1),
    )
    with Metrics() as told:
        async with fleet(2, balancing=detection) as (servers, channel, stub):
            await failing(channel, stub, servers, 1)
            while not counted(told, f"{OUTLIERS}overflow"):
                await _ask(stub)
            found = counted(told, f"{OUTLIERS}detected_failure_percentage")
            assert found == counted(told, f"{OUTLIERS}overflow")
            assert counted(told, f"{OUTLIERS}enforced_total") == {(channel.target,): 0}


async def _ask(stub):
    with suppress(RpcError):
        await stub.unary(b"x")
