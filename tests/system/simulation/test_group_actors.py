"""Deterministic simulation of actor classes in a Raft group, with clients that retry."""

import pytest

from support.simulation.calls.bugs import BUGS
from support.simulation.calls.run import count, simulate
from support.simulation.runs import assert_detected, assert_deterministic

pytestmark = [pytest.mark.once, pytest.mark.slow]


def test_calls_and_reminders_apply_once_and_are_strictly_serializable_under_simulated_faults():
    totals = count(simulate(0))
    names = "done", "unchanged", "unknown", "reminders", "waits", "unlogged", "batches", "rebuilds"
    assert all(totals[name] for name in names), totals


@pytest.mark.release
def test_simulation_of_calls_is_deterministic_across_processes():
    assert_deterministic(
        "from support.simulation.calls.run import simulate\n"
        "cluster = simulate(4, 60)\n"
        "print(cluster.world.turns, cluster.world.story(400))"
    )


def test_every_mutation_of_calls_still_applies_to_the_source():
    for bug in BUGS.values():
        with pytest.MonkeyPatch.context() as patch:
            bug.inject(patch)


@pytest.mark.stress
@pytest.mark.parametrize("name", BUGS)
def test_simulation_of_calls_finds_every_injected_bug(monkeypatch, name):
    BUGS[name].inject(monkeypatch)
    assert_detected(simulate, BUGS[name])
