"""Format 2 of a system entry, which has the receipts of several requests."""

from pathlib import Path

from orbit_net._transports.common.idempotency import IdempotencyKey
from orbit_net._transports.common.replication import Evaluation, Outcome, Verdict
from orbit_net._transports.group.shared_entry import SharedEntry, outcomes_in
from orbit_net._transports.group.state import SystemState

FIXTURE = Path(__file__).parent / "data" / "shared-entry-2.json"


def test_format_2_of_an_entry_is_applied():
    state = SystemState()
    assert outcomes_in(state.apply(7, FIXTURE.read_bytes())) == [
        Outcome(Verdict.SUCCEEDED, None, 7),
        Outcome(Verdict.SUCCEEDED, ["paid"], 7),
        Outcome(Verdict.FAILED, "no", 7),
        Outcome(Verdict.REPEATED, "first", 3),
    ]
    assert state.table == {"ann": "70"}
    assert state.receipts.by_name == {"order": ("print", 1_500, 7, '["paid"]')}


def test_shared_entry_is_written_in_format_2():
    entry = SharedEntry(7, 1_000_000, 1_000, {}.get)
    entry.add(Evaluation(True, None, {"ann": "100", "bob": None}), None)
    entry.add(Evaluation(True, ["paid"], {"ann": "70"}), IdempotencyKey("order", "print", 500))
    entry.add(Evaluation(False, "no"), IdempotencyKey("refund", "print", 500))
    entry.answer(Verdict.REPEATED, '"first"', 3)
    assert entry.encode("ab" * 12) == FIXTURE.read_bytes()
