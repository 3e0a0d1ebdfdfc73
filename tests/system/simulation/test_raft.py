"""Clusters of Raft with their driver, storage and disk, in bad conditions: everything that must hold does."""

import os

import pytest

from support.simulation.broken import Broken
from support.simulation.raft.cluster import Cluster
from support.simulation.raft.run import run, simulate
from support.simulation.runs import assert_repeated

pytestmark = pytest.mark.once

SEEDS = int(os.environ.get("ORBIT_NET_RAFT_SEEDS", "4"))


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(1, 1 + SEEDS))
def test_everything_holds(seed):
    """Leaders, commits and answers come, and nothing that was promised breaks."""
    cluster = simulate(seed)
    assert cluster.ledger.highest > 20
    assert cluster.clients.answered > 20


@pytest.mark.slow
def test_a_seed_repeats_to_the_turn():
    """The same seed has the same elections, crashes and answers, in another process too: failures can be repeated."""
    assert_repeated(
        "from support.simulation.raft.run import simulate\n"
        "story = simulate(2, 2_000).world.story(10_000)\n"
        "assert 'the leader of term' in story\n"
        "print(story)"
    )


def test_what_breaks_is_told_with_its_story_and_the_command_that_repeats_it(monkeypatch):
    """The command line fails, and names the seed."""

    def broken(self, turns):
        self.world.say("a leader is cut off")
        raise Broken("election safety")

    monkeypatch.setattr(Cluster, "run", broken)
    said = []
    assert not run(5, 300, said.append)
    assert "a leader is cut off\nseed 5: Broken: election safety\n" in said[0]
    assert said[0].endswith("make sim-raft SEED=5 STEPS=300")
