"""One address opens all the calls that it may, 25,600, on the leader of three nodes. It needs an idle machine."""

import sys
from contextlib import suppress

import anyio
import pytest
from benchmarks.isolation.inputs import CROWDS

from orbit_net.errors import Unavailable
from support.guarded_cluster import Cluster, sending
from support.guarded_node import TOKEN

pytestmark = [
    pytest.mark.anyio,
    pytest.mark.stress,
    pytest.mark.skipif(sys.platform != "linux", reason="not applicable: the cap on memory needs Linux"),
]


@pytest.fixture
def anyio_backend():
    """The sender needs asyncio, and the nodes are programs of their own."""
    return "asyncio"


async def views_around(name, token, seconds, folders):
    """Return the nodes' common view before the input, the set of their views after it, and their log."""
    cluster = Cluster(folders)
    try:
        with anyio.fail_after(seconds + 60):
            await cluster.start()
            [before] = cluster.initial
            async with sending(CROWDS[name], cluster.ports[before[0].rpartition(":")[2]], token):
                await anyio.sleep(seconds)
            while True:
                with suppress(Unavailable):  # during an election
                    return before, await cluster.state(), cluster.log()
                await anyio.sleep(0.5)
    finally:
        cluster.stop()


@pytest.mark.parametrize("name", CROWDS)
async def test_crowd_without_a_token_costs_neither_the_leadership_nor_a_lease(tmp_path_factory, name):
    before, after, log = await views_around(name, None, 5, tmp_path_factory)
    assert after == {before}, log


@pytest.mark.parametrize("name", CROWDS)
async def test_long_crowd_with_a_token_costs_no_lease(tmp_path_factory, name):
    """The leadership may move: with all calls open, one garbage collection can outlast the election timeout."""
    (_, _, leases), after, log = await views_around(name, TOKEN, 35, tmp_path_factory)
    assert {view[2] for view in after} == {leases}, log
    assert "lost its lease" not in log
