"""The cluster IDs of a restored group keep their meaning."""

import json

from orbit_net._transports.raft.core.restored_id import are_one_group, final_id, restored_id
from support.stored_data import DATA


def test_stages_are_computed_and_compared_as_in_the_fixture():
    ids = json.loads((DATA / "restored-ids-1.json").read_text("utf-8"))
    assert restored_id(bytes.fromhex(ids["digest"])) == ids["restored"]
    assert final_id(ids["drawn"]) == ids["final"]
    assert are_one_group(ids["restored"], ids["drawn"])
    assert are_one_group(ids["drawn"], ids["final"])
    assert not are_one_group(ids["restored"], ids["final"])
