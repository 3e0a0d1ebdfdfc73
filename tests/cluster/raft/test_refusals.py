"""What no honest node says is refused by the core, whoever says it; and by what nodes of a cluster know each other."""

from contextlib import suppress
from dataclasses import replace
from random import Random

import pytest

from orbit_net._cluster.raft.core.rejected_messages import FURTHEST, HIGHEST
from orbit_net.errors import NotLeader, ProposalDropped
from orbit_net.raft import (
    AppendEntriesRequest,
    AppendEntriesResponse,
    Entry,
    InstallSnapshot,
    Membership,
    Role,
    Snapshot,
    TimeoutNow,
    VoteRequest,
    VoteResponse,
)
from support.raftnet import CONFIG, Net, Node

pytestmark = pytest.mark.once

MANY = 25 * CONFIG.election_ticks


def log(*terms):
    """Return entries with these terms from index 1 on."""
    return tuple(Entry(term, index, b"%d" % index) for index, term in enumerate(terms, 1))


def step(node, message):
    """Step one message and return what comes out."""
    node.core.step(message)
    return node.collect()


def alone(entries=(), *, term=0, members="abc"):
    """Return node a, whose others are the test."""
    return Node("a", Membership.of(members), CONFIG, entries, term)


# --- terms ---------------------------------------------------------------------------------------


def messages(term):
    """Return a message of each kind that tells a term."""
    return [
        AppendEntriesRequest(term, "b", "a", 0, 0),
        AppendEntriesResponse(term, "b", "a", True),
        VoteRequest(term, "b", "a", 9, 9),
        VoteRequest(term, "b", "a", 9, 9, pre_vote=True),
        VoteResponse(term, "b", "a", False),
        VoteResponse(term, "b", "a", True, pre_vote=True),
        InstallSnapshot(term, "b", "a", Snapshot(9, 9, Membership.of("b"))),
        TimeoutNow(term, "b", "a"),
    ]


@pytest.mark.parametrize("kind", range(8))
@pytest.mark.parametrize("term", [FURTHEST + 4, HIGHEST, 2**64 - 1])
def test_a_term_is_not_left_for_one_that_is_out_of_reach(kind, term):
    """Not by a single message, of whatever kind: nothing is answered, and nothing changes but the count."""
    node = alone(log(1, 2), term=3)
    before = repr(node.core)
    assert step(node, messages(term)[kind]) == []
    assert (repr(node.core), node.core.refusals.count) == (before, 1)
    assert node.core.refusals.last == f"b sent term {term}, but the local term is 3"
    assert repr(node.core.refusals) == "<RejectedMessages: 1>"


def test_a_node_that_was_alone_for_years_is_heard():
    """One without pre-vote stands four times a second: its term is taken over however far it has come."""
    node = alone(term=3)
    [answer] = step(node, AppendEntriesRequest(3 + FURTHEST, "b", "a", 0, 0))
    assert (answer.success, node.core.term, node.core.refusals.count) == (True, 3 + FURTHEST, 0)


def test_a_cluster_goes_on_beside_one_that_is_in_a_far_term():
    """The others elect and commit in theirs, whatever it says."""
    net = Net(3)
    core = net.elect("a")
    net["c"]._become_follower(FURTHEST * 9, None)
    for _ in range(5):
        core.propose(b"x")
        net.tick(20)
    assert (core.role, core.term, core.log.commit) == (Role.LEADER, 1, 6)
    assert net["b"].log.commit == 6
    assert core.refusals.count > 5


def test_a_cluster_that_needs_such_a_node_follows_it():
    """B is gone: A has nobody but C, and goes on in its term when it has been without a majority for long."""
    net = Net(3)
    core = net.elect("a")
    core.propose(b"x")
    net.settle()
    far = FURTHEST * 9
    net["c"]._become_follower(far, None)
    net.isolate("b")
    net.tick(2 * MANY)
    assert core.term > far
    leader = net.leader()
    leader.propose(b"y")
    net.settle()
    assert leader.log.entry(leader.log.commit).command == b"y"
    net.heal()
    net.tick(2 * MANY)
    assert net["b"].log.commit == leader.log.commit


def test_terms_do_not_come_to_their_end():
    """Whoever is forsaken follows a far term, and still not one with too few behind it."""
    node = alone()
    for _ in range(MANY):
        node.core.tick()
    node.collect()
    step(node, AppendEntriesRequest(HIGHEST // 2, "b", "a", 0, 0))
    assert node.core.term < HIGHEST // 2
    step(node, AppendEntriesRequest(HIGHEST // 2 - 1, "b", "a", 0, 0))
    assert node.core.term == HIGHEST // 2 - 1
    step(node, AppendEntriesRequest(HIGHEST, "b", "a", 0, 0))
    assert node.core.term == HIGHEST // 2 - 1


# --- logs ----------------------------------------------------------------------------------------


@pytest.mark.parametrize("commit", [0, 3])
def test_one_term_has_one_entry_for_a_place(commit):
    """§5.3, log matching: an entry that is here, of the same term and with other content, is from no honest leader."""
    node = alone(log(1, 1, 2), term=2)
    step(node, AppendEntriesRequest(2, "b", "a", 3, 2, leader_commit=commit))
    forged = Entry(1, 2, b"money for me")
    assert step(node, AppendEntriesRequest(2, "b", "a", 1, 1, (forged, Entry(2, 4, b"4")))) == []
    assert (node.core.log.entry(2).command, node.core.log.last_index) == (b"2", 3)
    assert "same index and term" in node.core.refusals.last
    joined = replace(node.core.log.entry(2), membership=Membership.of("m"))
    assert step(node, AppendEntriesRequest(2, "b", "a", 1, 1, (joined,))) == []
    assert node.core.refusals.count == 2
    [answer] = step(node, AppendEntriesRequest(2, "b", "a", 0, 0, log(1, 1, 2, 2)))  # as it is after a lost answer
    assert (answer.success, answer.match, node.core.refusals.count) == (True, 4, 2)


def test_nobody_has_more_than_the_leader():
    """An answer about entries that there are not: it would count for those that come later."""
    net = Net(3)
    core = net.elect("a")
    net.isolate("b", "c")
    step(net.nodes["a"], AppendEntriesResponse(1, "b", "a", True, match=9, log_id=2))
    assert (core.progress["b"].match, core.refusals.last) == (1, "b acknowledged index 9, but the log ends at 1")
    for number in range(8):
        core.propose(b"%d" % number)
    net.nodes["a"].collect()
    assert core.log.commit == 1


# --- transfers -----------------------------------------------------------------------------------


def test_everybody_is_told_who_takes_over():
    """Thesis §3.10: the others hear a leader, and would vote for nobody else."""
    net = Net(3)
    core = net.elect("a")
    net.log.clear()
    core.transfer_leadership("b")
    net.settle()
    assert {(order.target, order.successor) for order in net.sent(TimeoutNow)} == {("b", "b"), ("c", "b")}
    assert repr(net["c"]._succession) == "<LeadershipTransfer to b after term 1>"
    assert net.leader() is net["b"]


# --- the number of the cluster -------------------------------------------------------------------


def test_a_log_names_those_who_were_members():
    """As far as it goes back."""
    net = Net(3)
    core = net.elect("a")
    core.propose_membership(Membership.of("ab"))
    net.settle()
    assert [core.log.names(name) for name in "abcd"] == [True, True, True, False]
    net.nodes["a"].compact()
    assert [core.log.names(name) for name in "abcd"] == [True, True, False, False]


def test_a_cluster_has_one_number():
    """The first leader makes it up, and every later membership has it, whoever leads."""
    net = Net(3)
    assert [core.kinship.number for core in map(net.__getitem__, "abc")] == [0, 0, 0]
    net.found()
    core = net.elect("a")
    net.tick(5)
    number = core.kinship.number
    assert 0 < number <= 2**63
    assert repr(core.kinship) == "<ClusterId known>"
    net.add("d")
    net.elect("b").propose_membership(Membership.of("bcd"))
    net.tick(20)
    assert {net[name].kinship.number for name in "bcd"} == {number}
    assert net["b"].log.membership == Membership.of("bcd")
    other = Net(3)
    other.found()
    other.nodes["a"].core.kinship._random = Random(5)
    assert other.elect("a").kinship.number != number


def test_a_number_is_confirmed_by_those_who_know_it():
    """Who has none, and is given one by somebody whom he does not know, asks when he stands; others learn nothing."""
    net = Net(3)
    net.found()
    net.elect("a")
    net.tick(5)
    number = net["a"].kinship.number
    node = net.nodes["c"]
    node.wipe(Membership.of("abc"))
    kinship = node.core.kinship
    assert repr(kinship) == "<ClusterId unknown>"
    for claim in (number + 1, number):
        assert not kinship.recognizes(claim)
        net.log.clear()
        node.core._campaign()
        net.settle()
        right = claim == number
        assert {request.claim for request in net.sent(VoteRequest, sender="c")} == {claim}
        assert {answer.claim for answer in net.sent(VoteResponse, target="c")} == {claim if right else 0}
        assert kinship.recognizes(claim) is right
    assert not kinship.recognizes(0)


# --- anything ------------------------------------------------------------------------------------


class Liar:
    """Makes up messages to a core that it knows well: most numbers are near the right ones."""

    def __init__(self, seed, core):
        self.random, self.core = Random(seed), core

    def number(self):
        """Return a number."""
        core, random = self.core, self.random
        near = random.choice([0, core.term, core.log.last_index, core.log.commit, core.log.base])
        far = random.choice([2**32 + 5, HIGHEST // 2 - 1, HIGHEST - 1, 2**63, 2**64 - 1])
        return far if random.random() < 0.05 else max(0, near + random.randrange(-3, 4))

    def flip(self):
        """Return True or False."""
        return self.random.random() < 0.5

    def entries(self, term, index):
        """Return a few entries, as they come out of the codec: places and terms in order."""
        found, last = [], 0
        for place in range(index, index + self.random.randrange(4)):
            last = min(term, last + self.random.randrange(3))
            voters = self.random.sample("abcde", self.random.randrange(1, 4))
            outgoing = frozenset(self.random.sample("abcde", self.random.randrange(3)))
            membership = Membership(frozenset(voters), outgoing=outgoing) if self.random.random() < 0.2 else None
            found.append(Entry(last, place, b"%d" % self.random.randrange(3), membership))
        return tuple(found)

    def message(self):
        """Return a message of any kind."""
        number, flip = self.number, self.flip
        route = self.random.choice("abcde"), self.core.id
        match self.random.randrange(6):
            case 0:
                flags = flip(), flip()
                return VoteRequest(number(), *route, number(), number(), *flags, number(), flip(), number())
            case 1:
                return VoteResponse(number(), *route, flip(), flip(), number(), flip(), flip(), number())
            case 2:
                term, prev = number(), number()
                entries = self.entries(term, prev + 1)
                return AppendEntriesRequest(term, *route, prev, number(), entries, number(), number(), number())
            case 3:
                about = number(), number(), number(), number(), number()
                return AppendEntriesResponse(number(), *route, flip(), *about, flip(), number(), flip())
            case 4:
                snapshot = Snapshot(1 + number() % HIGHEST, number(), Membership.of("abd"), (b"state",))
                return InstallSnapshot(number(), *route, snapshot, number())
        return TimeoutNow(number(), *route, successor=self.random.choice(["", *"abcde"]))


@pytest.mark.slow
def test_whatever_a_member_says_the_core_stands():
    """It may be led astray by those who have its log; no message raises, and no term comes near the end."""
    for seed in range(300):
        lie_to(seed)


def lie_to(seed):
    """Tell a core all kinds of things; whoever looks for what it raises has the seed in the traceback."""
    net = Net(3)
    core = net.elect("a")
    for number in range(5):
        core.propose(b"%d" % number)
    net.settle()
    node = net.nodes["abc"[seed % 3]]
    liar = Liar(seed, node.core)
    for _ in range(60):
        match liar.random.randrange(12):
            case 0:
                node.core.tick()
            case 1 if node.core.log.applied > node.core.log.snapshot.index:
                node.compact(keep=1)
            case 2:
                with suppress(NotLeader, ProposalDropped):
                    node.core.propose(b"honest")
            case _:
                node.core.step(liar.message())
        node.collect()
        assert node.core.term < HIGHEST
