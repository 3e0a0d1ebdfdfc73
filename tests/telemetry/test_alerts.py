"""Alert rules, evaluated by promtool."""

import re

import pytest

from support.alerts import NAMES, unexpected_alerts
from support.prometheus_server import needs_promtool

pytestmark = [pytest.mark.once, needs_promtool, pytest.mark.slow]

SERVER = 'job="shop", instance="a", grpc_method="shop.Shop/Buy"'
CLIENT = 'job="shop", instance="a", grpc_method="shop.Shop/Buy", grpc_target="dns:///shop:1"'
NODE = 'job="shop", instance="a", orbit_node="a"'
UNFINISHED = f"orbit_transactions_unfinished{{{NODE}}}"
UNFINISHED_SINCE = f"orbit_transactions_unfinished_since_seconds{{{NODE}}}"
REFUSED = f"orbit_transactions_refused{{{NODE}}}"
LOG_FAILING = f"orbit_shared_log_failing{{{NODE}}}"
REMINDERS = f'orbit_reminders_failing{{{NODE}, orbit_actor="Wallet"}}'
STORE_FAILING = 'orbit_state_store_failing{job="shop", instance="a", orbit_node="a", orbit_cause="unavailable"}'
STORE_ROLLBACKS = 'orbit_state_store_rollbacks_total{job="shop", instance="a", orbit_node="a"}'


def calls(*, fine=600, failing=0, slow=0):
    """Return what a program counts each minute, at both sides."""
    each = {"OK": fine, "UNAVAILABLE": failing}
    series = {}
    for kind, labels in (("server", SERVER), ("client", CLIENT)):
        for status, number in each.items():
            name, ended = f"grpc_{kind}_call_duration_seconds", f'{labels}, grpc_status="{status}"'
            series[f"{name}_count{{{ended}}}"] = number
            series[f'{name}_bucket{{{ended}, le="0.1"}}'] = number - (slow if status == "OK" else 0)
            series[f'{name}_bucket{{{ended}, le="5.0"}}'] = series[f'{name}_bucket{{{ended}, le="+Inf"}}'] = number
    return series


def tries(*, attempts=600, retries=0):
    """Return what a client counts of its attempts."""
    return {
        f"grpc_client_attempt_started_total{{{CLIENT}}}": attempts,
        f"grpc_client_call_retries_sum{{{CLIENT}}}": retries,
    }


def raft(name, node):
    """Return the series of a node."""
    return f'orbit_raft_{name}{{job="shop", instance="{node}", orbit_node="{node}"}}'


def checks(name, values):
    """Return a series of each node, whose names are the keys of ``values``."""
    return {f'orbit_node_{name}{{job="shop", instance="{one}", orbit_node="{one}"}}': values[one] for one in values}


def doubts(name=""):
    """Return the series of a participant."""
    return f'orbit_transactions_in_doubt{name}{{job="shop", instance="a", orbit_node="a"}}'


def invocations(outcome):
    """Return the series of a caller."""
    labels = f'job="shop", instance="a", orbit_side="client", orbit_actor="Account", orbit_outcome="{outcome}"'
    return f"orbit_invocation_duration_seconds_count{{{labels}}}"


CASES = {
    "nothing": ({**calls(), **tries()}, set()),
    "few failures": ({**calls(failing=12), **tries(retries=12)}, set()),
    "failures": (calls(failing=60), {"OrbitCallsFail", "OrbitClientCallsFail"}),
    "slow calls": (calls(slow=20), {"OrbitCallsSlow"}),
    "long and broken streams of the library": (
        {
            re.sub('grpc_method="[^"]*"', 'grpc_method="orbit.shared.ConnectionService/OpenStream"', name): number
            for name, number in calls(failing=60, slow=600).items()
            if name.startswith("grpc_server")
        },
        set(),
    ),
    "retries": ({**calls(), **tries(attempts=1_000, retries=400)}, {"OrbitManyRetries"}),
    "a breaker that has opened": (
        {'orbit_breaker_open{job="shop", instance="a", grpc_target="b"}': "1x40"},
        {"OrbitBreakerOpen"},
    ),
    "a breaker": ({'orbit_breaker_open{job="shop", instance="a", grpc_target="b"}': "0x40"}, set()),
    "refused clients": (
        {'orbit_server_connections_refused_total{job="shop", instance="a"}': 1},
        {"OrbitServerRefusesClients"},
    ),
    "a leader": ({raft("leads", "a"): "1x40", raft("leads", "b"): "0x40", raft("knows_leader", "b"): "1x40"}, set()),
    "no leader": (
        {raft("leads", "a"): "0x40", raft("leads", "b"): "0x40", raft("knows_leader", "b"): "0x40"},
        {"OrbitRaftNoLeader", "OrbitRaftNodeAlone"},
    ),
    "a rolling restart": (
        checks("serving", {"a": "1x40", "b": "0x40"})
        | checks("failing_peers", {"a": "0x29 1 0x9"})
        | checks("missing_voters", {"a": "0x25 1x15"}),
        set(),
    ),
    "a total outage": (checks("serving", {"a": "0x40", "b": "0x40"}), {"OrbitNoNodeServes"}),
    "all nodes down": (checks("serving", {"a": "1x20 stale", "b": "1x20 stale"}), {"OrbitNodesGone"}),
    "one node down": (checks("serving", {"a": "1x20 stale", "b": "1x40"}), set()),
    "a blocked port": (
        checks("unreachable", {"a": "1x40"}) | checks("failing_peers", {"b": "1x40"}),
        {"OrbitNodeUnreachable", "OrbitNodeCannotReachPeers"},
    ),
    "a stopped voter": (checks("missing_voters", {"a": "1x40"}), {"OrbitRaftVoterMissing"}),
    "a clock that is behind": (checks("clock_offset_seconds", {"a": "-11x40", "b": "0x40"}), {"OrbitClockOff"}),
    "a clock that was corrected": (checks("clock_offset_seconds", {"a": "7200x28 9x11"}), set()),
    "a reminder that keeps failing": ({REMINDERS: "1x40"}, {"OrbitRemindersFail"}),
    "a reminder that succeeds late": ({REMINDERS: "0x26 1x3 0x9"}, set()),
    "elections": ({raft("term", "a"): "1+1x40"}, {"OrbitRaftElections"}),
    "a slow state machine": ({raft("apply_lag", "a"): "2000x40"}, {"OrbitRaftApplyLag"}),
    "a doubt": ({doubts(): "1x40", doubts("_since_seconds"): "60x40"}, {"OrbitTransactionsInDoubt"}),
    "no doubt": ({doubts(): "0x40", doubts("_since_seconds"): "0x40"}, set()),
    "an unfinished commit": ({UNFINISHED: "1x40", UNFINISHED_SINCE: "60x40"}, {"OrbitCommitUnfinished"}),
    "commits that finish": ({UNFINISHED: "5x40", UNFINISHED_SINCE: "0+60x40"}, set()),
    "a refused commit": ({REFUSED: "0x20 1x20"}, {"OrbitCommitRefused"}),
    "a shared log that is down": ({LOG_FAILING: "1x40"}, {"OrbitSharedLogFailing"}),
    "a failover of the shared log": ({LOG_FAILING: "0x29 1 0x9"}, set()),
    "a working state store": ({STORE_FAILING: "0x40", STORE_ROLLBACKS: "0x40"}, set()),
    "a state store that is down": ({STORE_FAILING: "1x40"}, {"OrbitStateStoreFailing"}),
    "a brief outage of the state store": ({STORE_FAILING: "0x29 1 0x9"}, set()),
    "a rollback of the state store": ({STORE_ROLLBACKS: "0x20 1x20"}, {"OrbitStateStoreRolledBack"}),
    "actors that fail": ({invocations("value"): 60, invocations("InvocationFailed"): 60}, set()),
    "actors that are away": ({invocations("value"): 60, invocations("ConnectionLost"): 60}, {"OrbitInvocationsFail"}),
}
"""What happens each minute, or values as promtool writes them, and which alerts it is worth."""


@pytest.mark.parametrize("case", CASES)
def test_each_metrics_scenario_fires_exactly_its_expected_prometheus_alerts(case, tmp_path):
    series, expected = CASES[case]
    assert not unexpected_alerts(series, expected, tmp_path)


def test_every_alert_has_a_scenario_that_fires_it():
    assert set().union(*(expected for _, expected in CASES.values())) == set(NAMES)
