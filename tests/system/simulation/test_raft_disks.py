"""A short simulation of Raft with failed syncs and hung disks, which ``make transports`` includes."""

import gc

import pytest

from orbit_net.errors import StorageCorrupted
from support.simulation.raft.bugs import BUGS
from support.simulation.raft.run import simulate
from support.simulation.raft.variant import FAILED_SYNCS, HANGS, Variant
from support.simulation.runs import SEEDS
from support.simulation.violation import InvariantViolation

pytestmark = [pytest.mark.once, pytest.mark.slow]

TURNS = 4_000
VARIANTS = {
    "failed syncs": FAILED_SYNCS,
    "hung disks": HANGS,
    "hung disks with forwarding": HANGS.forwarding(),
    "all faults": Variant().with_disk_faults(),
}


@pytest.mark.parametrize("name", VARIANTS)
def test_raft_invariants_hold_on_failing_disks(name):
    assert simulate(1, TURNS, VARIANTS[name]).clients.answered > 20


@pytest.mark.parametrize(
    ("name", "error", "text"),
    [
        ("the tail of a failed sync is not written again", StorageCorrupted, "is damaged at byte|were acknowledged"),
        ("a leader whose disk hangs does not step down", InvariantViolation, "no write succeeds"),
    ],
)
def test_raft_simulation_finds_the_injected_bugs_of_failing_disks(monkeypatch, name, error, text):
    bug = BUGS[name]
    bug.inject(monkeypatch)
    with pytest.raises(error, match=text):
        for seed in range(bug.seed, bug.seed + SEEDS):
            simulate(seed, TURNS, bug.variant)
    gc.collect()
