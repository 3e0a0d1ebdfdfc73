"""Deterministic simulation of Raft: invariants under faults, injected bugs, and slow disks and links."""

import gc
import os

import pytest

from orbit_net.errors import OrbitError
from orbit_net.raft import RaftConfig
from support.simulation.disk import Pace
from support.simulation.network import Conditions
from support.simulation.raft.bugs import BUGS
from support.simulation.raft.cluster import Cluster
from support.simulation.raft.run import run, simulate
from support.simulation.raft.variant import (
    KEPT_STATE,
    LOCAL_FAULTS,
    LOSSES,
    NOTICES,
    REPLAYS,
    SNAPSHOTS,
    UPGRADES,
    Variant,
)
from support.simulation.runs import assert_deterministic
from support.simulation.violation import InvariantViolation

pytestmark = pytest.mark.once

SEEDS = int(os.environ.get("TEST_ORBIT_NET_RAFT_SEEDS", "4"))


@pytest.mark.release
@pytest.mark.parametrize("seed", range(1, 1 + SEEDS))
def test_raft_invariants_hold_under_simulated_faults(seed):
    cluster = simulate(seed)
    assert cluster.ledger.highest > 20
    assert cluster.clients.answered > 20


@pytest.mark.release
@pytest.mark.parametrize("seed", range(1, 1 + SEEDS // 4))
def test_raft_invariants_hold_with_commit_notices(seed):
    assert simulate(seed, variant=NOTICES).ledger.highest > 20


@pytest.mark.slow
@pytest.mark.parametrize(("calls", "variant"), [("whole", Variant()), ("basic", LOSSES)], ids=["whole", "basic"])
@pytest.mark.parametrize("seed", range(1, 1 + SEEDS // 4))
def test_raft_invariants_hold_over_the_three_methods_of_orbit_rs(seed, calls, variant):
    assert simulate(seed, 4_000, variant.over_calls(calls)).ledger.highest > 20


@pytest.mark.slow
@pytest.mark.parametrize("variant", [Variant(), SNAPSHOTS], ids=["all faults", "snapshots"])
@pytest.mark.parametrize("seed", range(1, 1 + SEEDS // 4))
def test_raft_invariants_hold_with_forwarding(seed, variant):
    assert simulate(seed, variant=variant.forwarding()).clients.answered > 20


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(1, 1 + SEEDS // 4))
def test_raft_invariants_hold_with_slow_snapshots(seed):
    assert simulate(seed, variant=SNAPSHOTS.with_slow_snapshots()).ledger.highest > 20


@pytest.mark.slow
@pytest.mark.parametrize("variant", [KEPT_STATE, Variant().with_kept_state()], ids=["crashes", "all faults"])
@pytest.mark.parametrize("seed", range(1, 1 + SEEDS // 4))
def test_raft_invariants_hold_with_state_machines_that_outlive_their_nodes(seed, variant):
    assert simulate(seed, variant=variant).ledger.highest > 20


@pytest.mark.slow
@pytest.mark.parametrize("variant", [LOCAL_FAULTS, LOCAL_FAULTS.forwarding()], ids=["leader", "forwarding"])
@pytest.mark.parametrize("seed", range(1, 1 + SEEDS // 4))
def test_replica_that_fails_alone_stops_before_it_serves(seed, variant):
    assert simulate(seed, variant=variant).stopped_replicas > 2


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(1, 1 + SEEDS // 4))
def test_state_machines_that_skip_replayed_commands_stop_no_replica(seed):
    assert simulate(seed, variant=REPLAYS).ledger.highest > 20


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(1, 1 + SEEDS // 4))
def test_restarts_with_other_code_change_no_outcome_and_no_replica(seed):
    assert simulate(seed, variant=UPGRADES).ledger.highest > 20


@pytest.mark.release
def test_raft_simulation_is_deterministic_across_processes():
    assert_deterministic(
        "from support.simulation.raft.run import simulate\n"
        "story = simulate(2, 2_000).world.story(10_000)\n"
        "assert 'the leader of term' in story\n"
        "print(story)"
    )


def test_raft_simulation_failure_prints_its_history_and_replay_command(monkeypatch):
    def broken(self, turns):
        self.world.say("a leader is cut off")
        raise InvariantViolation("election safety")

    monkeypatch.setattr(Cluster, "run", broken)
    said = []
    assert not run(5, 300, said.append)
    assert "a leader is cut off\nseed 5: InvariantViolation: election safety\n" in said[0]
    assert said[0].endswith("make sim-raft SEED=5 STEPS=300")


PATIENCE = 25
"""Seeds that may be needed on top: a change of the code makes other runs of them."""


def catch(monkeypatch, name):
    """Plant a bug, and let the simulation find it."""
    bug = BUGS[name]
    bug.inject(monkeypatch)
    with pytest.raises((AssertionError, OrbitError, LookupError)):
        for seed in range(bug.seed, bug.seed + PATIENCE):
            simulate(seed, variant=bug.variant)
    gc.collect()


def test_every_raft_mutation_still_applies_to_the_source():
    for bug in BUGS.values():
        with pytest.MonkeyPatch.context() as patch:
            bug.inject(patch)


@pytest.mark.slow
@pytest.mark.parametrize(
    "name",
    [
        "a vote is sent before it is persisted",
        "an acknowledgement is sent before its sync",
        "half of the members commit",
        "a snapshot is labelled one entry too old",
        "a restarted node does not restore its initial state",
        "every exception of apply is a result",
        "a command that raises everywhere stops a replica",
        "a change before the last one is committed",
        "a forwarded read joins a request in flight",
        "a copy of a forwarded command is appended",
    ],
)
def test_raft_simulation_finds_a_sample_of_injected_bugs(monkeypatch, name):
    catch(monkeypatch, name)


@pytest.mark.stress
@pytest.mark.parametrize("name", BUGS)
def test_raft_simulation_finds_every_injected_bug(monkeypatch, name):
    catch(monkeypatch, name)


NEVER = 1e9


def longest_gap(seed, *, network=None, sync=0.001):
    """Return the longest time between commits in 20 seconds, in the middle of which the leader's power fails."""
    calm = Variant(network=network or Conditions(), trouble=NEVER, config=RaftConfig(), spares=0)
    with Cluster(seed, calm) as cluster:
        for member in cluster.members.values():
            member.host.disk.pace = Pace(sync=sync)
        gap = last = highest = 0
        world = cluster.world
        while world.now < 20:
            world.run(world.now + 0.05)
            leader = cluster.leader()
            if leader is not None:
                cluster.clients.ask(leader, "write")
            if cluster.ledger.highest > highest:
                highest, last = cluster.ledger.highest, world.now
            if highest:  # the founding needs every voter, twice in a row
                gap = max(gap, world.now - last)
            if 10 <= world.now < 10.05 and leader is not None:
                cluster.faults.crash(leader.host)
        assert highest
        return gap


@pytest.mark.release
@pytest.mark.parametrize("seed", range(1, 6))
def test_raft_commits_stall_at_most_3_seconds_on_slow_disks(seed):
    """A sync takes 80 ms: half of the shortest election timeout."""
    assert longest_gap(seed, sync=0.08) <= 3


@pytest.mark.release
@pytest.mark.parametrize("seed", range(1, 6))
def test_raft_commits_stall_at_most_3_seconds_on_slow_lossy_links(seed):
    """A packet takes 100 ± 75 ms, and one in twenty is lost: longer than any election timeout, there and back."""
    assert longest_gap(seed, network=Conditions(loss=0.05, delay=0.025, spread=0.15)) <= 3
