"""The alert rules, evaluated by promtool on what both kinds of node export in each fault."""

import anyio
import pytest

from orbit_net.telemetry.prometheus import metrics_server
from support.alerts import unexpected_alerts
from support.deployment import KINDS
from support.prometheus_server import needs_promtool
from support.scraping import scrape
from support.timeouts import HANG
from support.watched_nodes import watched_nodes

pytestmark = [pytest.mark.anyio, pytest.mark.release, needs_promtool]


@pytest.mark.parametrize("kind", KINDS)
async def test_each_fault_of_a_cluster_fires_exactly_its_alerts(kind, tmp_path, monkeypatch):
    async def fires(*alerts):
        """Wait until the running nodes' current values would fire these alerts, if they lasted."""
        deadline = anyio.current_time() + HANG
        while True:
            series = {}
            for name, samples in (await scrape(page.addresses[0])).items():
                for labels, value in samples.items():
                    if dict(labels).get("orbit_node", "").removeprefix("default:") in nodes.nodes:
                        selector = ", ".join(f'{label}="{text}"' for label, text in labels)
                        series[f'{name}{{job="shop", {selector}}}'] = f"{value}x40"
            complaint = await anyio.to_thread.run_sync(unexpected_alerts, series, alerts, tmp_path)
            if not complaint:
                return
            assert anyio.current_time() < deadline, complaint

    async with metrics_server("127.0.0.1:0") as page, watched_nodes(kind, tmp_path, monkeypatch) as nodes:
        await fires()
        await nodes.mailer("ann").send("invoice")
        await fires("OrbitRemindersFail")
        await nodes.mailer("ann").cancel("invoice")
        nodes.ahead[nodes.leader()] = 7_200
        await fires("OrbitClockOff")
        nodes.ahead.clear()
        await fires()
        first, second = nodes.followers()
        await nodes.stop(first)
        await fires("OrbitRaftVoterMissing")
        await nodes.stop(second)
        # Without its directory, an OrbitNode cannot tell a stopped peer from one that it cannot reach.
        # The key space is also its state store.
        own = (
            ["OrbitRaftVoterMissing"] if nodes.is_embedded else ["OrbitNodeCannotReachPeers", "OrbitStateStoreFailing"]
        )
        await fires("OrbitNoNodeServes", "OrbitRaftNoLeader", "OrbitRaftNodeAlone", *own)
