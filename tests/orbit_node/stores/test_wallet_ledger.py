"""The checker of ``make wallets`` reports each kind of violation, and accepts a correct history."""

from decimal import Decimal
from pathlib import Path

import pytest

pytestmark = pytest.mark.once

ANN, BOB = 0, 1
CORRECT = {
    ANN: [(0, "deposit", 50), (1, "debit", -5), (2, "scheduled", 0), (2, "debit", -7)],
    BOB: [(1, "credit", 5), (2, "credit", 7)],
}
"""The entries that the acknowledged operations 0 to 2 leave. Operation 3 was rejected, and 4 had no response."""


@pytest.fixture
def check(monkeypatch):
    monkeypatch.syspath_prepend(Path(__file__).parents[3] / "scripts")
    from chaos.wallet_app import Entry, Purse
    from chaos.wallet_ledger import Operation, discrepancies

    def run(*, without=(), extra=(), surplus=0):
        operations = [
            Operation(0, "deposit", ANN, Decimal(50), outcome="acknowledged", index=0),
            Operation(1, "pay", ANN, Decimal(5), BOB, outcome="acknowledged", index=1),
            Operation(2, "schedule", ANN, Decimal(7), BOB, outcome="acknowledged", index=2),
            Operation(3, "deposit", ANN, Decimal(1), outcome="rejected"),
            Operation(4, "pay", ANN, Decimal(2), BOB),
        ]
        purses = {}
        for wallet, entries in CORRECT.items():
            kept = [one for one in entries if one not in without] + [one[1:] for one in extra if one[0] == wallet]
            purses[wallet] = Purse(sum(one[2] for one in kept) + surplus, [Entry(*one) for one in kept])
        return list(discrepancies(operations, purses))

    return run


def test_ledger_checker_accepts_a_correct_history_with_an_unknown_outcome(check):
    assert check() == []
    assert check(extra=[(ANN, 4, "debit", -2), (BOB, 4, "credit", 2)]) == []


@pytest.mark.parametrize(
    ("damage", "reports"),
    [
        pytest.param({"without": [(1, "debit", -5), (1, "credit", 5)]}, ["number=1"], id="lost"),
        pytest.param({"extra": [(ANN, 0, "deposit", 50)]}, ["number=0", "total of 100"], id="twice"),
        pytest.param({"extra": [(ANN, 4, "debit", -2)]}, ["number=4", "total of 48"], id="half"),
        pytest.param({"extra": [(ANN, 3, "deposit", 1)]}, ["number=3"], id="rejected but applied"),
        pytest.param(
            {"without": [(2, "debit", -7), (2, "credit", 7)]}, ["reminder of operation 2"], id="reminder lost"
        ),
        pytest.param({"extra": [(ANN, 2, "debit", -7), (BOB, 2, "credit", 7)]}, ["number=2"], id="reminder twice"),
        pytest.param({"without": [(1, "debit", -5)], "extra": [(ANN, 1, "debit", -5)]}, ["index"], id="wrong result"),
        pytest.param({"extra": [(BOB, 9, "credit", 0)]}, ["never called"], id="invented"),
        pytest.param({"surplus": 1}, ["not the sum", "total of 52"], id="balance"),
    ],
)
def test_ledger_checker_reports_lost_duplicated_and_partial_operations(check, damage, reports):
    found = "\n".join(check(**damage))
    assert [report for report in reports if report not in found] == []
