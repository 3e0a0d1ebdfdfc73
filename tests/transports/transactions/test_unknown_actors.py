"""A transaction on an actor type that no node hosts ends, and one whose participant has vanished does not."""

import anyio
import pytest

from orbit_net.directory import StaticNodeResolver
from orbit_net.errors import TransactionAborted
from orbit_net.model import NodeCapabilities, NodeId, NodeInfo
from support.by_hand import CHECKING, LEDGER, Ledger, actor, running

pytestmark = [pytest.mark.anyio, pytest.mark.usefixtures("virtual_time")]

UNRESOLVED = [actor("Acount", "ann"), actor("Acount", "bob")]
UNREGISTERED = [actor("listed", "ann"), actor("listed", "bob")]


@pytest.mark.parametrize("unknown", [UNRESOLVED, UNREGISTERED], ids=["by the resolver", "by its node"])
async def test_abort_for_an_unknown_actor_type_does_not_stay_unfinished(unknown):
    resolver = StaticNodeResolver([NodeInfo(NodeId("b"), "b", 1, NodeCapabilities(("b", "listed")))])
    async with running("b") as world:
        coordinator = (await world.start("app", resolver=resolver)).coordinator
        with pytest.raises(TransactionAborted, match=unknown[0].addressable_type):
            await coordinator.transact([(each, "add", 1) for each in (CHECKING, *unknown)])
        assert (coordinator.unfinished, world.in_doubt(), world.balance(CHECKING)) == ((), 0, 100)


async def test_abort_is_resent_to_a_participant_that_has_voted_and_is_missing_for_a_while():
    async def vanish(method):
        if method == "prepare":
            world.registry.remove(LEDGER)

    async with running("app", "b", "own") as world:
        world.registry.add(LEDGER, ledger := Ledger(vanish))
        coordinator = world.nodes["app"].coordinator
        with pytest.raises(TransactionAborted):
            await coordinator.transact([(LEDGER, "add", 1), (CHECKING, "add", -500)])
        await anyio.sleep(5)
        assert len(coordinator.unfinished) == len(ledger.prepared) == 1
        world.registry.add(LEDGER, ledger)
        await anyio.sleep(15)
        assert len(coordinator.unfinished) == len(ledger.prepared) == 0
