"""Format 1 of the further digests of an idempotency key, after the JSON of a system entry."""

from pathlib import Path

from orbit_net._transports.common.replication import Outcome, Verdict
from orbit_net._transports.group.state import SystemState

FIXTURE = Path(__file__).parent / "data" / "key-digests-1.txt"


def test_stored_entry_answers_each_of_its_digests_and_no_other():
    state = SystemState()
    assert state.apply(7, FIXTURE.read_bytes()) == Outcome(Verdict.SUCCEEDED, "70", 7)
    receipt = state.receipts.find("actor/Wallet/ann order", 2_000)
    for digest in ("5c1e0d7a9b3f2e41", "0a1b2c3d4e5f6071", "ffeeddccbbaa9988"):
        assert receipt.outcome(digest) == Outcome(Verdict.REPEATED, "70", 7)
    assert receipt.outcome("1").verdict is Verdict.KEY_REUSED
