"""Format 1 of a key's default time, of the key time's lag and of a function's request, and format 2 of a group's ID.

A lone node has written the folder with its wall clock in the year 2100. The clock then stepped forward by a day, and
the node ran a function with the key ``order`` and the request ``["charge", "ann"]``, which took 30 from Ann.
"""

import pytest

from orbit_net._transports.group import clock
from orbit_net._transports.transactions.transaction_id import is_decided_by_group, is_marked, is_of_other_group
from orbit_net.errors import TransactionRefused
from orbit_net.model import NodeId
from orbit_net.transactions import TransactionId
from support.replicated_nodes import ANN, bank
from support.stored_data import unpack

pytestmark = [pytest.mark.anyio, pytest.mark.once]

WRITTEN_AT = 4_102_444_800
HOUR = 3_600


async def charge(transaction):
    await transaction.add_operation(ANN, "change", -30)
    return "again"


@pytest.mark.slow
@pytest.mark.parametrize(("hours", "result", "balance"), [(47, "charged", 70), (49, "again", 40)])
async def test_key_holds_for_a_day_after_the_step_and_knows_its_request(tmp_path, monkeypatch, hours, result, balance):
    class Later:
        time_ns = staticmethod(lambda: (WRITTEN_AT + hours * HOUR) * 10**9)

    monkeypatch.setattr(clock, "time", Later)
    unpack("keys-1", tmp_path)
    async with bank(tmp_path, "a", hosts={}) as nodes:
        assert await nodes["a"].transact(charge, idempotency_key="order", request=["charge", "ann"]) == result
        with pytest.raises(TransactionRefused, match="already used"):
            await nodes["a"].transact(charge, idempotency_key="order", request=["charge", "bob"])
        assert await nodes.read("a", ANN) == [balance]


@pytest.mark.parametrize(
    ("uuid", "names_group"),
    [("2e13ad56-c81b-8cfa-90f9-f29cdbb77022", False), ("ff5d56a1-f04e-8553-e83a-0d9a3319217b", True)],
    ids=["format 1", "format 2"],
)
async def test_stored_id_shows_its_log_and_its_group(uuid, names_group):
    identity = TransactionId(uuid, NodeId("a"), 1, log_id=7, number=1)
    assert is_decided_by_group(identity)
    assert (is_marked(uuid, 7), is_marked(uuid, 8)) == (True, False)
    assert (is_of_other_group(identity, 42), is_of_other_group(identity, 43)) == (False, names_group)
