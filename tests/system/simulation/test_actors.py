"""Nodes of actors as they are, with their links, leases and directory, in the world of the simulation."""

import re
from functools import partial

import pytest

from support.chance import fix_chance
from support.simulation import Broken
from support.simulation.actors.bugs import BUGS, STATIC
from support.simulation.actors.durable.bugs import DURABLE_BUGS, UNFENCED
from support.simulation.actors.run import run, simulate
from support.simulation.runs import assert_repeated, assert_seen

pytestmark = pytest.mark.once

QUICK = [
    "an activation outlives its lease",
    "an actor is given away that somebody has",
    "an actor is run by what is remembered",
    "a link repeats what may have run",
    "a stand-in keeps the actors of a node that has returned",
]
"""Bugs that a few seconds of bad luck show."""


@pytest.mark.slow
@pytest.mark.parametrize("seed", [1, 2])
@pytest.mark.parametrize("static", [False, True], ids=["etcd", "static"])
def test_what_is_promised_holds_in_bad_conditions(seed, static):
    """One activation at a time, nothing acknowledged is lost, nothing runs twice; and all is well again afterwards."""
    cluster = simulate(seed, 10, static=static)
    assert cluster.clients.answered > 50
    assert cluster.ledger.activations > 10


@pytest.mark.slow
def test_a_cluster_of_actors_repeats_to_the_turn():
    """The same seed has the same leases, faults and answers, in another process too."""
    assert_repeated(
        "from support.simulation.actors.run import simulate\n"
        "cluster = simulate(9, 8)\n"
        "print(cluster.world.turns, cluster.world.story(400))"
    )


@pytest.mark.slow
def test_its_own_seed_is_all_the_chance_there_is(monkeypatch):
    """That of the suite changes nothing: ``make sim-actors``, which repeats a failure, knows none."""
    first = simulate(9, 8).world
    fix_chance(monkeypatch, "another test")
    second = simulate(9, 8).world
    assert (first.turns, first.story(400)) == (second.turns, second.story(400))


@pytest.mark.slow
def test_a_broken_promise_is_told_with_the_command_that_repeats_it(monkeypatch):
    """And with what happened before."""
    BUGS["an actor is run by what is remembered"].plant(monkeypatch)
    said = []
    assert not run(1, 3, said.append)
    story, _, end = said[0].partition("\nBroken: ")
    assert "on_activate under 0" in story
    assert re.search(r"begins under 0 .*\nreplay: make sim-actors SEED=\d RUNS=1$", end)


@pytest.mark.slow
@pytest.mark.parametrize("name", QUICK)
def test_a_bug_is_seen_at_its_seed(monkeypatch, name):
    """Within seconds of the simulation's time."""
    BUGS[name].plant(monkeypatch)
    with pytest.raises(Broken):
        simulate(BUGS[name].seed, 20, static=BUGS[name].variant == STATIC)


@pytest.mark.stress
@pytest.mark.timeout(600)
@pytest.mark.parametrize("name", BUGS)
def test_every_planted_bug_is_seen(monkeypatch, name):
    """At the seed that the page names, or at one of the next."""
    BUGS[name].plant(monkeypatch)
    assert_seen(partial(simulate, static=BUGS[name].variant == STATIC), BUGS[name])


@pytest.mark.slow
def test_durable_actors_apply_each_acknowledged_operation_once():
    counts = simulate(3, 15, durable=True).count()
    assert counts["answered"] > 50
    assert min(counts["transactions"], counts["reminders"]) > 5


@pytest.mark.slow
def test_unfenced_save_is_found(monkeypatch):
    DURABLE_BUGS[UNFENCED].plant(monkeypatch)
    with pytest.raises(Broken):
        simulate(DURABLE_BUGS[UNFENCED].seed, durable=True)


@pytest.mark.stress
@pytest.mark.timeout(600)
@pytest.mark.parametrize("name", DURABLE_BUGS)
def test_every_injected_bug_of_durable_actors_is_found(monkeypatch, name):
    DURABLE_BUGS[name].plant(monkeypatch)
    assert_seen(partial(simulate, durable=True), DURABLE_BUGS[name])
