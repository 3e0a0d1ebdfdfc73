"""Deterministic simulation of the procedures for transactions: a start without the volume, and a move of the states."""

import pytest

from support.simulation.runs import assert_detected
from support.simulation.transactions.procedures import PROCEDURE_BUGS, simulate_procedures

pytestmark = [pytest.mark.once, pytest.mark.slow]


@pytest.mark.parametrize("seed", [1, 2])
def test_transaction_invariants_hold_through_a_refused_commit_and_a_move(seed):
    bank = simulate_procedures(seed)
    assert len(bank.ledger.refusable) == 1
    assert all(member.hosted != name for name, member in bank.members.items())


@pytest.mark.release
@pytest.mark.parametrize("name", PROCEDURE_BUGS)
def test_simulation_detects_a_bug_in_the_move_of_states(name, monkeypatch):
    PROCEDURE_BUGS[name].inject(monkeypatch)
    assert_detected(simulate_procedures, PROCEDURE_BUGS[name])
