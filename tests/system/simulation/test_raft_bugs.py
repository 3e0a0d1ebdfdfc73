"""Deliberate bugs in Raft, each of which the simulation has to notice: a list of what it is able to see."""

import gc

import pytest

from orbit_net.errors import OrbitError
from support.simulation.raft.bugs import BUGS
from support.simulation.raft.run import simulate

pytestmark = pytest.mark.once

PATIENCE = 25
"""Seeds that may be needed on top: a change of the code makes other runs of them."""


def catch(monkeypatch, name):
    """Plant a bug, and let the simulation find it."""
    bug = BUGS[name]
    bug.plant(monkeypatch)
    with pytest.raises((AssertionError, OrbitError, LookupError)):
        for seed in range(bug.seed, bug.seed + PATIENCE):
            simulate(seed, variant=bug.variant)
    gc.collect()


def test_each_bug_can_be_planted():
    """What a bug replaces is in its function, once."""
    for bug in BUGS.values():
        with pytest.MonkeyPatch.context() as patch:
            bug.plant(patch)


@pytest.mark.parametrize(
    "name",
    [
        "a vote is sent before it is persisted",
        "an acknowledgement is sent before its sync",
        "half of the members commit",
        "a snapshot is labelled one entry too old",
        "a change before the last one is committed",
    ],
)
def test_some_bugs_are_noticed(monkeypatch, name):
    """The simulation sees what it is there for."""
    catch(monkeypatch, name)


@pytest.mark.stress
@pytest.mark.parametrize("name", BUGS)
def test_each_bug_is_noticed(monkeypatch, name):
    """With the bug something does not hold any more."""
    catch(monkeypatch, name)
