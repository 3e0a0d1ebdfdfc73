"""A short simulation of the whole life of a Raft cluster, which ``make transports`` includes."""

import gc

import pytest

from support.simulation.raft.bugs import BUGS
from support.simulation.raft.life import variant_of
from support.simulation.raft.run import simulate
from support.simulation.raft.variant import EMBEDDED, LIFE
from support.simulation.runs import assert_detected, assert_deterministic

pytestmark = [pytest.mark.once, pytest.mark.slow]


@pytest.mark.parametrize("seed", [1, 2, 3])
@pytest.mark.parametrize("base", [LIFE, EMBEDDED], ids=["bare", "embedded"])
def test_raft_invariants_hold_from_founding_to_forcing_and_restoring(seed, base):
    cluster = simulate(seed, variant=variant_of(seed, base))
    assert cluster.era == 2
    assert cluster.clients.answered > 20


@pytest.mark.parametrize(
    "name",
    [
        "a newcomer stands on an outdated membership",
        "a newcomer stands although its log lacks its leader",
        "a majority of empty embedded nodes founds a cluster",
    ],
)
def test_raft_simulation_finds_a_second_leader_without_a_rule_for_empty_nodes(monkeypatch, name):
    bug = BUGS[name]
    bug.inject(monkeypatch)
    assert_detected(lambda seed: simulate(seed, variant=bug.variant), bug)
    gc.collect()


@pytest.mark.release
def test_life_of_a_cluster_is_deterministic_across_processes():
    assert_deterministic(
        "from support.simulation.raft.run import simulate\n"
        "cluster = simulate(203, 3_000)\n"
        "assert cluster.era == 2\n"
        "print(cluster.world.turns, cluster.world.story(400))"
    )
