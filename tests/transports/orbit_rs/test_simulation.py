"""Mixed Raft clusters in bad conditions: nothing that is acknowledged is lost.

Their nodes keep no log and may vote twice in a term; what is checked is what our nodes make of it.
"""

import os
from dataclasses import replace

import pytest

from orbit_net.model import NodeId
from support.orbit_rs import MixedCluster, OrbitRsMember
from support.raftnet import Net
from support.simulation.raft.variant import MIXED
from support.simulation.violation import InvariantViolation

pytestmark = pytest.mark.once

TURNS = int(os.environ.get("TEST_ORBIT_NET_MIXED_TURNS", "5000"))


def committed(seed, doubles, nodes=3, *, trusted=()):
    """Run a cluster in which the nodes ``doubles`` are theirs, and return how many entries were committed."""
    config = replace(MIXED.config, trusted=[NodeId(name) for name in trusted])
    with MixedCluster(seed, doubles, replace(MIXED, nodes=nodes, config=config)) as cluster:
        cluster.run(TURNS)
        return cluster.ledger.highest


@pytest.mark.slow
def test_three_node_cluster_with_one_orbit_rs_member_loses_no_commit():
    assert sum(committed(seed, "c") for seed in range(1, 5)) > 100


@pytest.mark.slow
def test_simulation_detects_lost_commits_when_an_orbit_rs_node_is_trusted():
    with pytest.raises(InvariantViolation, match="is only durable on"):
        for seed in range(1, 20):
            committed(seed, "c", trusted="c")


@pytest.mark.slow
def test_five_node_cluster_with_two_orbit_rs_members_loses_no_commit():
    assert sum(committed(seed, "de", nodes=5) for seed in (1, 2)) > 20


@pytest.mark.slow
def test_cluster_with_an_orbit_rs_majority_commits_nothing():
    assert [committed(seed, "bc") for seed in (1, 2)] == [0, 0]


def test_double_vote_by_an_orbit_rs_node_elects_no_second_leader():
    net = Net(3)
    net.nodes["c"] = OrbitRsMember("c", ["a", "b"], seed=1)
    net.cut = {("a", "b"), ("b", "a")}
    for name in "ab":
        net.tick(30, name)  # their clocks do not run together
    leaders = [(net[name].role.value, net[name].term) for name in "ab"]
    assert leaders != [("leader", net["a"].term)] * 2, leaders
