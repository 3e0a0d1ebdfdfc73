"""The vote that removes a state keeps its format, and a stored ``null`` is no removal."""

from orbit_net._transports.transactions.storage.encoding import decode_record, encode_record
from orbit_net.model import AddressableReference
from orbit_net.transactions import MemoryVoteLog
from support.stored_data import DATA


def test_records_are_read_and_written_as_in_the_fixture():
    lines = (DATA / "removal-1.jsonl").read_bytes().splitlines()
    records = [decode_record(line) for line in lines]
    assert [encode_record(record) for record in records] == lines
    log = MemoryVoteLog()
    log.write(records)
    assert log.load().states == {AddressableReference.of("Order", "null"): "null"}
