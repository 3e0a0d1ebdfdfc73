"""Every panel and alert has data: a real Prometheus, and a program in which all goes on that they are for."""

import json
import re
from pathlib import Path

import anyio
import pytest

from orbit_net.telemetry.prometheus import metrics_server
from support.etcd_server import free_ports
from support.everything_observed import go_on
from support.patience import HANG
from support.prometheus_server import needs_prometheus, prometheus
from support.promql import read_rules

pytestmark = [pytest.mark.anyio, pytest.mark.stress, needs_prometheus]

FOLDER = Path(__file__).parents[2] / "docs" / "deploy"
ALERTS = FOLDER / "alerts.yml"
NOTHING = {"Longest doubt", "Recoveries", "Tried again: transparent"}
"""What does not happen there: nodes that are restarted, and streams that a server has not seen."""


def questions():
    """Return what each alert compares with a number."""
    rules = [rule for group in read_rules(ALERTS.read_text("utf-8"))["groups"] for rule in group["rules"]]
    compared = re.compile(r" (==|>) [\d.]+$")
    return {rule["alert"]: compared.sub("", rule["expr"]) for rule in rules if "alert" in rule}


def queries():
    """Return the queries of all panels, with whatever may be chosen."""
    return {
        f"{panel['title']}: {target['legendFormat']}": re.sub(
            r"\$\w+", ".*", target["expr"].replace("$__rate_interval", "10s")
        )
        for path in (FOLDER / "dashboards").glob("*.json")
        for panel in json.loads(path.read_text("utf-8"))["panels"]
        for target in panel.get("targets", ())
    }


@pytest.mark.parametrize("anyio_backend", ["asyncio"])  # what is exported does not depend on the loop
async def test_every_panel_and_alert_has_data(tmp_path):
    """Each query of each dashboard, and of each rule, has an answer before long."""
    left = queries() | questions()
    async with metrics_server("127.0.0.1:0") as page, anyio.create_task_group() as tasks:
        tasks.start_soon(go_on)
        with prometheus(tmp_path, free_ports(1)[0], list(page.addresses), [ALERTS]) as server:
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
