"""Nodes that may have so many actors and no more: what is too much for one goes to another."""

import anyio
import pytest

from orbit_net.errors import OrbitTimeout
from orbit_net.messaging import ActorSettings
from support.cluster import Ledger, cluster, owned_by

pytestmark = pytest.mark.anyio

MANY = 12


async def invoke(caller, keys, expected):
    """Invoke one actor of each key, all at once."""
    totals = {}

    async def add(key):
        totals[key] = await caller.ref("Ledger", key).invoke("add", 1)

    async with anyio.create_task_group() as tasks:
        for key in keys:
            tasks.start_soon(add, key)
    assert totals == dict.fromkeys(keys, expected)


@pytest.mark.parametrize("where", ["another node", "the full node", "a third node"])
@pytest.mark.parametrize("options", [{"limits": {"n1": 3}}, {"actors": ActorSettings(max_actors=3 * MANY)}], ids=str)
async def test_what_is_too_much_goes_to_others(where, options):
    """By the node's capabilities or its settings; each actor lives once, and stays where it is found."""
    async with cluster("n1", "n2", "c1", **options) as ([full, other, asking], _):
        caller = {"another node": other, "the full node": full, "a third node": asking}[where]
        keys = owned_by(full, count=MANY if "limits" in options else 4 * MANY)
        most = 3 if "limits" in options else 3 * MANY
        for time in (1, 2, 3):
            await invoke(caller, keys, time)
            assert (len(full.actors), len(other.actors)) == (most, len(keys) - most)
        await invoke(asking, keys, 4)  # who has not heard where they are
        assert set(Ledger.log) == {caller.ref("Ledger", key).reference for key in keys}


async def test_where_nobody_has_room():
    """An invocation waits until there is some, or its time is up."""
    async with cluster("n1", "n2", "c1", limits={"n1": 1, "n2": 1}) as ([one, two, caller], _):
        [first], [second, third, fourth] = owned_by(one), owned_by(two, count=3)
        await invoke(caller, [first, second], 1)
        async with anyio.create_task_group() as tasks:
            tasks.start_soon(invoke, caller, [third], 1)
            await anyio.lowlevel.checkpoint()
            one.actors.deactivate_all()
        assert (len(one.actors), len(two.actors)) == (1, 1)
        with pytest.raises(OrbitTimeout):
            await caller.ref("Ledger", fourth, timeout=0.05).invoke("add", 1)
