"""A real Prometheus watches a cluster of real processes, whose leaders are killed."""

from pathlib import Path

import anyio.to_thread
import pytest
from clusters.json_codec import JsonCodec

from orbit_net.client import Channel
from support.bank_nodes import CONFIG, TellerStub, bank
from support.etcd_server import free_ports, needs_etcd
from support.prometheus_server import eventually, needs_prometheus, prometheus

pytestmark = [pytest.mark.anyio, pytest.mark.once, pytest.mark.stress, needs_etcd, needs_prometheus]

ALERTS = Path(__file__).parents[2] / "docs" / "deploy" / "alerts.yml"
FIRING = 'ALERTS{alertname="OrbitRaftNoLeader", alertstate="firing"}'


def leads(killed):
    """Return the query for who leads, but for one."""
    return f'sum by (orbit_node) (orbit_raft_leads{{orbit_node!="default:{killed}"}}) == 1'


@pytest.mark.parametrize("anyio_backend", ["trio"])  # a minute of the whole is enough
async def test_no_leader_alert_fires_only_after_quorum_is_lost(tmp_path, anyio_backend_name):
    rules = tmp_path / "alerts.yml"
    rules.write_text(ALERTS.read_text("utf-8").replace("for: 30s", "for: 3s"))
    async with bank(anyio_backend_name, tmp_path) as (nodes, leader, source, target):
        with prometheus(tmp_path, free_ports(1)[0], list(nodes.pages.values()), [rules]) as server:
            async with Channel(nodes.fronts[leader], codec=JsonCodec(), service_config=CONFIG) as channel:
                await TellerStub(channel).ask("Transfer", ["t1", source, target, 30])
            assert await eventually(server.query, leads("")) == {frozenset({("orbit_node", f"default:{leader}")}): 1}
            ended = 'orbit_transaction_phase_seconds_count{orbit_role="coordinator", orbit_phase="end"}'
            assert list((await eventually(server.query, ended)).values()) == [1]
            nodes.kill(leader)
            [[(_, successor)]] = await eventually(server.query, leads(leader))
            assert await anyio.to_thread.run_sync(server.query, FIRING) == {}
            nodes.kill(successor.removeprefix("default:"))
            assert list((await eventually(server.query, FIRING)).values()) == [1]
