"""The pure Raft of the double: where it is right, and what it does wrong."""

from random import Random

import pytest
from hypothesis import given
from hypothesis import strategies as st

from orbit_net.raft import (
    AppendEntriesRequest,
    AppendEntriesResponse,
    Entry,
    Role,
    TimeoutNow,
    VoteRequest,
    VoteResponse,
)
from support.orbit_rs import OrbitRsRaft


def node(**options):
    """Return a node ``o`` of three."""
    return OrbitRsRaft("o", ["a", "b"], random=Random(1), election=(10, 20), heartbeat=3, **options)


def vote(term, candidate="a", **fields):
    """A candidate asks."""
    return VoteRequest(term, candidate, "o", 0, 0, **fields)


def heartbeat(term, leader="a", **fields):
    """A leader calls."""
    return AppendEntriesRequest(term, leader, "o", **{"prev_log_index": 0, "prev_log_term": 0, **fields})


def granted(raft, message, now=0):
    """Step a request for a vote, and return whether it is given."""
    [answer] = raft.step(message, now)
    assert answer.term == raft.term
    return answer.granted


def test_it_acknowledges_whatever_comes_and_keeps_nothing():
    """Entries after a place that it does not have are a success, and its log stays empty."""
    raft = node()
    entries = (Entry(1, 51, b"x"),)
    [answer] = raft.step(heartbeat(1, prev_log_index=50, prev_log_term=1, entries=entries, leader_commit=51), 0)
    assert answer == AppendEntriesResponse(1, "o", "a", success=True, last_log_index=0)


def test_it_votes_twice_in_a_term_after_a_heartbeat():
    """The vote is held until a heartbeat of that term comes, and then it is free again."""
    raft = node()
    assert granted(raft, vote(5, "a"))
    assert granted(raft, vote(5, "a"))
    assert not granted(raft, vote(5, "b"))
    raft.step(heartbeat(5, "a"), 0)
    assert granted(raft, vote(5, "b"))


def test_a_vote_of_an_earlier_term_refuses_once():
    """It looks at its vote before it takes over the term: the first of a new term is refused, the next one not."""
    raft = node()
    assert granted(raft, vote(5, "a"))
    assert not granted(raft, vote(6, "b"))
    assert granted(raft, vote(6, "b"))


def test_a_granted_vote_does_not_put_off_its_candidacy():
    """Only a leader does."""
    raft = node()
    due = raft.due
    assert granted(raft, vote(1), now=9)
    assert raft.due == due
    raft.step(heartbeat(1), 9)
    assert 9 + 10 <= raft.due <= 9 + 20


def test_a_pre_vote_is_a_vote():
    """It knows no pre-vote: its term rises, and the vote is given away."""
    raft = node()
    assert granted(raft, vote(3, "a", pre_vote=True))
    assert raft.term == 3
    assert not granted(raft, vote(3, "b"))


def test_what_is_of_an_earlier_term_is_refused():
    """Neither vote nor acknowledgement, and no rest for its timer."""
    raft = node()
    raft.step(heartbeat(5), 0)
    due = raft.due
    assert not granted(raft, vote(4))
    [answer] = raft.step(heartbeat(4), 5)
    assert (answer.success, answer.term, raft.due) == (False, 5, due)


def test_it_is_elected_and_sends_heartbeats_alone():
    """A majority makes it leader; from then on there are heartbeats without entries, at its interval."""
    raft = node()
    assert raft.tick(raft.due - 1) == []
    now = raft.due
    assert raft.tick(now) == [VoteRequest(1, "o", peer, 0, 0, keeps_log=False) for peer in "ab"]
    assert raft.step(VoteResponse(1, "b", "o", granted=False), now) == []
    beats = [AppendEntriesRequest(1, "o", peer, 0, 0) for peer in "ab"]
    assert raft.step(VoteResponse(1, "a", "o", granted=True), now) == beats
    assert (raft.role, raft.leader, raft.due) == (Role.LEADER, "o", now + 3)
    assert raft.tick(now + 3) == beats
    assert raft.step(AppendEntriesResponse(1, "a", "o", success=True, last_log_index=7), now + 3) == []


@pytest.mark.parametrize(
    "message",
    [heartbeat(9), vote(9), VoteResponse(9, "a", "o", granted=False), AppendEntriesResponse(9, "a", "o", False)],
)
def test_a_later_term_ends_its_leadership(message):
    """Whatever says it."""
    raft = node()
    raft.tick(raft.due)
    raft.step(VoteResponse(1, "a", "o", granted=True), raft.due)
    assert raft.role is Role.LEADER
    raft.step(message, raft.due)
    assert (raft.role, raft.term) == (Role.FOLLOWER, 9)


def test_what_it_has_no_rpc_for_is_lost_on_it():
    """A leader that hands over is not heard."""
    raft = node()
    assert raft.step(TimeoutNow(3, "a", "o"), 0) == []
    assert raft.term == 0


MESSAGES = st.one_of(
    st.builds(vote, st.integers(0, 6), st.sampled_from("ab")),
    st.builds(heartbeat, st.integers(0, 6), st.sampled_from("ab")),
    st.builds(VoteResponse, st.integers(0, 6), st.sampled_from("ab"), st.just("o"), st.booleans()),
    st.builds(AppendEntriesResponse, st.integers(0, 6), st.sampled_from("ab"), st.just("o"), st.booleans()),
    st.floats(0, 30),
)


@pytest.mark.slow
@given(st.lists(MESSAGES, max_size=40))
def test_its_term_never_falls_and_every_request_has_one_answer(events):
    """Whatever comes in whatever order; and it never sends an entry."""
    raft, now = node(), 0.0
    for event in events:
        before = raft.term
        if isinstance(event, float):
            now += event
            sent = raft.tick(now)
            assert raft.due > now
        else:
            sent = raft.step(event, now)
        assert raft.term >= before
        if isinstance(event, VoteRequest | AppendEntriesRequest):
            [answer] = sent
            assert (answer.target, answer.term) == (event.sender, raft.term)
        assert not any(message.entries for message in sent if isinstance(message, AppendEntriesRequest))
