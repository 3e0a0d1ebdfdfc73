"""A restored group replaces the cluster ID that follows from its backup."""

from dataclasses import replace

import pytest

from orbit_net._transports.raft.core.restored_id import restored_id
from orbit_net.raft import AppendEntriesRequest, Entry, HardState, Snapshot
from support.raftnet import Net

pytestmark = pytest.mark.once

RESTORED = restored_id(b"a digest")


def restored(seed=0):
    net = Net()
    for node in net.nodes.values():
        node.snapshot = Snapshot(100, 1, replace(net.membership, cluster=RESTORED))
        node.hard_state = HardState(1, newcomer=True)
        node.seed += seed
        node.restart()
    return net


def settled(seed=0):
    net = restored(seed)
    net.elect("a")
    net.tick(10)
    return net


def accepts(node, other):
    number = other.cluster_id.number
    return node.cluster_id.includes(number) or node.cluster_id.may_change_to(number)


def test_each_restore_ends_with_an_id_that_the_others_reject():
    first, second, new = settled(), settled(seed=10), restored()
    assert len({first[name].cluster_id.number for name in "abc"}) == 1
    first.nodes["a"].restart()  # its ID no longer looks committed
    for one, other in [(first, second), (first, new)]:
        assert not accepts(one["a"], other["b"])
        assert not accepts(other["b"], one["a"])


@pytest.mark.parametrize("index", [101, 103], ids=["drawn", "final"])
def test_voter_that_misses_a_step_stays_a_member(index, monkeypatch):
    net = restored()
    step = net["c"].step

    def lossy(message):
        if not (isinstance(message, AppendEntriesRequest) and any(each.index >= index for each in message.entries)):
            step(message)

    with monkeypatch.context() as patch:
        patch.setattr(net["c"], "step", lossy)
        net.elect("a")
        net.tick(4)
    assert net["c"].cluster_id.number != net["a"].cluster_id.number
    assert accepts(net["c"], net["a"])
    assert accepts(net["a"], net["c"])
    net.tick(20)
    assert net["c"].cluster_id.number == net["a"].cluster_id.number


def test_emptied_member_gets_the_restored_snapshot_with_the_final_id():
    net = settled()
    net.nodes["c"].wipe()
    net.tick(10)
    assert net.snapshots()[0].snapshot.membership.cluster == net["a"].cluster_id.number != RESTORED


def test_id_is_reported_as_lasting_only_in_its_final_form():
    net = restored()
    assert net["a"].cluster_id.lasting(None) is None
    reported = set()
    for node in net.nodes.values():

        def observed(message, core=node.core, step=node.core.step):
            step(message)
            reported.add(core.cluster_id.lasting(core.term if core.leader else None))

        node.core.step = observed
    net.elect("a")
    net.tick(10)
    assert reported == {None, net["a"].cluster_id.number}


def test_group_that_has_continued_under_an_older_leader_keeps_its_id():
    net = restored()
    for node in net.nodes.values():
        node.entries, node.hard_state = [Entry(2, 101)], HardState(2)
        node.restart()
    leader = net.elect("a")
    assert leader.cluster_id.lasting(leader.term) == RESTORED


def test_id_of_a_founded_group_is_no_stage_of_a_restore():
    assert not restored()["a"].cluster_id.includes(RESTORED & (2**62 - 1))


def test_leader_whose_transport_carries_no_memberships_draws_no_id():
    net = restored()
    net["a"].cluster_id.forbid_generating()
    assert net.elect("a").cluster_id.number == RESTORED
