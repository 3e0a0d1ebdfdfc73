"""Raft with its default settings on slow disks and slow links: somebody leads, and goes on leading."""

import pytest

from orbit_net.raft import RaftConfig
from support.simulation.disk import Pace
from support.simulation.network import Conditions
from support.simulation.raft.cluster import Cluster
from support.simulation.raft.variant import Variant

pytestmark = [pytest.mark.once, pytest.mark.slow]

NEVER = 1e9


def longest_gap(seed, *, network=None, sync=0.001):
    """Return the longest time without a commit in 20 seconds, in the middle of which the leader's power fails."""
    calm = Variant(network=network or Conditions(), trouble=NEVER, config=RaftConfig(), spares=0)
    with Cluster(seed, calm) as cluster:
        for member in cluster.members.values():
            member.host.disk.pace = Pace(sync=sync)
        gap = last = highest = 0
        world = cluster.world
        while world.now < 20:
            world.run(world.now + 0.05)
            leader = cluster.leader()
            if leader is not None:
                cluster.clients.ask(leader, "write")
            if cluster.ledger.highest > highest:
                highest, last = cluster.ledger.highest, world.now
            gap = max(gap, world.now - last)
            if 10 <= world.now < 10.05 and leader is not None:
                cluster.faults.crash(leader.host)
        return gap


@pytest.mark.parametrize("seed", range(1, 6))
def test_slow_disks(seed):
    """A sync takes 80 ms: half of the shortest election timeout."""
    assert longest_gap(seed, sync=0.08) <= 3


@pytest.mark.parametrize("seed", range(1, 6))
def test_slow_links(seed):
    """A packet takes 100 ± 75 ms, and one in twenty is lost: longer than any election timeout, there and back."""
    assert longest_gap(seed, network=Conditions(loss=0.05, delay=0.025, spread=0.15)) <= 3
