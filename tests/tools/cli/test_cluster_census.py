"""Which nodes a cluster has, as seen by asking some of them."""

import pytest

from orbit_net._tools.cli.cluster.node_list import NodeList
from orbit_net.proto.orbit.node import MemberReport, NodePhase
from support.operators import report

FIRST, SECOND, THIRD = (f"10.0.0.{number}:7001" for number in (1, 2, 3))


@pytest.fixture
def census():
    """A census that was told of one node, which has answered and named two others."""
    found = NodeList([FIRST], 0.0)
    found.hear(FIRST, report("node-1"), 1.0)
    return found


def names(census):
    return [sighting.name for sighting in census]


def test_one_node_tells_of_the_others(census):
    """They are asked where the directory has them, and have its names until they answer."""
    assert census.targets == [FIRST, SECOND, THIRD]
    assert names(census) == ["node-1", "node-2", "node-3"]
    assert [sighting.answers for sighting in census] == [True, False, False]


def test_who_has_left_is_not_asked():
    """And neither is what is no address of a host."""
    census = NodeList([FIRST], 0.0)
    addresses = {"a": "unix:/run/docker.sock", "b": "", "c": "evil\x1b[2J", "d": "https://10.0.0.4:443", "e": SECOND}
    members = [MemberReport(node_id=name, address=address, status="ACTIVE") for name, address in addresses.items()]
    members.append(MemberReport(node_id="f", address=THIRD, status="STOPPED"))
    census.hear(FIRST, report("node-1", members=members), 1.0)
    assert census.targets == [FIRST, "10.0.0.4:443", SECOND]


def test_there_is_a_limit():
    """A report can name any number of addresses."""
    census = NodeList([FIRST], 0.0)
    members = [MemberReport(node_id=f"n{one}", address=f"10.1.{one >> 8}.{one & 255}:1") for one in range(5_000)]
    census.hear(FIRST, report("node-1", members=members), 1.0)
    assert len(census) == 500


def test_a_node_with_two_names_is_one(census):
    """The user says localhost, the directory has the address."""
    both = NodeList(["localhost:7001", SECOND], 0.0)
    both.hear(SECOND, report("node-2"), 1.0)
    assert FIRST in both.targets
    both.hear("localhost:7001", report("node-1"), 1.0)
    both.hear(FIRST, report("node-1"), 1.0)
    assert names(both) == ["node-1", "node-2", "node-3"]


def test_two_nodes_with_one_name_are_two():
    """That is a mistake to be seen, and their addresses differ."""
    census = NodeList([FIRST, SECOND], 0.0)
    census.hear(FIRST, report("node-1"), 1.0)
    census.hear(SECOND, report("node-1", address=SECOND), 1.0)
    assert names(census)[:2] == ["node-1", "node-1"]


def test_a_node_that_comes_back_elsewhere(census):
    """Its old address is forgotten when it answers at the new one."""
    census.hear(SECOND, report("node-2"), 1.0)
    census.miss(SECOND, "refused", 2.0)
    moved = MemberReport(node_id="node-2", address="10.0.0.9:7001", status="ACTIVE")
    census.hear(FIRST, report("node-1", members=[moved]), 3.0)
    assert "10.0.0.9:7001" in census
    census.hear("10.0.0.9:7001", report("node-2", address="10.0.0.9:7001"), 3.0)
    assert SECOND not in census


def test_a_silent_node_stays_while_others_count_on_it(census):
    """It has its reason, and when it was heard of last."""
    census.hear(SECOND, report("node-2"), 1.0)
    census.miss(SECOND, "refused", 5_000.0)
    found = census.find(SECOND)
    assert (found.answers, found.failure, found.since) == (False, "refused", 1.0)


def test_who_is_forgotten(census):
    """A node that nobody names: at once if it has left in order, after ten minutes if it broke off."""
    for name, target, phase in [("node-2", SECOND, NodePhase.SERVING), ("node-3", THIRD, NodePhase.DRAINING)]:
        census.hear(target, report(name, phase=phase), 1.0)
    census.hear(FIRST, report("node-1", members=[], raft=None), 2.0)
    for target in (SECOND, THIRD):
        census.miss(target, "refused", 3.0)
    assert census.targets == [FIRST, SECOND]
    census.miss(SECOND, "refused", 602.0)
    assert census.targets == [FIRST]
    census.miss(FIRST, "refused", 9_999.0)
    assert census.targets == [FIRST]


def test_a_restarted_node_begins_anew(census):
    """What it has counted since is not less than before, but something else."""
    census.hear(FIRST, report("node-1", uptime=12.0), 3.0)
    sighting = census.find(FIRST)
    assert sighting.interval == 2.0
    census.hear(FIRST, report("node-1", uptime=0.5), 4.0)
    assert (sighting.before, sighting.interval) == (None, None)
    census.hear(FIRST, report("node-1", uptime=1.5), 5.0)
    assert sighting.interval == 1.0
