"""The rows that a confirmed commit shows to be replicated."""

import pytest

from orbit_net._orbit_node.stores.postgres_replication import Horizons

WRAP = 2**32


@pytest.mark.parametrize(
    ("horizon", "origin", "expected"),
    [
        ("1.5 22 10:20:10,15", "1.5 30 9", True),
        ("1.5 22 10:20:10,15", "1.5 30 19", True),
        ("1.5 22 10:20:10,15", "1.5 30 22", True),  # the commit itself
        ("1.5 22 10:20:10,15", "1.5 30 15", False),  # it was running
        ("1.5 22 10:20:10,15", "1.5 30 20", False),
        ("1.5 22 10:20:10,15", "2.5 30 9", False),  # another server
        (f"1.5 {WRAP + 5} {WRAP + 5}:{WRAP + 5}:", f"1.5 {WRAP + 9} {WRAP - 1}", True),
        (f"1.5 {WRAP - 5} {WRAP - 5}:{WRAP - 5}:", f"1.5 {WRAP + 9} 4", False),
        ("1.5 22 20:20:", f"1.5 {WRAP + 30} 9", False),
    ],
)
def test_row_is_replicated_only_if_a_confirmed_commit_saw_its_transaction_as_finished(horizon, origin, expected):
    horizons = Horizons()
    assert not horizons.include(origin)
    horizons.add(horizon)
    horizons.add("0.5 99 99:99:")
    assert horizons.include(origin) is expected
