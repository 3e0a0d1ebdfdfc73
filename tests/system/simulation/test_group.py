"""Deterministic simulation of embedded nodes with replicated participants, mixed transactions and keys."""

import pytest

from support.simulation.group.bugs import BUGS
from support.simulation.group.run import count, simulate
from support.simulation.runs import assert_detected, assert_deterministic

pytestmark = [pytest.mark.once, pytest.mark.slow]


@pytest.mark.gate
def test_group_is_strictly_serializable_under_simulated_faults():
    totals = count(simulate(4))
    assert all(totals.values()), totals


def test_group_simulation_is_deterministic_across_processes():
    assert_deterministic(
        "from support.simulation.group.run import simulate\n"
        "cluster = simulate(4, 60)\n"
        "print(cluster.world.turns, cluster.world.story(400))"
    )


def test_every_group_mutation_still_applies_to_the_source():
    for bug in BUGS.values():
        with pytest.MonkeyPatch.context() as patch:
            bug.inject(patch)


@pytest.mark.stress
@pytest.mark.parametrize("name", BUGS)
def test_group_simulation_finds_every_injected_bug(monkeypatch, name):
    BUGS[name].inject(monkeypatch)
    assert_detected(simulate, BUGS[name])
