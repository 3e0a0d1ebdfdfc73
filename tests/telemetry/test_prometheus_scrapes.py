"""A real Prometheus reads the page."""

import pytest

from orbit_net.telemetry.prometheus import metrics_server
from support.echo import running
from support.etcd_server import free_ports
from support.patience import HANG
from support.prometheus_server import eventually, needs_prometheus, prometheus

pytestmark = [pytest.mark.anyio, pytest.mark.once, needs_prometheus]


@pytest.mark.slow
async def test_it_is_scraped(tmp_path):
    """The target is up, says nothing that is refused, and queries find the calls."""
    async with metrics_server("127.0.0.1:0") as page, running() as (_, _, stub):
        for _ in range(5):
            await stub.unary(b"x")
        with prometheus(tmp_path, free_ports(1)[0], list(page.addresses)) as server:
            calls = await eventually(server.query, 'grpc_server_call_started_total{grpc_method="test.Echo/Unary"}')
            assert list(calls.values()) == [5]
            assert list((await eventually(server.query, "up")).values()) == [1]
            [target] = (await eventually(server.get, "targets"))["activeTargets"]
            assert (target["health"], target["lastError"]) == ("up", "")
            p99 = "histogram_quantile(0.99, sum by (le) (grpc_client_call_duration_seconds_bucket))"
            [seconds] = (await eventually(server.query, p99)).values()
            assert 0 < seconds < HANG
            described = await eventually(server.get, "metadata")
            assert described["grpc_client_call_duration_seconds"][0]["type"] == "histogram"
