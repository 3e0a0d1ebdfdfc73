"""One activation of an actor at a time, whatever becomes of etcd, of the way to it, and of the time.

Six tasks write into each book, so that there is always a mailbox to be worked off; each page that was acknowledged has
to be in its book in the end, and no two turns of one book may overlap.
"""

from math import ceil, log2

import anyio
import pytest

from orbit_net.testing import virtual_time
from support.leased import LEASE, Shelf, Writers, book_on, leased
from support.settle import stand_still

pytestmark = pytest.mark.anyio

ALL = {"n1": LEASE, "n2": LEASE, "n3": LEASE, "c1": LEASE}


async def write_through(trouble, leases):
    """Write from a node that hosts and from one that does not, while there is trouble; return what went wrong."""
    shelf = Shelf()
    writers = Writers(shelf)
    async with leased(book_on(shelf), leases) as members, anyio.create_task_group() as tasks:
        for key in range(4):
            for name in ("c1", "n1"):
                for number in range(3):
                    tasks.start_soon(writers.write, members.nodes[name], key, f"{name}-{number}")
        await anyio.sleep(3)
        await trouble(members)
        writers.over = True
    assert shelf.turns > 400
    return shelf.overlaps, writers.lost


@pytest.mark.slow
async def test_etcd_away_for_longer_than_the_lease():
    """Every node loses its lease and comes back, to find the old one alive in etcd."""

    async def trouble(members):
        for _ in range(3):
            members.etcd.kill()
            await anyio.sleep(1.1 * LEASE)
            await members.etcd.start()
            await anyio.sleep(1.5 * LEASE)

    assert await write_through(trouble, ALL) == (0, [])


@pytest.mark.slow
async def test_a_node_cut_off_from_etcd_only():
    """The others reach it and it reaches them; its actors go elsewhere all the same."""

    async def trouble(members):
        members.cables["n1"].silence()
        await anyio.sleep(2 * LEASE)
        members.cables["n1"].restore()
        await anyio.sleep(LEASE)

    assert await write_through(trouble, ALL) == (0, [])


@pytest.mark.slow
async def test_a_process_paused_beyond_its_lease():
    """Time jumps while its tasks do not run, and what was to be done first is to be done still."""

    async def trouble(members):
        for _ in range(2):
            stand_still(1.5 * LEASE)
            await anyio.sleep(1.5 * LEASE)

    assert await write_through(trouble, {**dict.fromkeys(ALL, 600), "n1": LEASE}) == (0, [])


async def test_a_pause_across_a_power_of_two():
    """Beyond it the time is half as precise, and timers come due all the same; the clock is the machine's uptime."""
    async with virtual_time():
        now = anyio.current_time()
        await anyio.sleep(2 ** ceil(log2(now + 2 * LEASE)) - LEASE - now)
        stand_still(1.5 * LEASE)
        began = anyio.current_time()
        for _ in range(20):
            await anyio.sleep(0.1)
        assert anyio.current_time() - began == pytest.approx(2)
