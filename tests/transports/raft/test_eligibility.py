"""Quorum eligibility of members that persist no log, or that started with an empty one."""

from dataclasses import replace

import pytest
from hypothesis import given
from hypothesis import strategies as st

from orbit_net._transports.raft.convert import (
    append_response_from_proto,
    append_response_to_proto,
    vote_from_proto,
    vote_response_from_proto,
    vote_response_to_proto,
    vote_to_proto,
)
from orbit_net._transports.raft.core.eligibility import QuorumEligibility
from orbit_net._transports.raft.core.tracker import Progress, Replication
from orbit_net.errors import ConfigurationError, NotLeader, ProposalDropped
from orbit_net.model import NodeId
from orbit_net.proto.orbit.consensus import AppendEntriesResponseProto, VoteRequestProto, VoteResponseProto
from orbit_net.raft import (
    AppendEntriesRequest,
    AppendEntriesResponse,
    Entry,
    HardState,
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
    """Return the node a as the leader of term 1, elected by b and x."""
    a = stood(config)
    step(a, VoteResponse(1, "b", "a", True))
    step(a, VoteResponse(1, "x", "a", True))
    assert a.core.role is Role.LEADER
    return a


def yes(sender, match, *, keeps_log, context=0):
    """Return an acknowledgement of term 1."""
    return AppendEntriesResponse(1, sender, "a", True, match=match, context=context, keeps_log=keeps_log)


# --- votes ---------------------------------------------------------------------------------------


@pytest.mark.parametrize("pre_vote", [False, True])
def test_vote_from_a_member_without_a_durable_raft_log_is_not_counted(pre_vote):
    a = stood() if not pre_vote else node()
    while pre_vote and a.core.role is not Role.PRE_CANDIDATE:
        a.core.tick()
    role = a.core.role
    for granted in (True, False):
        step(a, VoteResponse(a.core.term + (pre_vote and granted), "x", "a", granted, pre_vote, keeps_log=False))
        assert a.core.role is role
    step(a, VoteResponse(1, "b", "a", True, pre_vote))
    assert a.core.role is not role


def test_vote_from_a_trusted_member_without_a_durable_raft_log_is_counted():
    a = stood(replace(CONFIG, trusted=frozenset("x")), "ax")
    step(a, VoteResponse(1, "x", "a", True, keeps_log=False))
    assert a.core.role is Role.LEADER
    assert a.core.eligibility.logless == set()


@pytest.mark.parametrize("trusted", ["", "x"])
def test_candidate_without_a_durable_raft_log_gets_no_vote_unless_trusted(trusted):
    """Its term is still adopted, or it would never follow a leader again."""
    a = node(replace(CONFIG, trusted=frozenset(trusted)))
    [answer] = step(a, VoteRequest(4, "x", "a", 0, 0, keeps_log=False))
    assert (answer.granted, a.core.term, a.core.vote) == (bool(trusted), 4, trusted or None)


# --- acknowledgements ----------------------------------------------------------------------------


def test_acknowledgement_from_a_member_without_a_durable_raft_log_does_not_commit():
    a = led()
    index = a.core.propose(b"1")
    step(a, yes("x", index, keeps_log=False))
    assert a.core.log.commit == 0
    assert a.core.status().matches["x"] == 0
    step(a, yes("b", index, keeps_log=True))
    assert a.core.log.commit == index


def test_acknowledgement_from_a_trusted_member_without_a_durable_raft_log_commits():
    a = led(replace(CONFIG, trusted=frozenset("x")))
    index = a.core.propose(b"1")
    step(a, yes("x", index, keeps_log=False))
    assert a.core.log.commit == index


def test_member_without_a_durable_raft_log_cannot_confirm_a_read():
    """It may have voted twice and elected another leader."""
    a = led()
    step(a, yes("b", 1, keeps_log=True))
    a.core.read_index(7)
    round_ = [m.context for m in a.collect() if isinstance(m, AppendEntriesRequest)][-1]
    a.core.step(yes("x", 1, keeps_log=False, context=round_))
    assert a.core.ready().reads == ()
    a.core.step(yes("b", 1, keeps_log=True, context=round_))
    assert [read.token for read in a.core.ready().reads] == [7]


def test_leader_steps_down_when_only_members_without_a_durable_raft_log_respond():
    a = led()
    for _ in range(3 * CONFIG.election_ticks):
        step(a, yes("x", 1, keeps_log=False))
        a.core.tick()
        a.collect()
    assert a.core.role is not Role.LEADER


def test_leader_keeps_replicating_to_a_member_without_a_durable_raft_log():
    a = led()
    for number in range(20):
        sent = a.core.propose(b"%d" % number)
        last = max((m.entries[-1].index for m in a.collect() if m.target == "x" and m.entries), default=0)
        step(a, yes("x", max(last, sent - 1), keeps_log=False))
    assert a.core.progress["x"].next == sent + 1


def test_leadership_is_not_handed_to_a_member_without_a_durable_raft_log():
    """It would never send an entry."""
    a = led()
    step(a, yes("x", 1, keeps_log=False))
    with pytest.raises(ProposalDropped, match="durable log"):
        a.core.transfer_leadership("x")


def test_raft_member_that_starts_persisting_a_log_is_resent_all_entries():
    a = led()
    for number in range(3):
        a.core.propose(b"%d" % number)
    step(a, yes("x", 4, keeps_log=False))
    step(a, AppendEntriesResponse(1, "x", "a", False, match=0, rejected=4))
    sent = step(a, AppendEntriesResponse(1, "x", "a", False, match=0, rejected=4))
    assert [(m.prev_log_index, len(m.entries)) for m in sent if m.target == "x"] == [(0, 4)]
    step(a, yes("x", 4, keeps_log=True))
    assert a.core.log.commit == 4
    assert a.core.eligibility.logless == set()


@pytest.mark.parametrize("state", list(Replication))
def test_raft_ack_from_a_non_durable_member_frees_the_inflight_window_but_keeps_match_index(state):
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


def test_raft_requests_fail_naming_members_without_a_durable_log_if_quorum_is_impossible():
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


@pytest.mark.parametrize("order", ["bx", "xb"])
@pytest.mark.parametrize(
    ("members", "role"), [("abx", Role.LEADER), ("abcx", Role.CANDIDATE), ("abxy", Role.CANDIDATE)]
)
def test_unanimous_vote_with_a_newcomer_needs_all_members_with_a_log_to_be_a_majority(members, role, order):
    a = Node("a", Membership.of(members), CONFIG, [Entry(1, 1, b"1")], term=1)
    step(a, TimeoutNow(1, "a", "a"))
    for name in order + "y":
        step(a, VoteResponse(2, name, "a", True, keeps_log=name == "b", newcomer=name == "b"))
    assert a.core.role is role


def test_callers_are_not_redirected_to_a_leader_without_a_durable_raft_log():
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
def test_commit_index_is_the_majority_of_durable_acknowledgements(given_answers, trusted):
    a = stood(replace(CONFIG, trusted=trusted), NAMES)
    for name in NAMES[1:]:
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
    assert a.core.eligibility.logless == {name for name, counts in last.items() if not counts}


@pytest.mark.slow
@given(st.frozensets(st.sampled_from(NAMES), min_size=1), st.frozensets(st.sampled_from(NAMES)))
def test_quorum_is_possible_only_while_most_voters_persist_a_log(voters, logless):
    eligibility = QuorumEligibility(frozenset())
    for name in logless:
        assert not eligibility.counts(VoteResponse(1, name, "a", True, keeps_log=False))
    assert eligibility.possible(Membership.of(voters)) == (len(voters - logless) > len(voters) / 2)


# --- on the wire ---------------------------------------------------------------------------------


def test_raft_message_without_extension_fields_implies_the_sender_has_no_durable_log():
    request = AppendEntriesRequest(1, "a", "x", 0, 0, (Entry(1, 1, b"1"),))
    acknowledgement = AppendEntriesResponseProto(term=1, success=True, follower_id="x", last_log_index=1)
    assert not append_response_from_proto(acknowledgement, "a", request).keeps_log
    assert not vote_response_from_proto(VoteResponseProto(term=1, vote_granted=True, voter_id="x"), "a").keeps_log
    assert not vote_from_proto(VoteRequestProto(term=1, candidate_id="x"), "a").keeps_log


@pytest.mark.parametrize("keeps_log", [False, True])
def test_raft_durable_log_flag_round_trips_through_protobuf(keeps_log):
    vote = VoteRequest(1, "default:b", "a", 0, 0, keeps_log=keeps_log)
    assert vote_from_proto(vote_to_proto(vote), "a") == vote
    answer = VoteResponse(1, "default:b", "a", False, keeps_log=keeps_log)
    assert vote_response_from_proto(vote_response_to_proto(answer), "a") == answer
    acknowledgement = AppendEntriesResponse(1, "default:b", "a", True)
    assert append_response_from_proto(append_response_to_proto(acknowledgement), "a") == acknowledgement


def test_raft_config_trusted_accepts_only_node_ids():
    assert RaftConfig(trusted=[NodeId("x")]).in_ticks().trusted == {"default:x"}
    for wrong in ("default:x", ["x"], None):
        with pytest.raises(ConfigurationError, match=r"RaftConfig\.trusted"):
            RaftConfig(trusted=wrong)


@pytest.mark.parametrize(("keeps_log", "role"), [(False, Role.LEADER), (True, Role.FOLLOWER)])
def test_higher_term_deposes_the_leader_only_if_the_member_keeps_a_durable_raft_log(keeps_log, role):
    leader = Net(3).elect("a")
    leader.step(AppendEntriesResponse(leader.term + 1, "c", "a", success=False, keeps_log=keeps_log))
    assert leader.role is role


def test_raft_proposal_is_dropped_while_the_leader_has_no_durable_log():
    core = Net(3)["a"]
    core.step(AppendEntriesRequest(5, "b", "a", 0, 0, keeps_log=False))
    with pytest.raises(ProposalDropped, match="leader b"):
        core.propose(b"1")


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


def test_all_founding_members_count_for_quorum_after_the_first_election():
    net = Net(3)
    net.found()
    core = net.elect("a")
    net.tick(CONFIG.heartbeat_ticks)
    assert new(net) == set()
    assert (core.log.last_index, core.log.commit) == (1, 1)
    assert core.eligibility.newcomers == set()


@pytest.mark.parametrize("order", ["bx", "xb"])
def test_response_of_a_voter_without_a_durable_raft_log_suffices_for_the_founding(order):
    a = stood()
    roles = []
    for name in order:
        step(a, VoteResponse(1, name, "a", name == "b", keeps_log=name == "b"))
        roles.append(a.core.role)
    assert roles == [Role.CANDIDATE, Role.LEADER]


def test_new_cluster_waits_for_the_vote_of_each_voter():
    net = Net(3)
    net.found()
    net.isolate("c")
    net.tick(1_000)
    assert (net.leader(), net["a"].term, net["a"].bootstrap.silent) == (None, 0, {"c"})
    net.heal()
    net["a"].timer.expire()
    net.tick(1, "a")
    assert (net["a"].role, new(net)) == (Role.LEADER, set())


def test_cluster_is_founded_only_once_its_first_candidate_is_back():
    net = Net(3)
    net.found()
    core = net["a"]
    core.step(TimeoutNow(0, "a", "a"))
    [request, _] = net.nodes["a"].collect()
    net["b"].step(request)
    [vote] = net.nodes["b"].collect()
    assert vote.granted
    net.isolate("a")
    assert not stand(net, "c", ticks=250)
    net.heal()
    assert stand(net, "c", ticks=250)
    assert net["c"].log.commit == 1


# --- a disk is lost ------------------------------------------------------------------------------


def test_wiped_node_cannot_help_elect_a_leader_that_lacks_a_committed_entry():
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


def test_wiped_node_does_not_count_for_commit_until_it_has_caught_up():
    net = Net(3)
    core = written(net, b"1", b"2")
    net.nodes["c"].wipe()
    net.isolate("b")
    core.propose(b"3")
    net.settle()
    net.tick(CONFIG.heartbeat_ticks)
    assert core.progress["c"].match == core.log.last_index
    assert (core.log.commit, core.eligibility.newcomers, new(net)) == (3, {"c"}, {"c"})
    with pytest.raises(ProposalDropped):
        core.transfer_leadership("c")
    net.heal()
    net.tick(CONFIG.heartbeat_ticks * 2)
    assert (core.log.commit, core.eligibility.newcomers, new(net)) == (core.log.last_index, set(), set())
    net.isolate("b")
    core.propose(b"4")
    net.settle()
    assert core.log.commit == core.log.last_index


def test_wiped_node_catches_up_from_a_snapshot_after_compaction():
    net = Net(3)
    core = written(net, b"1", b"2", b"3")
    net.nodes["a"].compact()
    net.nodes["c"].wipe()
    net.tick(30)
    assert net["c"].log.snapshot.index == 4
    assert new(net) == set()
    assert core.eligibility.newcomers == set()


def test_wiped_node_cannot_help_a_deposed_leader_commit():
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


def test_two_node_cluster_survives_the_loss_of_one_disk():
    net = Net(2)
    written(net, b"1")
    net.nodes["a"].wipe()
    assert not stand(net, "a")
    assert stand(net, "b")
    net.tick(CONFIG.heartbeat_ticks * 3)
    assert new(net) == set()
    assert net.nodes["a"].applied == [b"1"]
    assert net["b"].log.commit == net["b"].log.last_index


def test_late_acknowledgements_from_before_a_disk_wipe_are_ignored():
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
    assert core.eligibility.newcomers == {"c"}
    net.heal()
    net.tick(30)
    assert (new(net), core.log.commit) == (set(), core.log.last_index)


def test_leader_stops_tracking_a_wiped_member_once_it_is_removed():
    net = Net(3)
    core = written(net, b"1")
    net.nodes["c"].wipe()
    net.settle()
    net.isolate("c")
    net.tick(CONFIG.heartbeat_ticks, "a")
    net.heal()
    net.tick(1)
    core.eligibility.update("c", newcomer=True)
    core.propose_membership(Membership.of("ab"))
    net.settle()
    net.isolate("c")
    net.tick(CONFIG.election_ticks * 3)
    assert "c" not in core.progress
    assert core.eligibility.newcomers == set()


# --- a node that joins ---------------------------------------------------------------------------


def test_new_learner_counts_as_caught_up_only_after_a_heartbeat_round():
    net = Net(3)
    net.elect("b")
    core = written(net, b"1")
    net.add("d")
    net.nodes["d"].wipe(Membership())
    core.propose_membership(Membership.of("abc", "d"))
    net.settle()
    assert not core.tracker.has_caught_up("d")
    net.tick(CONFIG.heartbeat_ticks)
    assert core.tracker.has_caught_up("d")
    assert new(net) == set()


@pytest.mark.parametrize("trusted", ["", "b"])
def test_raft_node_without_a_configuration_votes_only_for_an_explicitly_trusted_candidate(trusted):
    node = Node("a", Membership(), replace(CONFIG, trusted=frozenset(trusted)))
    node.wipe()
    node.core.step(VoteRequest(1, "b", "a", 0, 0))
    [answer] = node.collect()
    assert answer.granted is bool(trusted)
    node.core.step(AppendEntriesRequest(1, "b", "a", 0, 0))
    node.collect()
    assert node.hard_state == HardState(1, "b", newcomer=not trusted)


def test_wiped_node_learns_the_membership_from_the_first_log_entry():
    """Otherwise no node would campaign once all had been wiped in turn."""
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
