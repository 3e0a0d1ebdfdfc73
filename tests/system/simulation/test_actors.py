"""Deterministic simulation of actor nodes with their links, leases and directory."""

import gc
import re
from contextlib import contextmanager
from functools import partial

import pytest

from support.seeding import seed_randomness
from support.simulation import InvariantViolation
from support.simulation.actors.bugs import BUGS, LINEARIZABLE, STATIC
from support.simulation.actors.durable.bugs import DURABLE_BUGS, UNFENCED
from support.simulation.actors.run import run, simulate
from support.simulation.runs import assert_detected, assert_deterministic

pytestmark = pytest.mark.once

QUICK = [
    "an activation outlives its lease",
    "an actor is given away that somebody has",
    "an actor is run by what is remembered",
    "a serializable read below the floor is accepted",
    "a link repeats what may have run",
    "a stand-in keeps the actors of a node that has returned",
]
"""Bugs that a few seconds of bad luck show."""


@pytest.mark.slow
@pytest.mark.parametrize("seed", [1, 2])
@pytest.mark.parametrize("static", [False, True], ids=["etcd", "static"])
def test_actor_invariants_hold_under_simulated_faults(seed, static):
    """One activation at a time, nothing acknowledged is lost, nothing runs twice; and all is well again afterwards."""
    cluster = simulate(seed, 10, static=static)
    assert cluster.clients.answered > 50
    assert cluster.ledger.activations > 10


@pytest.mark.slow
def test_actor_simulation_is_deterministic_across_processes():
    assert_deterministic(
        "from support.simulation.actors.run import simulate\n"
        "cluster = simulate(9, 8)\n"
        "print(cluster.world.turns, cluster.world.story(400))"
    )


@contextmanager
def collector_paused():
    gc.disable()
    try:
        yield
    finally:
        gc.enable()


@pytest.mark.slow
def test_actor_simulation_does_not_depend_on_the_suites_seed(monkeypatch):
    """``make sim-actors`` replays a failure without that seed, and whenever the garbage collector runs."""
    first = simulate(9, 8).world
    seed_randomness(monkeypatch, "another test")
    with collector_paused():
        second = simulate(9, 8).world
    assert (first.turns, first.story(400)) == (second.turns, second.story(400))


@pytest.mark.slow
def test_actor_simulation_failure_prints_its_history_and_replay_command(monkeypatch):
    BUGS["an actor is run by what is remembered"].inject(monkeypatch)
    said = []
    assert not run(1, 3, said.append)
    story, _, end = said[0].partition("\nInvariantViolation: ")
    assert "on_activate under 0" in story
    assert re.search(r"with fence 0 .*\nreplay: make sim-actors SEED=\d RUNS=1$", end)


@pytest.mark.slow
@pytest.mark.parametrize("name", QUICK)
def test_actor_simulation_finds_an_injected_bug_at_its_recorded_seed(monkeypatch, name):
    BUGS[name].inject(monkeypatch)
    with pytest.raises(InvariantViolation):
        simulate(BUGS[name].seed, 20, static=BUGS[name].variant == STATIC)


@pytest.mark.slow
def test_every_actor_mutation_still_applies_to_the_source():
    for bug in [*BUGS.values(), *DURABLE_BUGS.values()]:
        with pytest.MonkeyPatch.context() as patch:
            bug.inject(patch)  # fails if the text to replace is gone


@pytest.mark.stress
@pytest.mark.timeout(600)
@pytest.mark.parametrize("name", BUGS)
def test_actor_simulation_finds_every_injected_bug(monkeypatch, name):
    BUGS[name].inject(monkeypatch)
    variant = BUGS[name].variant
    assert_detected(partial(simulate, static=variant == STATIC, linearizable=variant == LINEARIZABLE), BUGS[name])


@pytest.mark.slow
def test_durable_actors_apply_each_acknowledged_operation_once():
    counts = simulate(5, 15, durable=True).count()
    assert counts["answered"] > 50
    assert min(counts["transactions"], counts["reminders"]) > 5


@pytest.mark.slow
def test_actor_simulation_finds_an_injected_unfenced_save(monkeypatch):
    DURABLE_BUGS[UNFENCED].inject(monkeypatch)
    with pytest.raises(InvariantViolation):
        simulate(DURABLE_BUGS[UNFENCED].seed, durable=True, linearizable=True)


@pytest.mark.stress
@pytest.mark.timeout(600)
@pytest.mark.parametrize("name", DURABLE_BUGS)
def test_every_injected_bug_of_durable_actors_is_found(monkeypatch, name):
    DURABLE_BUGS[name].inject(monkeypatch)
    assert_detected(partial(simulate, durable=True, linearizable=True), DURABLE_BUGS[name])
