"""The core by the sections of the papers: § is Ongaro and Ousterhout (extended version), "thesis" is Ongaro's."""

from contextlib import suppress
from dataclasses import replace
from random import Random

import pytest

from orbit_net._transports.raft.core.log import EntryId, RaftLog, commit_matching
from orbit_net._transports.raft.core.raft import RaftCore
from orbit_net._transports.raft.core.rejected_messages import FURTHEST, HIGHEST
from orbit_net._transports.raft.core.tracker import Replication
from orbit_net.errors import ConfigurationError, InternalError, NotLeader, ProposalDropped
from orbit_net.raft import (
    AppendEntriesRequest,
    AppendEntriesResponse,
    CoreConfig,
    Entry,
    HardState,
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

PLAIN = replace(CONFIG, pre_vote=False, check_quorum=False)


def log(*terms):
    """Return entries with these terms from index 1 on."""
    return tuple(Entry(term, index, b"%d" % index) for index, term in enumerate(terms, 1))


def terms(core):
    """Return the terms of all entries of a core's log."""
    return [core.log.term(index) for index in range(core.log.base + 1, core.log.last_index + 1)]


def step(node, message):
    """Step one message and return what comes out."""
    node.core.step(message)
    return node.collect()


def alone(entries=(), *, term=None, vote=None, config=CONFIG):
    """Return node a of three, whose others are the test."""
    term = (entries[-1].term if entries else 0) if term is None else term
    return Node("a", Membership.of("abc"), config, entries, term, vote)


# --- §5.1, §5.2: terms and elections -------------------------------------------------------------


def test_node_starts_as_a_follower():
    """§5.2: when servers start up, they begin as followers."""
    node = alone(term=3)
    assert (node.core.role, node.core.term, node.core.leader) == (Role.FOLLOWER, 3, None)
    assert "follower of term 3" in repr(node.core)


def test_election_timeout_starts_a_pre_vote_and_then_an_election():
    """§5.2 and thesis §9.6: it first asks whether it could win, in its next term, and stands when a majority agrees."""
    node = alone()
    for _ in range(20):
        node.core.tick()
    asked = node.collect()
    assert [(m.target, m.term, m.pre_vote) for m in asked] == [("b", 1, True), ("c", 1, True)]
    assert (node.core.role, node.core.term) == (Role.PRE_CANDIDATE, 0)
    assert step(node, VoteResponse(1, "c", "a", True, pre_vote=True)) == []  # an empty log needs every voter
    out = step(node, VoteResponse(1, "b", "a", True, pre_vote=True))
    assert [(m.target, m.term, m.pre_vote) for m in out] == [("b", 1, False), ("c", 1, False)]
    assert (node.core.role, node.core.term, node.core.vote) == (Role.CANDIDATE, 1, "a")


def test_election_timeouts_are_randomized_within_their_range():
    """§5.2: election timeouts are chosen randomly from a fixed interval."""
    waits = set()
    for seed in range(40):
        core = Node("a", Membership.of("abc"), CONFIG, seed=seed).core
        ticks = 0
        while core.role is Role.FOLLOWER:
            core.tick()
            ticks += 1
        waits.add(ticks)
    assert min(waits) >= 10
    assert max(waits) < 20
    assert len(waits) > 5


def campaign(node):
    """Let time pass until a node asks for votes; return its questions and how long that took."""
    ticks = 0
    while True:
        node.core.tick()
        ticks += 1
        if asked := [message for message in node.collect() if isinstance(message, VoteRequest)]:
            return asked, ticks


def test_vote_that_arrives_after_the_election_does_not_extend_the_timeout():
    """§5.6: broadcastTime is that of a majority; one that stood still for long has held up nobody."""
    node = Node("a", Membership.of("abc"), PLAIN, [Entry(1, 1, b"x")], term=1)
    [to_b, to_c], _ = campaign(node)
    step(node, VoteResponse(2, "b", "a", True, context=to_b.context))
    assert node.core.role is Role.LEADER
    for _ in range(1_000):
        node.core.tick()
    step(node, VoteResponse(2, "c", "a", True, context=to_c.context))
    step(node, AppendEntriesRequest(3, "b", "a", 0, 0))
    assert campaign(node)[1] < 20


@pytest.mark.slow
def test_election_timeout_grows_with_vote_latency_up_to_a_cap():
    for late, least, most in ((30, 60, 120), (360_000, 200, 400)):
        node = alone(config=PLAIN)
        [to_b, _], _ = campaign(node)
        for _ in range(late):
            node.core.tick()
        node.collect()
        step(node, VoteResponse(1, "b", "a", True, context=to_b.context))
        campaign(node)
        assert least <= campaign(node)[1] <= most


def test_new_leader_commits_a_no_op_entry_of_its_term():
    """§5.2 and §8: the winner tells everyone, with an empty entry of its term."""
    net = Net(3)
    core = net.elect("a")
    assert [net[name].leader for name in "abc"] == ["a", "a", "a"]
    assert terms(core) == [core.term]
    assert core.log.commit == 1
    assert core.status().matches == {"b": 1, "c": 1}


def test_candidate_rejected_by_a_majority_becomes_a_follower():
    """§5.2: a majority of refusals ends the candidacy; a new one begins after another timeout."""
    node = alone(config=PLAIN)
    while node.core.role is not Role.CANDIDATE:
        node.core.tick()
    node.collect()
    step(node, VoteResponse(1, "b", "a", False))
    assert node.core.role is Role.CANDIDATE
    step(node, VoteResponse(1, "c", "a", False))
    assert (node.core.role, node.core.term) == (Role.FOLLOWER, 1)


def test_undecided_election_is_retried_in_a_new_term():
    """§5.2: nobody wins, and a new election begins in a new term."""
    node = alone(config=PLAIN)
    while node.core.role is not Role.CANDIDATE:
        node.core.tick()
    while node.core.term < 2:
        node.core.tick()
    assert node.core.role is Role.CANDIDATE


@pytest.mark.parametrize("role", [Role.PRE_CANDIDATE, Role.CANDIDATE])
def test_candidate_becomes_a_follower_on_an_append_of_its_term(role):
    """§5.2: an append of a term as high as its own is from the legitimate leader."""
    node = alone(config=CONFIG if role is Role.PRE_CANDIDATE else PLAIN)
    while node.core.role is not role:
        node.core.tick()
    node.collect()
    step(node, AppendEntriesRequest(node.core.term, "b", "a", 0, 0))
    assert (node.core.role, node.core.leader) == (Role.FOLLOWER, "b")


@pytest.mark.parametrize(
    "message",
    [
        AppendEntriesRequest(7, "b", "a", 0, 0),
        AppendEntriesResponse(7, "b", "a", True),
        VoteResponse(7, "b", "a", False),
        VoteResponse(7, "b", "a", False, pre_vote=True),
    ],
)
def test_leader_steps_down_on_any_message_with_a_higher_term(message):
    """§5.1: a leader that learns of a higher term reverts to follower state at once."""
    net = Net(3)
    net.elect("a")
    step(net.nodes["a"], message)
    assert (net["a"].role, net["a"].term) == (Role.FOLLOWER, 7)
    assert net["a"].leader == ("b" if isinstance(message, AppendEntriesRequest) else None)


def test_raft_stale_term_request_is_rejected_with_the_current_term():
    """§5.1: a request with a stale term is rejected; a stale answer is ignored."""
    node = alone(term=5)
    [answer] = step(node, AppendEntriesRequest(4, "b", "a", 0, 0, context=9))
    assert (answer.term, answer.success, answer.context) == (5, False, 9)
    [answer] = step(node, InstallSnapshot(4, "b", "a", Snapshot(9, 4)))
    assert (answer.term, answer.success) == (5, False)
    [answer] = step(node, VoteRequest(4, "b", "a", 9, 4))
    assert (answer.term, answer.granted) == (5, False)
    assert step(node, AppendEntriesResponse(4, "b", "a", True)) == []
    assert step(node, TimeoutNow(4, "b", "a")) == []


def test_node_votes_for_only_the_first_candidate_of_a_term():
    """§5.2: each server votes for at most one candidate in a term; to the same one it says yes again."""
    node = alone()
    answers = [step(node, VoteRequest(1, name, "a", 0, 0))[0].granted for name in "bcb"]
    assert answers == [True, False, True]


def test_vote_is_persisted_before_the_response_and_survives_a_restart():
    """§5.2, figure 2: the vote is durable before the answer leaves."""
    node = alone()
    node.core.step(VoteRequest(1, "b", "a", 0, 0))
    assert node.collect(persist=False) == []
    assert node.pending.hard_state == HardState(1, "b")
    assert [m.granted for m in node.persist()] == [True]
    node.restart()
    assert [m.granted for m in step(node, VoteRequest(1, "c", "a", 0, 0))] == [False]


def test_candidate_counts_its_own_vote_only_once_it_is_durable():
    """Figure 2: without that, a leader of one could forget its term and lead it again with other entries."""
    node = Node("a", Membership.of("a"), CONFIG)
    while node.core.role is Role.FOLLOWER:
        node.core.tick()
    node.collect(persist=False)
    assert (node.core.role, node.pending.hard_state) == (Role.CANDIDATE, HardState(1, "a"))
    node.persist()
    assert node.core.role is Role.LEADER


def test_higher_term_during_the_vote_write_ends_the_candidacy():
    node = Node("a", Membership.of("a"), PLAIN)
    while node.core.role is Role.FOLLOWER:
        node.core.tick()
    node.collect(persist=False)
    node.core.step(VoteRequest(9, "b", "a", 5, 8))
    node.persist()
    assert (node.core.role, node.core.term) == (Role.FOLLOWER, 9)
    node.core.advance()  # nothing is on its way: no effect


def test_persisted_vote_of_an_earlier_term_does_not_elect_the_candidate():
    node = Node("a", Membership.of("a"), PLAIN)
    while node.core.role is Role.FOLLOWER:
        node.core.tick()
    node.collect(persist=False)
    for _ in range(20):
        node.core.tick()
    assert node.core.term == 2
    node.persist()
    assert node.core.role is Role.CANDIDATE
    node.collect()
    assert node.core.role is Role.LEADER


# --- §5.3: log replication -----------------------------------------------------------------------


def test_committed_proposals_are_applied_in_order_on_all_nodes():
    """§5.3: replicated, committed by a majority, applied on all in the order of the log."""
    net = Net(3)
    core = net.elect("a")
    assert [core.propose(b"x"), core.propose(b"y")] == [2, 3]
    net.settle()
    assert [net.nodes[name].applied for name in "abc"] == [[b"x", b"y"]] * 3


def test_commit_index_is_piggybacked_on_the_next_append_or_sent_after_two_ticks():
    """A separate message for each commit would cost as much as the entry."""
    net = Net(3, config=replace(CONFIG, heartbeat_ticks=9))
    core = net.elect("a")

    def acknowledged():
        """Have b store what a sends, and return what a says then."""
        sent = [message for message in net.nodes["a"].collect() if message.target == "b"]
        for request in sent:
            net["b"].step(request)
        for answer in net.nodes["b"].collect():
            core.step(answer)
        return sent, net.nodes["a"].collect()

    first = core.propose(b"x")
    _, after = acknowledged()
    assert (core.log.commit, after) == (first, [])
    core.propose(b"y")
    (request,), after = acknowledged()
    assert (request.leader_commit, after) == (first, [])
    core.tick()
    assert net.nodes["a"].collect() == []
    core.tick()
    notices = [(m.target, m.entries, m.leader_commit) for m in net.nodes["a"].collect()]
    assert notices == [("b", (), first + 1), ("c", (), first + 1)]
    core.tick()
    assert net.nodes["a"].collect() == []


def test_leader_commits_with_a_majority_but_not_with_a_minority():
    """§5.3: a majority is enough; one slow server does not delay it."""
    net = Net(3)
    core = net.elect("a")
    net.isolate("c")
    core.propose(b"x")
    net.settle()
    assert net.nodes["a"].applied == [b"x"]
    net.isolate("b")
    core.propose(b"y")
    net.settle()
    assert net.nodes["a"].applied == [b"x"]


def test_follower_acknowledges_entries_only_after_persisting_them():
    """§5.3, figure 2: what is acknowledged is durable."""
    node = alone()
    node.core.step(AppendEntriesRequest(1, "b", "a", 0, 0, log(1)))
    assert node.collect(persist=False) == []
    assert [m.match for m in node.persist()] == [1]


def test_follower_acknowledges_a_snapshot_only_after_persisting_it():
    """Figure 2, "before responding to RPCs": a heartbeat that comes meanwhile must not be answered with a promise."""
    node = alone(term=1)
    step(node, AppendEntriesRequest(1, "b", "a", 0, 0))
    node.core.step(InstallSnapshot(1, "b", "a", Snapshot(9, 1, node.core.log.membership)))
    assert node.collect(persist=False) == []
    node.core.step(AppendEntriesRequest(1, "b", "a", 0, 0, (), 0, 1))
    assert node.collect(persist=False) == []
    assert [answer.match for answer in node.persist()] + [answer.match for answer in node.collect()] == [9, 9]


def test_leader_counts_its_own_entry_only_once_it_is_durable():
    """Thesis §10.2.1: the leader writes while others write, and counts itself when done."""
    net = Net(3)
    core = net.elect("a")
    net.isolate("c")
    core.propose(b"x")
    request = net.nodes["a"].collect(persist=False)[0]
    [answer] = step(net.nodes["b"], request)
    core.step(answer)
    assert core.log.commit == 1
    net.nodes["a"].persist()
    assert core.log.commit == 2


@pytest.mark.parametrize(
    ("follower", "name"),
    [
        ((1, 1, 1, 4, 4, 5, 5, 6, 6), "a"),
        ((1, 1, 1, 4), "b"),
        ((1, 1, 1, 4, 4, 5, 5, 6, 6, 6, 6), "c"),
        ((1, 1, 1, 4, 4, 5, 5, 6, 6, 6, 7, 7), "d"),
        ((1, 1, 1, 4, 4, 4, 4), "e"),
        ((1, 1, 1, 2, 2, 2, 3, 3, 3, 3, 3), "f"),
    ],
)
def test_leader_overwrites_divergent_follower_logs(follower, name):
    """§5.3, figure 7: each of the logs a to f becomes the leader's."""
    leader = log(1, 1, 1, 4, 4, 5, 5, 6, 6, 6)
    net = Net(3, logs=[leader, log(*follower), leader], terms=[7, 7, 7])
    core = net.elect("a")
    net.tick(5)
    assert terms(net["b"]) == terms(core) == [1, 1, 1, 4, 4, 5, 5, 6, 6, 6, core.term]
    assert net["b"].log.commit == core.log.last_index, name


def test_log_backtracking_skips_a_whole_conflicting_term_per_rejection():
    """§5.3, last part: one rejected request a conflicting term, not one an entry."""
    leader, follower = log(*[1] * 5, *[4] * 30), log(*[1] * 5, *[2] * 30)
    net = Net(3, logs=[leader, follower, leader], terms=[4, 4, 4])
    net.elect("a")
    net.tick(5)
    assert len(net.sent(AppendEntriesResponse, sender="b", success=False)) <= 2
    assert terms(net["b"]) == terms(net["a"])


def test_append_with_a_mismatched_previous_entry_is_rejected_with_a_hint():
    """§5.3: the consistency check; the answer says where agreement is possible."""
    node = alone(log(1, 1, 2), term=2)
    [answer] = step(node, AppendEntriesRequest(3, "b", "a", 5, 2, ()))
    assert (answer.success, answer.match, answer.match_term, answer.rejected) == (False, 3, 2, 5)
    [answer] = step(node, AppendEntriesRequest(3, "b", "a", 3, 1, log(1, 1, 1, 3)[3:]))
    assert (answer.success, answer.match, answer.match_term) == (False, 2, 1)
    assert terms(node.core) == [1, 1, 2]


def test_delayed_append_does_not_truncate_matching_entries():
    """§5.3: entries after the last new one stay unless they conflict: they may be acknowledged."""
    node = alone()
    step(node, AppendEntriesRequest(1, "b", "a", 0, 0, log(1, 1, 1)))
    [answer] = step(node, AppendEntriesRequest(1, "b", "a", 0, 0, log(1), leader_commit=3))
    assert terms(node.core) == [1, 1, 1]
    assert (answer.match, node.core.log.commit) == (1, 1)


def test_append_that_starts_below_the_commit_index_is_accepted():
    """§5.4.3: what is committed agrees."""
    node = alone()
    step(node, AppendEntriesRequest(1, "b", "a", 0, 0, log(1, 1), leader_commit=2))
    [answer] = step(node, AppendEntriesRequest(1, "b", "a", 0, 0, log(1, 1, 1), leader_commit=3))
    assert (answer.success, answer.match, node.core.log.commit) == (True, 3, 3)
    [answer] = step(node, AppendEntriesRequest(1, "b", "a", 1, 1))
    assert (answer.success, answer.match) == (True, 3)


def test_appends_are_pipelined_within_size_and_inflight_limits():
    """§5.3 and thesis §10.2.1: many requests are sent before the first answer, each within the limits."""
    net = Net(3, config=replace(CONFIG, max_entries=2, max_bytes=3, max_inflight=2))
    core = net.elect("a")
    for command in (b"1", b"2", b"3", b"444", b"5", b"6"):
        core.propose(command)
    sent = [m for m in net.nodes["a"].collect() if m.target == "b"]
    assert [[e.command for e in m.entries] for m in sent] == [[b"1", b"2"], [b"3"]]
    assert len(core.progress["b"].inflight) == 2
    net.settle()
    for message in sent:
        net["b"].step(message)
    net.settle()
    net.tick(4)
    assert net.nodes["b"].applied == [b"1", b"2", b"3", b"444", b"5", b"6"]


def test_lost_append_is_resent_after_the_next_heartbeat():
    """§5.3: the leader retries until all followers have all entries."""
    net = Net(3)
    core = net.elect("a")
    net.isolate("b")
    core.propose(b"x")
    net.settle()
    net.heal()
    assert core.progress["b"].next == 3
    net.tick(4)
    assert net.nodes["b"].applied == [b"x"]


def test_unreachable_follower_is_probed_until_it_responds():
    net = Net(3)
    core = net.elect("a")
    core.report_unreachable("b")
    assert (core.progress["b"].state, core.progress["b"].active) == (Replication.PROBE, False)
    core.report_unreachable("zz")
    net.tick(4)
    assert core.progress["b"].state is Replication.REPLICATE


def test_stale_responses_do_not_change_follower_progress():
    net = Net(3)
    core = net.elect("a")
    core.propose(b"x")
    net.settle()
    before = repr(core.progress["b"])
    for answer in (
        AppendEntriesResponse(core.term, "b", "a", True, match=1),
        AppendEntriesResponse(core.term, "b", "a", False, match=0, rejected=1),
        AppendEntriesResponse(core.term, "stranger", "a", True, match=9),
        VoteResponse(core.term, "b", "a", True),
    ):
        core.step(answer)
    assert repr(core.progress["b"]) == before


# --- §5.4: safety --------------------------------------------------------------------------------


@pytest.mark.parametrize(
    ("last_index", "last_term", "granted"), [(2, 2, True), (3, 2, True), (1, 3, True), (1, 2, False), (9, 1, False)]
)
def test_vote_is_denied_to_a_candidate_with_a_stale_log(last_index, last_term, granted):
    """§5.4.1: the later last term, then the longer log."""
    for pre_vote in (False, True):
        node = alone(log(1, 2), term=2)
        [answer] = step(node, VoteRequest(3, "b", "a", last_index, last_term, pre_vote))
        assert answer.granted is granted
        assert node.core.term == (2 if pre_vote else 3)


def test_leader_cannot_commit_earlier_terms_without_an_entry_of_its_own():
    """§5.4.2, figure 8: only when an entry of the leader's own term is, and then with it."""
    net = Net(3, logs=[log(1, 2), log(1, 2), log(1)], terms=[3, 3, 3], config=PLAIN)
    core = net["a"]
    while core.role is not Role.CANDIDATE:
        core.tick()
    net.nodes["a"].collect()
    core.step(VoteResponse(core.term, "b", "a", True))
    assert core.role is Role.LEADER
    core.step(AppendEntriesResponse(core.term, "b", "a", True, match=2))
    core.step(AppendEntriesResponse(core.term, "c", "a", True, match=2))
    assert core.log.commit == 0
    net.nodes["a"].collect()
    core.step(AppendEntriesResponse(core.term, "b", "a", True, match=3))
    assert core.log.commit == 3


# --- §6 and thesis chapter 4: members ------------------------------------------------------------


def test_learner_replicates_but_neither_counts_for_quorum_nor_campaigns():
    """Thesis §4.2.1: a non-voting member is not counted, and never stands."""
    net = Net(3, learners=["l"])
    core = net.elect("a")
    core.propose(b"x")
    net.settle()
    assert net.nodes["l"].applied == [b"x"]
    net.isolate("b", "c")
    core.propose(b"y")
    net.settle()
    assert core.log.commit == 2
    for _ in range(50):
        net["l"].tick()
    assert net["l"].role is Role.FOLLOWER
    assert (net["l"].leader, net["l"].last_leader()) == (None, "a")


def test_added_voter_counts_for_quorum_as_soon_as_the_entry_is_appended():
    """Thesis §4.1: the new configuration is in force from its entry on."""
    net = Net(3)
    core = net.elect("a")
    net.add("d")
    assert core.propose_membership(Membership.of("abcd"), command=b"join") == 2
    assert core.log.membership.voters == frozenset("abcd")
    net.tick(8)
    assert net["d"].log.membership.voters == frozenset("abcd")
    net.isolate("b", "c")
    core.propose(b"x")
    net.settle()
    assert core.log.commit == 2  # two of four are no majority


def test_node_with_its_own_uncommitted_removal_still_campaigns():
    """Thesis §4.2.2, figure 4.6: it alone has the entry that removes it, so nobody else can be elected."""
    net = Net(2)
    core = net.elect("a")
    net.isolate("a")
    core.propose_membership(Membership.of("b"))
    net.settle()
    net.nodes["a"].restart()
    net.heal()
    net.tick(80)
    assert net.leader() is net["b"]
    assert net["b"].log.membership.voters == {"b"}
    for _ in range(50):
        net["a"].tick()
    assert net["a"].role is Role.FOLLOWER  # now it knows that it is out


def test_new_leader_replicates_a_removal_to_the_member_that_missed_it():
    """Thesis §4.2.3: a leader that does not know yet what is committed sends to all who may still have a vote."""
    net = Net(3)
    core = net.elect("a")
    net.isolate("c")
    core.propose_membership(Membership.of("ab"))
    net.settle()
    for name in "ab":
        net.nodes[name].restart()
    net.heal()
    net.elect("b")
    assert net["c"].log.membership == Membership.of("ab")


def test_changing_several_voters_needs_both_majorities_of_joint_consensus():
    """§6: the joint membership needs both majorities; the final one follows by itself."""
    net = Net(3)
    core = net.elect("a")
    for name in "de":
        net.add(name)
    core.propose_membership(Membership.of("ade", "c"))
    assert core.log.membership.joint
    net.isolate("b", "c")
    net.tick(4)
    assert core.progress["d"].match == 2
    assert core.log.commit == 1  # the majority of the new alone does not do
    net.heal()
    net.isolate("d", "e")
    net.nodes["b"].core.step(AppendEntriesRequest(core.term, "a", "b", 1, core.term))
    assert core.log.commit == 1
    net.heal()
    net.tick(12)
    assert core.log.membership == Membership.of("ade", "c")
    assert core.log.commit == core.log.last_index == 3
    assert "b" not in core.progress


def test_membership_change_needs_the_previous_change_and_a_term_entry_committed():
    """Thesis §4.1 and its erratum: the last change, and something of this term, must be committed first."""
    net = Net(3)
    core = net.elect("a")
    net.isolate("a")
    core.propose_membership(Membership.of("ab"))
    with pytest.raises(ProposalDropped, match="not committed yet"):
        core.propose_membership(Membership.of("abc"))
    fresh = Net(3, config=PLAIN)
    core = fresh["a"]
    while core.role is not Role.CANDIDATE:
        core.tick()
    fresh.nodes["a"].collect()
    for voter in "bc":
        core.step(VoteResponse(1, voter, "a", True))
    with pytest.raises(ProposalDropped, match="in its term"):
        core.propose_membership(Membership.of("ab"))
    with pytest.raises(ConfigurationError, match="learner and voter"):
        Membership.of("a", "a")


def test_empty_or_joint_target_membership_is_rejected():
    core = Net(3)
    leader = core.elect("a")
    for target in (Membership.of(""), Membership(frozenset("a"), outgoing=frozenset("b"))):
        with pytest.raises(ProposalDropped, match="have a voter"):
            leader.propose_membership(target)


def test_a_removed_leader_steps_down_after_the_commit():
    """§6: it manages a cluster that it is no part of, and does not count itself, until the change is committed."""
    net = Net(3)
    core = net.elect("a")
    core.propose_membership(Membership.of("bc"))
    assert core.role is Role.LEADER
    net.settle()
    assert (core.role, core.leader) == (Role.FOLLOWER, None)
    assert net["b"].log.commit == 2
    for _ in range(60):
        core.tick()
    assert core.role is Role.FOLLOWER
    net.tick(40)
    assert net.leader().id in "bc"


def test_leader_replicates_to_a_removed_member_until_it_learns_of_its_removal():
    net = Net(3)
    core = net.elect("a")
    core.propose_membership(Membership.of("ab"))
    net.tick(4)
    assert net["c"].log.commit == 2
    net.tick(20)
    assert "c" not in core.progress


def test_leader_keeps_tracking_a_member_whose_removal_is_uncommitted():
    """§6: while a change is open, nothing is concluded from it: an older entry commits, nobody is forgotten."""
    net = Net(3, config=PLAIN)
    core = net.elect("a")
    net.isolate("a")
    core.propose(b"x")
    core.propose_membership(Membership.of("ab"))
    net.settle()
    core.step(AppendEntriesResponse(core.term, "b", "a", True, match=2))
    assert (core.log.commit, core.log.membership_index) == (2, 3)
    net.tick(11, "a")
    assert sorted(core.progress) == ["b", "c"]


def test_overwritten_membership_entry_reverts_to_the_previous_membership():
    """§6: a server uses the latest configuration in its log; when that entry goes, the one before is back."""
    node = alone()
    change = Entry(1, 2, b"", Membership.of("abcd"))
    step(node, AppendEntriesRequest(1, "b", "a", 0, 0, (Entry(1, 1), change)))
    assert node.core.log.membership == Membership.of("abcd")
    step(node, AppendEntriesRequest(2, "c", "a", 1, 1, (Entry(2, 2),)))
    assert node.core.log.membership == Membership.of("abc")


# --- §7: snapshots -------------------------------------------------------------------------------


def compacted(count=6):
    net = Net(3)
    core = net.elect("a")
    net.isolate("c")
    for number in range(count):
        core.propose(b"%d" % number)
    net.settle()
    net.nodes["a"].compact()
    net.nodes["b"].compact()
    net.heal()
    return net, core


def test_follower_behind_the_compacted_log_gets_a_snapshot():
    """§7: then it goes on from there."""
    net, core = compacted()
    net.tick(4)
    assert net.nodes["c"].restored.data == (b"state 7",)
    core.propose(b"more")
    net.settle()
    assert net.nodes["c"].applied == [b"more"]
    assert net["c"].log.base == 7
    assert len(net.snapshots()) == 1


@pytest.mark.parametrize("keep", [6, 100])
def test_entries_retained_by_compaction_spare_a_lagging_follower_a_snapshot(keep):
    net = Net(3)
    core = net.elect("a")
    net.isolate("c")
    for number in range(6):
        core.propose(b"%d" % number)
    net.settle()
    net.nodes["a"].compact(keep=keep)
    net.heal()
    net.tick(4)
    assert net.snapshots() == []
    assert len(net.nodes["c"].applied) == 6


def test_snapshot_is_neither_sent_to_an_inactive_follower_nor_sent_twice():
    """§7: a member that does not answer is sent no snapshot; one that is on its way is not sent again."""
    net, core = compacted()
    net.isolate("c")
    core.progress["c"].active = False
    net.tick(20)
    assert net.snapshots() == []
    net.heal()
    net.cut = {("a", "c")}
    core.step(AppendEntriesResponse(core.term, "c", "a", False, match=0, rejected=core.progress["c"].next - 1))
    net.settle()
    net.tick(30)
    assert len(net.snapshots()) == 1
    assert core.progress["c"].paused


@pytest.mark.parametrize("probing", [False, True])
def test_follower_catches_up_when_its_lost_inflight_entries_were_compacted(probing):
    """No heartbeat can refer to those entries, so the follower rejects none."""
    net = Net(3, config=replace(CONFIG, max_inflight=2))
    core = net.elect("a")
    net.isolate("c")
    if probing:
        core.report_unreachable("c")
    for number in range(6):
        core.propose(b"%d" % number)
        net.settle()
    assert core.progress["c"].paused
    assert core.progress["c"].state is (Replication.PROBE if probing else Replication.REPLICATE)
    net.nodes["a"].compact()
    net.nodes["c"].restart()  # it says that it has less than it has acknowledged: what it knows to be committed
    net.heal()
    net.tick(8)
    assert net["c"].log.commit == core.log.commit


def test_lost_raft_snapshot_is_resent_after_a_send_failure_or_a_timeout():
    """§7: by the report of the transport, or by its own patience."""
    for report in (True, False):
        net, core = compacted()
        net.tick(1)
        net.nodes["c"].restart()
        core.progress["c"].match, core.progress["c"].next = 0, 1
        core.progress["c"].sent_snapshot(7)
        assert not core.progress["c"].acknowledge(0)
        net.tick(10)
        before = len(net.snapshots())
        if report:
            core.report_unreachable("c")
        net.tick(8 if report else 200)
        assert len(net.snapshots()) == before + 1
        assert net["c"].log.commit == 7


@pytest.mark.slow
def test_snapshot_is_not_resent_while_the_transport_reports_progress():
    """§7: a large one takes longer than any election timeout; the transport says that it is on its way."""
    net, core = compacted()
    net.tick(1)
    net.nodes["c"].restart()
    core.progress["c"].match, core.progress["c"].next = 0, 1
    core.progress["c"].sent_snapshot(7)
    before = len(net.snapshots())
    for _ in range(400):
        core.report_snapshot("c")
        core.report_snapshot("who was removed meanwhile")
        net.tick(1)
    assert len(net.snapshots()) == before
    net.tick(400)
    assert len(net.snapshots()) == before + 1


def test_snapshot_already_covered_by_the_log_is_not_restored():
    """§7: stale snapshots are ignored; one of a prefix of the log keeps what follows."""
    node = alone()
    step(node, AppendEntriesRequest(1, "b", "a", 0, 0, log(1, 1, 1), leader_commit=1))
    [answer] = step(node, InstallSnapshot(1, "b", "a", Snapshot(1, 1, Membership.of("abc"), (b"old",))))
    assert (node.restored, answer.match, terms(node.core)) == (None, 1, [1, 1, 1])
    [answer] = step(node, InstallSnapshot(1, "b", "a", Snapshot(2, 1, Membership.of("abc"), (b"known",))))
    assert (node.restored, answer.match, node.core.log.commit) == (None, 2, 2)
    assert terms(node.core) == [1, 1, 1]


def test_snapshot_replaces_a_conflicting_log():
    """§7: the whole log goes, also what was just being written."""
    node = alone(log(1, 1), term=1)
    node.core.step(AppendEntriesRequest(1, "b", "a", 2, 1, log(1, 1, 1)[2:]))
    node.collect(persist=False)
    snapshot = Snapshot(9, 2, Membership.of("abcd"), (b"new",))
    node.core.step(InstallSnapshot(2, "b", "a", snapshot))
    node.persist()
    assert [m.match for m in node.collect() if m.term == 2] == [9]
    assert (node.restored, node.core.log.commit, node.core.log.membership) == (snapshot, 9, Membership.of("abcd"))
    node.restart()
    assert node.core.log.last_index == 9


def test_leader_keeps_sending_while_its_disk_write_is_pending():
    """Thesis §10.2.1: heartbeats leave; what has to be durable first waits, until the one write has ended."""
    net = Net(3)
    core = net.elect("a")
    core.propose(b"x")
    net.nodes["a"].collect(persist=False)
    core.propose(b"y")
    for _ in range(3):
        core.tick()
    ready = core.ready()
    assert len(ready.messages) == 4
    assert not ready.persists
    assert not core.has_ready
    net.nodes["a"].persist()
    assert [entry.command for entry in core.ready().entries] == [b"y"]


def test_entries_overwritten_during_a_disk_write_are_persisted_again():
    node = alone()
    node.core.step(AppendEntriesRequest(1, "b", "a", 0, 0, log(1, 1, 1)))
    node.collect(persist=False)
    node.core.step(AppendEntriesRequest(2, "c", "a", 1, 1, (Entry(2, 2, (b"new",)),)))
    node.persist()
    assert node.core.log.stable == 1
    node.collect()
    assert [entry.term for entry in node.entries] == [1, 2]


# --- §8, thesis §6.4: reads ----------------------------------------------------------------------


def test_read_index_waits_for_a_heartbeat_quorum():
    """Thesis §6.4: the leader makes sure that it leads, after the read came."""
    net = Net(3)
    core = net.elect("a")
    core.read_index(7)
    net.isolate("a")
    net.settle()
    assert net.nodes["a"].reads == []
    net.heal()
    net.tick(4)
    assert net.nodes["a"].reads == [(7, 1)]


def test_response_to_an_earlier_heartbeat_does_not_confirm_a_read():
    """Thesis §6.4: only what was sent after the read came."""
    net = Net(3)
    core = net.elect("a")
    old = core._rounds.number
    core.read_index(7)
    net.nodes["a"].collect()
    core.step(AppendEntriesResponse(core.term, "b", "a", True, match=1, context=old))
    assert net.nodes["a"].collect() == []
    assert net.nodes["a"].reads == []
    core.step(AppendEntriesResponse(core.term, "b", "a", True, match=1, context=old + 1))
    net.nodes["a"].collect()
    assert net.nodes["a"].reads == [(7, 1)]


def test_read_index_waits_for_a_commit_in_the_leaders_term():
    """§8: until then the leader does not know what is committed."""
    net = Net(3, config=PLAIN)
    core = net["a"]
    while core.role is not Role.CANDIDATE:
        core.tick()
    net.nodes["a"].collect()
    for voter in "bc":
        core.step(VoteResponse(1, voter, "a", True))
    core.read_index(7)
    assert net.nodes["a"].collect() != []
    assert net.nodes["a"].reads == []
    core.step(AppendEntriesResponse(1, "b", "a", True, match=1))
    net.settle()
    assert net.nodes["a"].reads == [(7, 1)]


def test_pending_reads_fail_when_the_leader_steps_down():
    """Thesis §6.4: waiting reads are answered with no; a follower refuses with the leader's name."""
    net = Net(3)
    core = net.elect("a")
    net.isolate("a")
    core.read_index(1)
    net.settle()
    core.read_index(2)
    core.step(AppendEntriesRequest(core.term + 1, "b", "a", 0, 0))
    net.settle()
    assert net.nodes["a"].reads == [(1, None), (2, None)]
    with pytest.raises(NotLeader) as caught:
        core.read_index(3)
    assert caught.value.leader == "b"


def test_single_voter_confirms_a_read_immediately():
    node = Node("a", Membership.of("a"), CONFIG)
    while node.core.role is not Role.LEADER:
        node.core.tick()
        node.collect()
    node.core.read_index(1)
    node.collect()
    assert node.reads == [(1, 1)]


LEASE = replace(CONFIG, lease_reads=True)


def test_lease_read_needs_no_heartbeat_round_until_the_lease_expires():
    """Thesis §6.4.1: while a majority answered so lately that nobody else can be elected."""
    net = Net(3, config=LEASE)
    net.tick(12)
    core = net.elect("a")
    core.read_index(0)
    assert net.nodes["a"].collect() != []  # no round was answered yet: it needs one
    net.tick(7)
    net.nodes["a"].reads.clear()
    net.isolate("a")
    core.read_index(1)
    net.settle()
    assert net.nodes["a"].reads == [(1, core.log.commit)]
    net.tick(9, "a")
    core.read_index(2)
    net.settle()
    assert len(net.nodes["a"].reads) == 1


def test_leadership_transfer_invalidates_the_read_lease():
    """Thesis §6.4.1: the one who is asked to stand may be elected at once."""
    net = Net(3, config=LEASE)
    net.tick(12)
    core = net.elect("a")
    net.tick(4)
    net.isolate("a")
    core.transfer_leadership("b")
    net.settle()
    core.read_index(1)
    net.settle()
    assert net.nodes["a"].reads == []


def test_restarted_node_with_lease_reads_denies_votes_for_one_election_timeout():
    """Thesis §6.4.1: it refuses to vote until an election timeout has passed."""
    node = alone(config=LEASE)
    assert [m.granted for m in step(node, VoteRequest(1, "b", "a", 0, 0))] == [False]
    for _ in range(10):
        node.core.tick()
    assert [m.granted for m in step(node, VoteRequest(1, "b", "a", 0, 0))] == [True]


def test_follower_honours_the_leader_lease_after_its_term_increases():
    """Thesis §6.4.1: an answer to an old question brings a new term, and no leader of it: the old one has its lease."""
    node = alone(config=LEASE, term=1)
    for _ in range(10):
        node.core.tick()
    step(node, AppendEntriesRequest(1, "b", "a", 0, 0))
    step(node, TimeoutNow(1, "b", "a", successor="c"))
    step(node, VoteResponse(2, "c", "a", False))
    assert (node.core.term, node.core.leader) == (2, None)
    assert [m.granted for m in step(node, VoteRequest(2, "c", "a", 0, 0))] == [False]
    assert [m.granted for m in step(node, VoteRequest(2, "c", "a", 0, 0, transfer=True))] == [True]


def test_leader_lease_expires_during_a_process_pause():
    """Thesis §6.4.1: no ticks are missed on waking up, but others may have been elected meanwhile."""
    net = Net(3, config=LEASE)
    net.tick(12)
    core = net.elect("a")
    net.tick(4)
    net.isolate("a")
    core.now += 10
    core.read_index(1)
    net.settle()
    assert net.nodes["a"].reads == []


def test_lease_reads_require_check_quorum():
    """Thesis §6.4.1: without it nobody respects the lease."""
    with pytest.raises(ConfigurationError, match="requires check_quorum"):
        CoreConfig(lease_reads=True, check_quorum=False)


# --- thesis §9.6, §6.2: pre-vote and check-quorum -------------------------------------------------


def test_pre_vote_keeps_a_partitioned_node_from_raising_the_term():
    """Thesis §9.6: it asks in vain, and comes back as a follower of the same term."""
    net = Net(3)
    core = net.elect("a")
    term = core.term
    net.isolate("c")
    net.tick(100)
    assert net["c"].term == term
    net.heal()
    net.tick(5)
    assert (core.role, core.term, net["c"].leader) == (Role.LEADER, term, "a")


def test_partitioned_node_raises_the_term_without_pre_vote():
    """§5.2: the same node stands in term after term; the leader steps down when it hears of it."""
    net = Net(3, config=PLAIN)
    core = net.elect("a")
    term = core.term
    net.isolate("c")
    net.tick(100)
    assert net["c"].term > term
    net.heal()
    net.tick(60)
    assert net.leader().term > term


def test_pre_vote_response_for_another_term_is_ignored():
    """Thesis §9.6: an answer about another term than the next says nothing."""
    node = alone(term=4)
    while node.core.role is not Role.PRE_CANDIDATE:
        node.core.tick()
    node.collect()
    assert step(node, VoteResponse(9, "b", "a", True, pre_vote=True)) == []
    assert (node.core.role, node.core.term) == (Role.PRE_CANDIDATE, 4)
    assert step(node, VoteResponse(4, "b", "a", False)) == []
    assert node.core.role is Role.PRE_CANDIDATE


def test_a_leader_without_a_majority_steps_down():
    """Thesis §6.2: within an election timeout or two; with check-quorum off it stays."""
    for config, role in ((CONFIG, Role.FOLLOWER), (PLAIN, Role.LEADER)):
        net = Net(3, config=config)
        core = net.elect("a")
        net.isolate("a")
        net.tick(25, "a")
        assert core.role is role


def test_follower_with_a_live_leader_votes_only_for_the_announced_transferee():
    """§6, last part: within the shortest election timeout, whatever the term; not when the leader asked for it.

    That a candidate says so is not enough, nor that somebody else does.
    """
    node = alone()
    step(node, AppendEntriesRequest(1, "b", "a", 0, 0))
    [answer] = step(node, VoteRequest(5, "c", "a", 9, 4))
    assert (answer.granted, answer.term, node.core.term) == (False, 1, 1)
    for told, candidacy in (
        (None, VoteRequest(2, "c", "a", 9, 4, transfer=True)),
        (TimeoutNow(1, "c", "a", successor="c"), VoteRequest(2, "c", "a", 9, 4, transfer=True)),
        (TimeoutNow(1, "b", "a", successor="c"), VoteRequest(3, "c", "a", 9, 4, transfer=True)),
        (None, VoteRequest(2, "b", "a", 9, 4, transfer=True)),
        (None, VoteRequest(2, "c", "a", 9, 4)),
    ):
        assert told is None or step(node, told) == []
        [answer] = step(node, candidacy)
        assert (answer.granted, node.core.term) == (False, 1)
    [answer] = step(node, VoteRequest(2, "c", "a", 9, 4, transfer=True))
    assert (answer.granted, node.core.term) == (True, 2)
    step(node, AppendEntriesRequest(2, "c", "a", 0, 0))
    for _ in range(9):
        node.core.tick()
    assert [m.granted for m in step(node, VoteRequest(3, "b", "a", 9, 4))] == [False]
    node = alone(config=PLAIN)
    step(node, AppendEntriesRequest(1, "b", "a", 0, 0))
    assert [m.granted for m in step(node, VoteRequest(5, "c", "a", 9, 4))] == [True]


# --- thesis §3.10: transfer ----------------------------------------------------------------------


def test_transfer_without_a_target_picks_the_longest_log():
    net = Net(3)
    core = net.elect("a")
    net.isolate("c")
    core.propose(b"x")
    net.settle()
    core.transfer_leadership()
    assert core.transferee == "b"
    with pytest.raises(ProposalDropped, match="no other voter"):
        Net(1).elect("a").transfer_leadership()


def test_only_a_leader_begins_a_round_of_heartbeats():
    net = Net(3)
    core = net.elect("a")
    before = core.progress["b"].acked
    core.begin_round()
    net.settle()
    assert core.progress["b"].acked > before
    core.step_down()
    net.settle()
    core.begin_round()
    assert (core.role, core.has_ready) == (Role.FOLLOWER, False)


def test_transferee_catches_up_and_becomes_leader():
    """Thesis §3.10: it catches up first, and then wins at once, lease and pre-vote notwithstanding."""
    net = Net(3)
    core = net.elect("a")
    net.isolate("b")
    core.propose(b"x")
    net.settle()
    net.heal()
    core.transfer_leadership("b")
    with pytest.raises(ProposalDropped, match="being transferred to b"):
        core.propose(b"y")
    net.tick(4)
    assert (net.leader().id, core.role, net["c"].leader) == ("b", Role.FOLLOWER, "b")


def test_leader_accepts_proposals_again_after_a_transfer_times_out():
    """Thesis §3.10: after an election timeout."""
    net = Net(3)
    core = net.elect("a")
    net.isolate("b")
    core.propose(b"x")
    core.transfer_leadership("b")
    net.tick(11)
    assert (core.role, core.transferee) == (Role.LEADER, None)
    assert core.propose(b"y") == 3


def test_leadership_can_be_transferred_only_to_another_voter():
    """Thesis §3.10: and only a voter obeys the order to stand."""
    net = Net(3, learners=["l"])
    core = net.elect("a")
    for target in ("a", "l", "zz"):
        with pytest.raises(ProposalDropped, match="not another voter"):
            core.transfer_leadership(target)
    net["l"].step(TimeoutNow(core.term, "a", "l"))
    assert net["l"].role is Role.FOLLOWER
    with pytest.raises(NotLeader):
        net["b"].transfer_leadership("c")


# --- limits --------------------------------------------------------------------------------------


def test_proposals_over_the_size_or_uncommitted_limit_are_dropped():
    net = Net(3, config=replace(CONFIG, max_uncommitted=10, max_bytes=6))
    core = net.elect("a")
    net.isolate("a")
    core.propose(b"123456")
    for command, text in ((b"12345", "uncommitted"), (b"1234567", "7 bytes"), (b"", "0 bytes")):
        with pytest.raises(ProposalDropped, match=text):
            core.propose(command)
    net.heal()
    net.tick(5)
    core.propose(b"12345")
    with pytest.raises(NotLeader, match="the leader is a"):
        net["b"].propose(b"x")


@pytest.mark.parametrize(
    ("fields", "text"),
    [
        ({"heartbeat_ticks": 0}, "heartbeat_ticks is 0"),
        ({"max_entries": 0}, "max_entries is 0"),
        ({"election_spread": 0}, "election_spread is 0"),
        ({"election_ticks": 5, "heartbeat_ticks": 5}, "must be above heartbeat_ticks"),
    ],
)
def test_invalid_raft_core_settings_are_rejected(fields, text):
    with pytest.raises(ConfigurationError, match=text):
        CoreConfig(**fields)


def test_raft_log_invariant_violation_raises_internal_error():
    node = alone()
    step(node, AppendEntriesRequest(1, "b", "a", 0, 0, log(1, 1), leader_commit=2))
    with pytest.raises(InternalError, match="commit index"):
        node.core.log._truncate(2)
    with pytest.raises(InternalError, match="the log ends at 2"):
        node.core.log.commit_to(3)
    with pytest.raises(InternalError, match="2 is applied"):
        node.core.compact(Snapshot(3, 1), keep=0)
    with pytest.raises(InternalError, match="gap"):
        RaftLog(Snapshot(3, 1), log(1, 1))
    RaftCore("a", RaftLog(Snapshot()), HardState(), random=Random(1))


def test_raft_messages_expose_the_field_names_of_the_paper():
    assert VoteRequest(1, "a", "b", 0, 0).candidate_id == "a"
    assert VoteRequest(1, "a", "b", 0, 0).candidate_id != "b"
    assert AppendEntriesRequest(1, "a", "b", 0, 0).leader_id == "a"
    vote = VoteResponse(1, "b", "a", granted=True)
    assert (vote.voter_id, vote.vote_granted) == ("b", True)
    assert AppendEntriesResponse(1, "b", "a", success=True).follower_id == "b"


@pytest.mark.parametrize(("data", "pieces"), [(b"state", [b"state"]), (b"", [])])
def test_raft_snapshot_given_as_bytes_is_exposed_as_one_chunk(data, pieces):
    assert list(Snapshot(data=data).data) == pieces


MANY = 25 * CONFIG.election_ticks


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
def test_message_with_an_implausibly_high_term_is_dropped_and_counted(kind, term):
    node = alone(log(1, 2), term=3)
    before = repr(node.core)
    assert step(node, messages(term)[kind]) == []
    assert (repr(node.core), node.core.rejected_messages.count) == (before, 1)
    assert f"term {term}" in node.core.rejected_messages.last
    assert " 1>" in repr(node.core.rejected_messages)


def test_raft_accepts_a_term_jump_exactly_at_the_sanity_limit():
    """An isolated node without pre-vote raises its term four times a second, possibly for years."""
    node = alone(term=3)
    [answer] = step(node, AppendEntriesRequest(3 + FURTHEST, "b", "a", 0, 0))
    assert (answer.success, node.core.term, node.core.rejected_messages.count) == (True, 3 + FURTHEST, 0)


def test_cluster_keeps_committing_beside_a_member_with_an_implausible_term():
    net = Net(3)
    core = net.elect("a")
    net["c"]._become_follower(FURTHEST * 9, None)
    for _ in range(5):
        core.propose(b"x")
        net.tick(20)
    assert (core.role, core.term, core.log.commit) == (Role.LEADER, 1, 6)
    assert net["b"].log.commit == 6
    assert core.rejected_messages.count > 5


@pytest.mark.slow
def test_node_adopts_an_implausible_term_after_a_long_time_without_quorum():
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


def test_term_near_the_integer_limit_is_never_adopted():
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
def test_entry_with_the_same_index_and_term_but_other_content_is_rejected(commit):
    """§5.3, log matching: an entry that is here, of the same term and with other content, is from no honest leader."""
    node = alone(log(1, 1, 2), term=2)
    step(node, AppendEntriesRequest(2, "b", "a", 3, 2, leader_commit=commit))
    forged = Entry(1, 2, b"money for me")
    assert step(node, AppendEntriesRequest(2, "b", "a", 1, 1, (forged, Entry(2, 4, b"4")))) == []
    assert (node.core.log.entry(2).command, node.core.log.last_index) == (b"2", 3)
    assert "same index and term" in node.core.rejected_messages.last
    joined = replace(node.core.log.entry(2), membership=Membership.of("m"))
    assert step(node, AppendEntriesRequest(2, "b", "a", 1, 1, (joined,))) == []
    assert node.core.rejected_messages.count == 2
    [answer] = step(node, AppendEntriesRequest(2, "b", "a", 0, 0, log(1, 1, 2, 2)))  # as it is after a lost answer
    assert (answer.success, answer.match, node.core.rejected_messages.count) == (True, 4, 2)


def test_acknowledgement_beyond_the_leaders_log_is_rejected():
    """It would count for entries that are appended later."""
    net = Net(3)
    core = net.elect("a")
    net.isolate("b", "c")
    step(net.nodes["a"], AppendEntriesResponse(1, "b", "a", True, match=9, log_id=2))
    assert core.progress["b"].match == 1
    assert "index 9" in core.rejected_messages.last
    for number in range(8):
        core.propose(b"%d" % number)
    net.nodes["a"].collect()
    assert core.log.commit == 1


# --- transfers -----------------------------------------------------------------------------------


def test_leadership_transfer_is_announced_to_all_followers():
    """Thesis §3.10: the others hear a leader, and would vote for nobody else."""
    net = Net(3)
    core = net.elect("a")
    net.log.clear()
    core.transfer_leadership("b")
    net.settle()
    assert {(order.target, order.successor) for order in net.sent(TimeoutNow)} == {("b", "b"), ("c", "b")}
    assert "to b after term 1" in repr(net["c"].transfer)
    assert net.leader() is net["b"]


# --- the number of the cluster -------------------------------------------------------------------


def test_log_lists_former_members_until_it_is_compacted():
    net = Net(3)
    core = net.elect("a")
    core.propose_membership(Membership.of("ab"))
    net.settle()
    assert [core.log.names(name) for name in "abcd"] == [True, True, True, False]
    net.nodes["a"].compact()
    assert [core.log.names(name) for name in "abcd"] == [True, True, False, False]


def test_cluster_id_survives_leader_and_membership_changes():
    net = Net(3)
    assert [core.cluster_id.number for core in map(net.__getitem__, "abc")] == [0, 0, 0]
    net.found()
    core = net.elect("a")
    net.tick(5)
    number = core.cluster_id.number
    assert 0 < number <= 2**63
    assert " known" in repr(core.cluster_id)
    net.add("d")
    net.elect("b").propose_membership(Membership.of("bcd"))
    net.tick(20)
    assert {net[name].cluster_id.number for name in "bcd"} == {number}
    assert net["b"].log.membership == Membership.of("bcd")
    other = Net(3)
    other.found()
    other.nodes["a"].core.cluster_id._random = Random(5)
    assert other.elect("a").cluster_id.number != number


def test_wiped_node_accepts_a_cluster_id_only_after_peers_confirm_it():
    net = Net(3)
    net.found()
    net.elect("a")
    net.tick(5)
    number = net["a"].cluster_id.number
    node = net.nodes["c"]
    node.wipe(Membership.of("abc"))
    cluster_id = node.core.cluster_id
    assert "unknown" in repr(cluster_id)
    for claim in (number + 1, number):
        assert not cluster_id.recognizes(claim)
        net.log.clear()
        node.core._campaign()
        net.settle()
        right = claim == number
        assert {request.claim for request in net.sent(VoteRequest, sender="c")} == {claim}
        assert {answer.claim for answer in net.sent(VoteResponse, target="c")} == {claim if right else 0}
        assert cluster_id.recognizes(claim) is right
    assert not cluster_id.recognizes(0)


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
def test_raft_core_survives_fuzzed_messages_from_a_member():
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


@pytest.mark.parametrize(("index", "term", "commit"), [(2, 1, 2), (3, 2, 3), (3, 1, 0), (2, 2, 0), (4, 2, 0)])
def test_commit_notice_applies_only_if_the_log_has_that_entry(index, term, commit):
    """§5.3: an entry with the same index and term shows that the logs agree up to it."""
    entries = RaftLog(Snapshot(), log(1, 1, 2))
    assert commit_matching(entries, EntryId(index, term)) is bool(commit)
    assert entries.commit == commit


def test_delayed_rejection_of_a_heartbeat_from_an_earlier_term_confirms_no_read():
    net = Net(3)
    leader = net.elect("a")
    net.tick(30)
    [delayed, *_] = reversed(net.sent(AppendEntriesRequest, target="b"))
    net.elect("b")
    net.elect("a")
    net["b"].step(delayed)
    for rejection in net.nodes["b"].collect():
        leader.step(rejection)
    net.isolate("a")
    leader.read_index(1)
    net.settle()
    assert net.nodes["a"].reads == []


# --- timers --------------------------------------------------------------------------------------


def test_missed_ticks_bring_a_heartbeat_but_no_election():
    net = Net()
    net.elect()
    net.log.clear()
    for name in "abc":
        net[name].miss_ticks(1_000)
    net.tick()
    assert len(net.sent(AppendEntriesRequest)) == 2
    assert not net.sent(VoteRequest)


@pytest.mark.parametrize("gap", [0, CONFIG.election_ticks])
def test_stretched_timeouts_last_only_while_contact_has_gaps(gap):
    net = Net()
    net.elect()
    net.tick(50)
    for name in "abc":
        net[name].timer.measure(1)
        net[name].timer.restart()
    for _ in range(4):
        net.isolate("a")
        net.tick(gap)
        net.heal()
        net.tick(40)
    net.isolate("a")
    net.tick(2 * CONFIG.election_ticks)
    assert [net[name].leader == "a" for name in "abc"] == [bool(gap)] * 3


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(3))
def test_ticks_before_the_due_one_have_no_effect(seed):
    net, random, skipped = Net(learners="l"), Random(seed), 0
    for _ in range(400):
        if random.random() < 0.05:
            net.heal()
            net.isolate(random.choice("abcl"))
        if (leader := net.leader()) and random.random() < 0.2:
            leader.propose(b"x")
            leader.read_index(1)
            net.settle()
        for node in net.nodes.values():
            before = node.core.status()
            for _ in range(node.core.ticks_until_due() - 1):
                node.core.tick()
                skipped += 1
                assert (node.core.has_ready, node.core.status()) == (False, before)
            net.tick(1, node.name)
    assert skipped > 1_000


def test_leader_that_steps_down_names_a_successor_if_there_is_one():
    net, alone = Net(3), Net(1)
    for each in (net, alone):
        each.elect("a").step_down()
        each.settle()
    assert net.leader().id != "a"
    assert alone.leader() is None


def test_successor_is_never_a_learner():
    net = Net(1, learners="l")
    assert net.elect("a").tracker.successor() is None


def test_new_leader_sends_no_snapshot_to_a_restarted_node_that_has_the_entries():
    net = Net()
    net.elect("a")
    for number in range(5):
        net["a"].propose(b"%d" % number)
    net.settle()
    net.nodes["b"].compact()
    net.isolate("a")
    net.tick(25, "b", "c")
    leader = net.elect("b")
    leader.report_unreachable("a")
    net.settle()
    net.nodes["a"].restart()  # it no longer knows its commit index, which would otherwise show what it has
    net.heal()
    net.tick(10)
    assert (net["a"].log.last_index, net.snapshots()) == (leader.log.last_index, [])


def test_idle_leader_sends_fewer_heartbeats_until_a_member_is_silent():
    net = Net(config=replace(CONFIG, heartbeat_ticks=1, idle_heartbeat_ticks=4))
    net.elect()
    net.tick(8)
    core = net["a"]

    def rounds_in(ticks):
        before = core._rounds.number
        net.tick(ticks)
        return core._rounds.number - before

    assert rounds_in(8) == 2
    net.isolate("c")
    net.tick(4)
    assert rounds_in(4) == 4


def test_commit_index_is_sent_only_to_the_follower_that_waits():
    net = Net()
    net.elect()
    core = net["a"]
    for name in "bc":
        core.progress[name].sent_commit = core._replicator._due = 0
    core.tell_commit("no member")
    core.tell_commit("b")
    assert [(each.target, each.leader_commit) for each in core.ready().messages] == [("b", core.log.commit)]


def test_empty_follower_gets_the_last_snapshot_in_place_of_the_first_entry():
    snapshot = Snapshot(index=3, term=1)
    assert RaftLog(snapshot).first_snapshot() is snapshot


def test_initial_state_replaces_the_first_entry_until_it_is_withheld():
    entries = RaftLog(Snapshot(), [Entry(1, 1, b"")])
    entries.commit_to(1)
    entries.offer_initial_state([b"state"])
    assert entries.first_snapshot() == Snapshot(1, 1, entries.membership, [b"state"])
    entries.withhold_initial_state()
    assert entries.first_snapshot() is None
