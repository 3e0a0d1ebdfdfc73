"""Whose word counts towards a majority, in the core and on the wire."""

from dataclasses import replace

import pytest
from hypothesis import given
from hypothesis import strategies as st

from orbit_net._cluster.raft.convert import (
    append_response_from_proto,
    append_response_to_proto,
    vote_from_proto,
    vote_response_from_proto,
    vote_response_to_proto,
    vote_to_proto,
)
from orbit_net._cluster.raft.core.eligibility import QuorumEligibility
from orbit_net._cluster.raft.core.tracker import Progress, Replication
from orbit_net.errors import ConfigurationError, NotLeader, ProposalDropped
from orbit_net.model import NodeId
from orbit_net.proto.orbit.consensus import AppendEntriesResponseProto, VoteRequestProto, VoteResponseProto
from orbit_net.raft import (
    AppendEntriesRequest,
    AppendEntriesResponse,
    Entry,
    Membership,
    RaftConfig,
    Role,
    TimeoutNow,
    VoteRequest,
    VoteResponse,
)
from support.raftnet import CONFIG, Net, Node

pytestmark = pytest.mark.once

NAMES = "abcde"


def node(config=CONFIG, members="abx"):
    """Return the node a, whose others are the test."""
    return Node("a", Membership.of(members), config)


def step(a, message):
    """Step one message and return what comes out."""
    a.core.step(message)
    return a.collect()


def stood(config=CONFIG, members="abx"):
    """Return the node a as a candidate of term 1."""
    a = node(config, members)
    step(a, TimeoutNow(0, "a", "a"))
    assert a.core.role is Role.CANDIDATE
    return a


def led(config=CONFIG):
    """Return the node a as the leader of term 1, elected by b."""
    a = stood(config)
    step(a, VoteResponse(1, "b", "a", True))
    assert a.core.role is Role.LEADER
    return a


def yes(sender, match, *, keeps_log, context=0):
    """Return an acknowledgement of term 1."""
    return AppendEntriesResponse(1, sender, "a", True, match=match, context=context, keeps_log=keeps_log)


# --- votes ---------------------------------------------------------------------------------------


@pytest.mark.parametrize("pre_vote", [False, True])
def test_a_vote_without_a_log_does_not_count(pre_vote):
    """Neither for nor against: the candidate goes on waiting, until somebody who keeps a log answers."""
    a = stood() if not pre_vote else node()
    while pre_vote and a.core.role is not Role.PRE_CANDIDATE:
        a.core.tick()
    role = a.core.role
    for granted in (True, False):
        step(a, VoteResponse(a.core.term + (pre_vote and granted), "x", "a", granted, pre_vote, keeps_log=False))
        assert a.core.role is role
    step(a, VoteResponse(1, "b", "a", True, pre_vote))
    assert a.core.role is not role


def test_a_vote_of_a_trusted_member_counts():
    """A setting says so."""
    a = stood(replace(CONFIG, trusted=frozenset("x")))
    step(a, VoteResponse(1, "x", "a", True, keeps_log=False))
    assert a.core.role is Role.LEADER
    assert a.core.promises.logless == set()


@pytest.mark.parametrize("trusted", ["", "x"])
def test_a_candidate_without_a_log_gets_no_vote(trusted):
    """Its term is taken over all the same, or it would never follow anybody again."""
    a = node(replace(CONFIG, trusted=frozenset(trusted)))
    [answer] = step(a, VoteRequest(4, "x", "a", 0, 0, keeps_log=False))
    assert (answer.granted, a.core.term, a.core.vote) == (bool(trusted), 4, trusted or None)


# --- acknowledgements ----------------------------------------------------------------------------


def test_an_acknowledgement_without_a_log_does_not_commit():
    """What x says it has is on one node of three."""
    a = led()
    index = a.core.propose(b"1")
    step(a, yes("x", index, keeps_log=False))
    assert a.core.log.commit == 0
    assert a.core.status().matches["x"] == 0
    step(a, yes("b", index, keeps_log=True))
    assert a.core.log.commit == index


def test_an_acknowledgement_of_a_trusted_member_commits():
    """As that of any other member."""
    a = led(replace(CONFIG, trusted=frozenset("x")))
    index = a.core.propose(b"1")
    step(a, yes("x", index, keeps_log=False))
    assert a.core.log.commit == index


def test_a_read_is_not_confirmed_without_a_log():
    """Who votes twice may have elected another leader since."""
    a = led()
    step(a, yes("b", 1, keeps_log=True))
    a.core.read_index(7)
    round_ = [m.context for m in a.collect() if isinstance(m, AppendEntriesRequest)][-1]
    a.core.step(yes("x", 1, keeps_log=False, context=round_))
    assert a.core.ready().reads == ()
    a.core.step(yes("b", 1, keeps_log=True, context=round_))
    assert [read.token for read in a.core.ready().reads] == [7]


def test_a_leader_steps_down_when_only_members_without_a_log_answer():
    """Check-quorum counts promises too, so that callers go elsewhere."""
    a = led()
    for _ in range(3 * CONFIG.election_ticks):
        step(a, yes("x", 1, keeps_log=False))
        a.core.tick()
        a.collect()
    assert a.core.role is not Role.LEADER


def test_entries_go_on_to_a_member_without_a_log():
    """It hears of everything, in order, though nothing is counted."""
    a = led()
    for number in range(20):
        sent = a.core.propose(b"%d" % number)
        last = max((m.entries[-1].index for m in a.collect() if m.target == "x" and m.entries), default=0)
        step(a, yes("x", max(last, sent - 1), keeps_log=False))
    assert a.core.progress["x"].next == sent + 1


def test_leadership_is_not_handed_to_a_member_without_a_log():
    """It would never send an entry."""
    a = led()
    step(a, yes("x", 1, keeps_log=False))
    with pytest.raises(ProposalDropped, match="durable log"):
        a.core.transfer_leadership("x")


def test_a_refusal_without_a_log_moves_what_is_sent_next():
    """And nothing else; a member that begins to keep a log is brought up to date from what it really has."""
    a = led()
    for number in range(3):
        a.core.propose(b"%d" % number)
    step(a, yes("x", 4, keeps_log=False))
    step(a, AppendEntriesResponse(1, "x", "a", False, match=0, rejected=4))
    sent = step(a, AppendEntriesResponse(1, "x", "a", False, match=0, rejected=4))
    assert [(m.prev_log_index, len(m.entries)) for m in sent if m.target == "x"] == [(0, 4)]
    step(a, yes("x", 4, keeps_log=True))
    assert a.core.log.commit == 4
    assert a.core.promises.logless == set()


@pytest.mark.parametrize("state", list(Replication))
def test_following_moves_the_window(state):
    """What is acknowledged leaves the window, what is not stays, and ``match`` does not move."""
    progress = Progress(1, 3)
    if state is Replication.SNAPSHOT:
        progress.sent_snapshot(4)
    else:
        progress.state = state
        for index in (2, 4):
            progress.sent(index)
    progress.follow(3)
    assert progress.match == 0
    assert progress.state is (Replication.SNAPSHOT if state is Replication.SNAPSHOT else Replication.REPLICATE)
    assert list(progress.inflight) == ([4] if state is Replication.REPLICATE else [])
    progress.probe()
    assert progress.next == 4


# --- no majority that keeps a log ----------------------------------------------------------------


def test_without_a_majority_that_keeps_a_log_everything_is_refused_with_the_names():
    """At once, on a node that cannot be elected as well as on a leader, for proposals, changes and reads."""
    a = stood(members="axy")
    with pytest.raises(NotLeader):
        a.core.propose(b"1")  # nothing is known of them yet
    for name in "xy":
        step(a, VoteResponse(1, name, "a", True, keeps_log=False))
    assert a.core.role is Role.CANDIDATE
    for verb in (
        lambda: a.core.propose(b"1"),
        lambda: a.core.propose_membership(Membership.of("a")),
        lambda: a.core.read_index(1),
        lambda: a.core.transfer_leadership("x"),
    ):
        with pytest.raises(ProposalDropped, match=": x, y"):
            verb()


def test_a_leader_without_a_log_is_not_where_callers_are_sent():
    """NotLeader would send them to a node that takes nothing."""
    a = node()
    step(a, VoteRequest(1, "x", "a", 0, 0, keeps_log=False))
    step(a, AppendEntriesRequest(1, "x", "a", 0, 0))
    with pytest.raises(ProposalDropped, match="leader x"):
        a.core.propose(b"1")


answers = st.lists(
    st.tuples(st.sampled_from(NAMES[1:]), st.integers(0, 4), st.booleans()),
    max_size=30,
)


@pytest.mark.slow
@given(answers, st.frozensets(st.sampled_from(NAMES[1:])))
def test_only_promises_of_a_majority_commit(given_answers, trusted):
    """The commit index is what three of five keep, whoever else says what, in any order."""
    a = stood(replace(CONFIG, trusted=trusted), NAMES)
    for name in "bc":
        step(a, VoteResponse(1, name, "a", True))
    for number in range(3):
        a.core.propose(b"%d" % number)
    a.collect()
    promised, last = dict.fromkeys(NAMES[1:], 0) | {"a": 4}, {}
    for sender, match, keeps_log in given_answers:
        step(a, yes(sender, match, keeps_log=keeps_log))
        last[sender] = keeps_log or sender in trusted
        if last[sender]:
            promised[sender] = max(promised[sender], match)
        assert a.core.log.commit == sorted(promised.values())[2]
    assert a.core.promises.logless == {name for name, counts in last.items() if not counts}


@pytest.mark.slow
@given(st.frozensets(st.sampled_from(NAMES), min_size=1), st.frozensets(st.sampled_from(NAMES)))
def test_a_majority_is_possible_while_enough_voters_keep_a_log(voters, logless):
    """More than half of the voters."""
    promises = QuorumEligibility(frozenset())
    for name in logless:
        assert not promises.counts(VoteResponse(1, name, "a", True, keeps_log=False))
    assert promises.possible(Membership.of(voters)) == (len(voters - logless) > len(voters) / 2)


# --- on the wire ---------------------------------------------------------------------------------


def test_what_has_none_of_our_fields_promises_nothing():
    """An answer, and a candidacy, as a node of Orbit-RS writes them."""
    request = AppendEntriesRequest(1, "a", "x", 0, 0, (Entry(1, 1, b"1"),))
    acknowledgement = AppendEntriesResponseProto(term=1, success=True, follower_id="x", last_log_index=1)
    assert not append_response_from_proto(acknowledgement, "a", request).keeps_log
    assert not vote_response_from_proto(VoteResponseProto(term=1, vote_granted=True, voter_id="x"), "a").keeps_log
    assert not vote_from_proto(VoteRequestProto(term=1, candidate_id="x"), "a").keeps_log


@pytest.mark.parametrize("keeps_log", [False, True])
def test_ours_says_so(keeps_log):
    """What goes over the wire comes out as it was."""
    vote = VoteRequest(1, "default:b", "a", 0, 0, keeps_log=keeps_log)
    assert vote_from_proto(vote_to_proto(vote), "a") == vote
    answer = VoteResponse(1, "default:b", "a", False, keeps_log=keeps_log)
    assert vote_response_from_proto(vote_response_to_proto(answer), "a") == answer
    acknowledgement = AppendEntriesResponse(1, "default:b", "a", True)
    assert append_response_from_proto(append_response_to_proto(acknowledgement), "a") == acknowledgement


def test_trusted_nodes_are_named_as_nodes():
    """The core gets their text; what is no node is refused."""
    assert RaftConfig(trusted=[NodeId("x")]).in_ticks().trusted == {"default:x"}
    for wrong in ("default:x", ["x"], None):
        with pytest.raises(ConfigurationError, match=r"RaftConfig\.trusted"):
            RaftConfig(trusted=wrong)


@pytest.mark.parametrize(("keeps_log", "role"), [(False, Role.LEADER), (True, Role.FOLLOWER)])
def test_higher_term_deposes_the_leader_only_if_the_member_keeps_a_log(keeps_log, role):
    leader = Net(3).elect("a")
    leader.step(AppendEntriesResponse(leader.term + 1, "c", "a", success=False, keeps_log=keeps_log))
    assert leader.role is role


def test_heartbeat_of_a_leader_without_a_log_marks_it():
    core = Net(3)["a"]
    core.step(AppendEntriesRequest(5, "b", "a", 0, 0, keeps_log=False))
    with pytest.raises(ProposalDropped, match="leader b"):
        core.propose(b"1")
