"""Deterministic simulation of actor nodes with their links, leases and directory."""

import gc
import re
from contextlib import contextmanager
from functools import partial

import pytest

from orbit_net.actors import ActorSettings
from orbit_net.errors import ConnectionLost, OrbitTimeout
from support.seeding import seed_randomness
from support.simulation import InvariantViolation
from support.simulation.actors.bugs import BUGS, LINEARIZABLE, STATIC
from support.simulation.actors.cluster import Cluster
from support.simulation.actors.convergence import ConvergenceCheck
from support.simulation.actors.durable.bugs import DURABLE_BUGS, UNFENCED
from support.simulation.actors.run import run, simulate
from support.simulation.actors.variant import Variant
from support.simulation.runs import assert_detected, assert_deterministic, command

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


@pytest.mark.release
@pytest.mark.parametrize("seed", [1, 2])
@pytest.mark.parametrize("static", [False, True], ids=["etcd", "static"])
def test_actor_invariants_hold_under_simulated_faults(seed, static):
    """One activation at a time, nothing acknowledged is lost, nothing runs twice; and all is well again afterwards."""
    cluster = simulate(seed, 10, static=static)
    assert cluster.clients.answered > 50
    assert cluster.ledger.activations > 10


@pytest.mark.release
@pytest.mark.parametrize(
    "arguments",
    [
        pytest.param("9, 8", id="etcd"),
        pytest.param("31010, 20, static=True", id="static"),
        pytest.param("9, 8, durable=True", id="durable", marks=pytest.mark.release),
    ],
)
def test_actor_simulation_is_deterministic_across_processes(arguments):
    assert_deterministic(
        "from support.simulation.actors.run import simulate\n"
        f"cluster = simulate({arguments})\n"
        "print(cluster.world.turns, cluster.world.story(400))"
    )


@contextmanager
def calm_cluster(**settings):
    """Two hosts with slow clocks, and neither faults nor random calls."""
    with Cluster(1, Variant(nodes=2, static=True, actors=ActorSettings(**settings))) as cluster:
        cluster.clients.end()
        cluster.troubles.end()
        cluster.database.slow = 0.0
        cluster.world.run(1.0)
        cluster.calm = True
        yield cluster


def test_ledger_accepts_a_turn_that_starts_before_the_deadline_on_a_slow_clock():
    with calm_cluster() as cluster:
        ask = partial(cluster.clients.ask, cluster.members["a"], "write", key="busy", timeout=10.0)
        ask(seconds=9.8)
        queued = ask()
        cluster.world.run(12.0)
    assert queued.outcome == 2
    assert queued.returned > queued.called + 10.2


@pytest.mark.slow
def test_shutdown_check_waits_until_the_remaining_node_has_room():
    with calm_cluster(max_actors=8, idle=10.0) as cluster:
        for number in range(16):
            cluster.clients.ask(cluster.members["z"], "read", key=str(number), timeout=3.0)
        cluster.world.run(3.0)
        assert all(cluster.members[name].node.actors.full for name in "ab")
        ConvergenceCheck(cluster).check_shutdown()
    writes = [one for one in cluster.clients.operations.values() if one.kind == "write"]
    assert max(one.returned - one.called for one in writes) < 0.5


@pytest.mark.parametrize("waits", [False, True])
def test_idle_link_to_a_host_that_lost_power_fails_a_write_until_its_keepalive(waits):
    with calm_cluster() as cluster:
        ask = partial(cluster.clients.ask, cluster.members["z"], "write", key="idle", timeout=3.0)
        ask()
        cluster.world.run(2.0)
        [owner] = [member.host for member in cluster.members.values() if member.node.actors.active]
        owner.crash()
        cluster.troubles.revive(owner)
        cluster.world.run(5.0)
        if waits:
            cluster.wait_for_keepalives()
        write = ask()
        cluster.world.run(cluster.world.now + 1.0)
    assert type(write.outcome) is (int if waits else ConnectionLost)


def test_ledger_recognises_the_error_of_a_call_that_was_not_executed():
    """The clients go by the error's text, so a new wording would turn this check off."""
    with calm_cluster(max_actors=1) as cluster:
        ask = partial(cluster.clients.ask, cluster.members["z"], "read", timeout=1.0)
        operations = [ask(key=key) for key in "123"]
        cluster.world.run(3.0)
    [refused] = [one for one in operations if isinstance(one.outcome, OrbitTimeout)]
    assert cluster.ledger.denied == {refused.number}


def test_fresh_seeds_differ_and_are_printed(capsys):
    seeds = []
    for _ in range(2):
        command(lambda seed, *_: seeds.append(seed), "", "runs", 1, "", ["--seed", "fresh"])
    assert seeds[0] != seeds[1]
    assert capsys.readouterr().out.splitlines() == [f"first seed: {seed}" for seed in seeds]


@contextmanager
def collector_paused():
    gc.disable()
    try:
        yield
    finally:
        gc.enable()


@pytest.mark.release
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


@pytest.mark.release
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


@pytest.mark.release
def test_durable_actors_apply_each_acknowledged_operation_once():
    counts = simulate(5, 15, durable=True).count()
    assert counts["answered"] > 50
    assert min(counts["transactions"], counts["reminders"]) > 5


@pytest.mark.release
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
