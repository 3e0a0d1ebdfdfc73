"""Many actors that leave at once: others go on meanwhile."""

import anyio
import pytest
from anyio.lowlevel import checkpoint

from orbit_net.messaging import ActorServer, ActorSettings
from orbit_net.model import AddressableReference, Int64Key, Invocation
from orbit_net.testing import virtual_time
from support.settle import until

pytestmark = [pytest.mark.anyio, pytest.mark.slow]

MANY = 2_000
FEW = 100  # of which a turn of the event loop has no more


class Sleeper:
    """Counts those that are awake; ``leaving`` is set when the first one leaves."""

    awake = 0
    leaving = None

    def __init__(self, reference):
        pass

    async def on_activate(self):
        Sleeper.awake += 1

    async def on_deactivate(self):
        Sleeper.awake -= 1
        Sleeper.leaving.set()

    async def nap(self):
        pass


class Nobody:
    """Waits for an answer, and does not look at it."""

    wanted = True
    until = float("inf")

    def answer(self, content, source=None):
        """Take it."""


async def most_in_a_turn():
    """Return how many have left in one turn of the event loop at most, when all have."""
    most, before = 0, Sleeper.awake
    while before:
        await checkpoint()
        most, before = max(most, before - Sleeper.awake), Sleeper.awake
    return most


async def fill(actors):
    """Activate many."""
    Sleeper.awake, Sleeper.leaving = 0, anyio.Event()
    for number in range(MANY):
        actors.submit(Invocation(AddressableReference("Sleeper", Int64Key(number)), "nap"), Nobody())
    await until(lambda: Sleeper.awake == MANY)


async def test_idle_ones_leave_a_few_at_a_time():
    """When all have been idle for long enough, no turn has more than a few of them to deactivate."""
    async with virtual_time(), ActorServer(settings=ActorSettings(idle=300)) as actors:
        actors.register(Sleeper)
        await fill(actors)
        await Sleeper.leaving.wait()
        assert 0 < await most_in_a_turn() <= FEW
        await until(lambda: not len(actors))


async def test_all_leave_a_few_at_a_time():
    """So it is when a node drains; those that are called meanwhile leave as well."""
    async with ActorServer() as actors:
        actors.register(Sleeper)
        await fill(actors)
        async with anyio.create_task_group() as tasks:
            tasks.start_soon(actors.drain)
            assert 0 < await most_in_a_turn() <= FEW
        assert not len(actors)


async def test_one_that_is_called_again_stays():
    """Whoever is called before its turn to leave comes is not idle any more."""
    async with virtual_time(), ActorServer(settings=ActorSettings(idle=300)) as actors:
        actors.register(Sleeper)
        await fill(actors)
        await Sleeper.leaving.wait()
        assert Sleeper.awake > MANY - FEW
        last = AddressableReference("Sleeper", Int64Key(MANY - 1))
        actors.submit(Invocation(last, "nap"), Nobody())
        while Sleeper.awake > 1:
            await checkpoint()
        assert actors.active == (last,)
