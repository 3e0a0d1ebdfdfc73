"""Members whose log is younger than the cluster: what they may have forgotten must not matter."""

from dataclasses import replace

import pytest

from orbit_net.errors import ProposalDropped
from orbit_net.raft import (
    AppendEntriesRequest,
    AppendEntriesResponse,
    HardState,
    Membership,
    Role,
    TimeoutNow,
    VoteRequest,
)
from support.raftnet import CONFIG, Net, Node

pytestmark = pytest.mark.once


def stand(net, name, ticks=200):
    """Let time pass on one node, so that it stands for election whenever it may; return whether it leads."""
    net.tick(ticks, name)
    return net[name].role is Role.LEADER


def new(net):
    """Return who believes that its log is new."""
    return {name for name, node in net.nodes.items() if node.core.newcomer}


def written(net, *commands):
    """Elect a and have it write; return the core of a."""
    core = net.elect("a")
    for command in commands:
        core.propose(command)
    net.settle()
    return core


# --- a new cluster -------------------------------------------------------------------------------


def test_a_new_cluster_begins_as_any_other():
    """All are new, so nobody has forgotten anything: a majority elects, and nothing but the usual is said or stored."""
    net = Net(3)
    net.found()
    core = net.elect("a")
    net.tick(CONFIG.heartbeat_ticks)
    assert new(net) == set()
    assert (core.log.last_index, core.log.commit) == (1, 1)
    assert core.promises.newcomers == set()


def test_a_new_cluster_begins_with_a_majority():
    """Who comes late to it counts at once: nobody but the first leader can have heard of it."""
    net = Net(3)
    net.found()
    net.isolate("c")
    assert stand(net, "a", ticks=250)  # a silent peer is waited for during 20 election timeouts
    core = written(net, b"1", b"2")
    assert (core.log.commit, new(net)) == (3, {"c"})
    net.heal()
    net.tick(CONFIG.heartbeat_ticks * 3)
    assert new(net) == set()
    assert core.log.last_index == 3


def test_an_election_that_fails_does_not_end_the_beginning():
    """A leader that was gone before it had an entry leaves nothing behind."""
    net = Net(3)
    net.found()
    core = net["a"]
    core.step(TimeoutNow(0, "a", "a"))
    [request, _] = net.nodes["a"].collect()
    net["b"].step(request)
    [vote] = net.nodes["b"].collect()
    assert vote.granted
    net.isolate("a")
    assert stand(net, "c", ticks=250)
    assert net["c"].log.commit == 1


# --- a disk is lost ------------------------------------------------------------------------------


def test_a_node_that_has_lost_an_entry_does_not_elect_a_leader_without_it():
    """a and c have it, and c loses its disk: b and c are a majority that knows nothing of it."""
    net = Net(3)
    net.elect("a")
    net.isolate("b")
    core = written(net, b"precious")
    assert core.log.commit == 2
    net.nodes["c"].wipe()
    net.heal()
    net.isolate("a")
    assert not stand(net, "b")
    assert not stand(net, "c")
    net.heal()
    assert stand(net, "a")
    net.tick(30)
    assert [net.nodes[name].applied[-1] for name in "abc"] == [b"precious"] * 3
    assert new(net) == set()


def test_its_acknowledgements_do_not_count_until_it_has_caught_up():
    """A majority without it has to have an entry that is newer than its log; then it is told that it counts."""
    net = Net(3)
    core = written(net, b"1", b"2")
    net.nodes["c"].wipe()
    net.isolate("b")
    core.propose(b"3")
    net.settle()
    net.tick(CONFIG.heartbeat_ticks)
    assert core.progress["c"].match == core.log.last_index
    assert (core.log.commit, core.promises.newcomers, new(net)) == (3, {"c"}, {"c"})
    with pytest.raises(ProposalDropped):
        core.transfer_leadership("c")
    net.heal()
    net.tick(CONFIG.heartbeat_ticks * 2)
    assert (core.log.commit, core.promises.newcomers, new(net)) == (core.log.last_index, set(), set())
    net.isolate("b")
    core.propose(b"4")
    net.settle()
    assert core.log.commit == core.log.last_index


def test_it_is_sent_a_snapshot():
    """Where the beginning of the log is gone."""
    net = Net(3)
    core = written(net, b"1", b"2", b"3")
    net.nodes["a"].compact()
    net.nodes["c"].wipe()
    net.tick(30)
    assert net["c"].log.snapshot.index == 4
    assert new(net) == set()
    assert core.promises.newcomers == set()


def test_a_forgotten_vote_does_not_help_an_old_leader():
    """c has voted for b in a later term and loses its disk: a, of the term before, must not commit with it."""
    net = Net(3)
    core = written(net, b"1")
    net.isolate("a")
    net.tick(CONFIG.election_ticks, "c")
    assert stand(net, "b")
    net["b"].propose(b"2")
    net.settle()
    net.nodes["c"].wipe()
    net.cut = {(x, y) for x, y in [("a", "b"), ("b", "a"), ("b", "c"), ("c", "b")]}
    core.propose(b"3")
    net.tick(CONFIG.election_ticks - 1, "a")
    assert core.progress["c"].match == core.log.last_index
    assert core.log.commit == 2


def test_of_two_the_other_is_enough():
    """When all agree, nobody can know better: so a cluster of two survives the loss of a disk."""
    net = Net(2)
    written(net, b"1")
    net.nodes["a"].wipe()
    assert not stand(net, "a")
    assert stand(net, "b")
    net.tick(CONFIG.heartbeat_ticks * 3)
    assert new(net) == set()
    assert net.nodes["a"].applied == [b"1"]
    assert net["b"].log.commit == net["b"].log.last_index


def test_it_may_lose_its_disk_again():
    """Then it begins anew, and what its earlier logs have acknowledged is not believed when it arrives late."""
    net = Net(3)
    core = written(net, b"1")
    net.isolate("b")
    late = []
    for _ in range(2):
        late += [AppendEntriesResponse(core.term, "c", "a", True, 2, log_id=net.nodes["c"].log_id, newcomer=bool(late))]
        net.nodes["c"].wipe()
        net.tick(CONFIG.heartbeat_ticks)
    core.propose(b"2")
    core.progress["c"].match = 0
    for answer in late:
        core.step(answer)
    assert core.progress["c"].match == 0
    assert core.promises.newcomers == {"c"}
    net.heal()
    net.tick(30)
    assert (new(net), core.log.commit) == (set(), core.log.last_index)


def test_a_member_that_is_removed_is_not_waited_for():
    """Whatever it has forgotten."""
    net = Net(3)
    core = written(net, b"1")
    net.nodes["c"].wipe()
    net.settle()
    net.isolate("c")
    net.tick(CONFIG.heartbeat_ticks, "a")
    net.heal()
    net.tick(1)
    core.promises.update("c", newcomer=True)
    core.propose_membership(Membership.of("ab"))
    net.settle()
    net.isolate("c")
    net.tick(CONFIG.election_ticks * 3)
    assert "c" not in core.progress
    assert core.promises.newcomers == set()


# --- a node that joins ---------------------------------------------------------------------------


def test_a_node_that_joins_counts_before_it_has_a_vote():
    """It is new as well, and nobody can tell it from one that was here before."""
    net = Net(3)
    net.elect("b")
    core = written(net, b"1")
    net.add("d")
    net.nodes["d"].wipe(Membership())
    core.propose_membership(Membership.of("abc", "d"))
    net.settle()
    assert not core.electorate.has_caught_up("d")
    net.tick(CONFIG.heartbeat_ticks)
    assert core.electorate.has_caught_up("d")
    assert new(net) == set()


@pytest.mark.parametrize("trusted", ["", "b"])
def test_who_was_told_of_no_members_helps_to_found_no_cluster(trusted):
    """The one that it is to join has a log. A member of another kind that is trusted may ask, and cannot admit."""
    node = Node("a", Membership(), replace(CONFIG, trusted=frozenset(trusted)))
    node.wipe()
    node.core.step(VoteRequest(1, "b", "a", 0, 0))
    [answer] = node.collect()
    assert answer.granted is bool(trusted)
    node.core.step(AppendEntriesRequest(1, "b", "a", 0, 0))
    node.collect()
    assert node.hard_state == HardState(1, "b", newcomer=not trusted)


def test_who_has_lost_its_log_learns_the_members_from_the_first_entry():
    """It began again and was told of none, as after damage; else nobody would stand once all had done so."""
    net = Net(3)
    core = written(net, b"x")
    for name in "bc":
        net.nodes[name].wipe(Membership())
        net.tick(5 * CONFIG.heartbeat_ticks, "a")
    assert core.log.base == 0
    assert [net[name].log.membership for name in "bc"] == [net.membership] * 2
    net.isolate("a")
    net.tick(60, "b", "c")
    assert net.leader().id in "bc"
