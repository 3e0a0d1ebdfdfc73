"""Deterministic simulation of two-phase commit with participants that have databases of their own."""

import pytest

from support.simulation.runs import assert_detected
from support.simulation.transactions.own_participants import OWN_BUGS, simulate_own

pytestmark = [pytest.mark.once, pytest.mark.slow]


@pytest.mark.parametrize("seed", [1, 2, 3])
def test_own_participants_agree_and_finish_under_simulated_faults(seed):
    assert set(simulate_own(seed)) == {True, False}


@pytest.mark.parametrize("name", OWN_BUGS)
def test_simulation_detects_a_bug_in_the_recovery_of_own_participants(name, monkeypatch):
    OWN_BUGS[name].inject(monkeypatch)
    assert_detected(simulate_own, OWN_BUGS[name])
