"""A real Prometheus scrapes the metrics page, and has data for every panel and alert."""

import json
import re
from pathlib import Path

import anyio
import pytest

from orbit_net.telemetry.prometheus import metrics_server
from support.echo import running
from support.etcd_server import free_ports
from support.metrics_workload import go_on
from support.postgres_server import postgres
from support.prometheus_server import eventually, needs_prometheus, prometheus
from support.promql import read_rules
from support.timeouts import HANG

pytestmark = [pytest.mark.anyio, needs_prometheus]


@pytest.mark.once
@pytest.mark.release
async def test_real_prometheus_scrapes_and_queries_the_call_metrics(tmp_path):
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


FOLDER = Path(__file__).parents[2] / "docs" / "deploy"
ALERTS = FOLDER / "alerts.yml"
NOTHING = {"Recoveries", "Tried again: transparent"}
"""What does not happen there: nodes that are restarted, and streams that a server has not seen."""
INTERVAL = "10s"
"""Prometheus's default scrape timeout. The page shares its loop with the workload, and can take over a second."""


def questions():
    """Return what each alert compares with a number."""
    rules = [rule for group in read_rules(ALERTS.read_text("utf-8"))["groups"] for rule in group["rules"]]
    compared = re.compile(r" (==|>) [\d.]+$")
    return {rule["alert"]: compared.sub("", rule["expr"]) for rule in rules if "alert" in rule}


def queries():
    """Return the queries of all panels, with whatever may be chosen."""
    return {
        f"{panel['title']}: {target['legendFormat']}": re.sub(
            r"\$\w+", ".*", target["expr"].replace("$__rate_interval", "1m")
        )
        for path in (FOLDER / "dashboards").glob("*.json")
        for panel in json.loads(path.read_text("utf-8"))["panels"]
        for target in panel.get("targets", ())
    }


@pytest.fixture
def url():
    with postgres(fsync="off") as server:
        yield server.url("postgres")


@pytest.mark.stress
@pytest.mark.parametrize("anyio_backend", ["asyncio"])  # what is exported does not depend on the loop
async def test_every_dashboard_panel_and_alert_query_returns_data_from_prometheus(tmp_path, url):
    """Each query of each dashboard, and of each rule, has an answer before long."""
    left = queries() | questions()
    async with metrics_server("127.0.0.1:0") as page, anyio.create_task_group() as tasks:
        tasks.start_soon(go_on, url)
        with prometheus(tmp_path, free_ports(1)[0], list(page.addresses), [ALERTS], interval=INTERVAL) as server:
            with anyio.move_on_after(HANG):
                while any(not _is_empty(name) for name in left):
                    for name, query in list(left.items()):
                        if await anyio.to_thread.run_sync(server.query, query):
                            del left[name]
                    await anyio.sleep(0.5)
        tasks.cancel_scope.cancel()
    assert [name for name in left if not _is_empty(name)] == []


def _is_empty(name):
    return name in NOTHING or name.partition(":")[0] in NOTHING
