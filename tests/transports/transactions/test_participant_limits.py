"""Per-coordinator limits on a participant's in-doubt votes and history."""

import re

import pytest

from orbit_net._transports.transactions.core.participant import ParticipantCore
from orbit_net._transports.transactions.core.records import Pruned, Voted
from orbit_net.model import AddressableReference, NodeId, StringKey
from orbit_net.transactions import (
    ParticipantConfig,
    ParticipantState,
    StateKind,
    Stored,
    TransactionId,
    TransactionOperation,
    TransactionState,
    VoteKind,
)

HERE = NodeId("here")
HOSTILE, OTHER, HONEST = (NodeId(name) for name in ("hostile", "other", "honest"))


class Text:
    """Has the text that it was last given."""

    def initial(self, actor):
        return ""

    def apply(self, state, operation):
        return operation.operation_data


def made(**limits):
    """Return participants with some limits."""
    return ParticipantCore(HERE, ParticipantConfig(**limits), {"Text": Text()})


def actor(name):
    """Name an actor."""
    return AddressableReference("Text", StringKey(str(name)))


def prepare(core, coordinator, name, text="", now=0.0):
    """Have an actor vote on a transaction; return its id and the vote."""
    identity = TransactionId.generate(coordinator, now_ms=int(now))
    step = core.prepare(actor(name), identity, [TransactionOperation("1", actor(name), "set", text)], now)
    return identity, step.after[0].message.vote


def fill(core, coordinator, text=""):
    """Have a coordinator prepare until it gets a no; return its transactions, and the no."""
    identities = []
    while True:
        identity, vote = prepare(core, coordinator, f"{coordinator}/{len(identities)}", text)
        if vote.kind is not VoteKind.YES:
            return identities, vote
        identities.append(identity)


def test_one_coordinator_cannot_exhaust_the_in_doubt_quota():
    core = made(max_in_doubt=90)
    first, no = fill(core, HOSTILE)
    assert (len(first), no.retryable) == (45, True)
    assert re.search("default:hostile .*in-doubt", no.reason)
    second, _ = fill(core, OTHER)
    assert len(second) == 23
    assert prepare(core, HONEST, "x")[1].kind is VoteKind.YES


def test_in_doubt_quota_is_checked_again_when_a_waiter_gets_the_lock():
    core = made(max_in_doubt=6)
    identity, _ = prepare(core, HONEST, "x")
    waiting = TransactionId.generate(HOSTILE)
    core.prepare(actor("x"), waiting, [TransactionOperation("1", actor("x"), "set", "")], 0.0)
    assert len(fill(core, HOSTILE)[0]) == 3
    vote = core.commit(actor("x"), identity, 0.0).after[1].message
    assert (vote.transaction_id, vote.vote.kind, vote.vote.retryable) == (waiting, VoteKind.NO, True)


def test_in_doubt_quota_counts_the_size_of_prepared_states():
    core = made(max_doubt_size=100_000)
    votes, _ = fill(core, HOSTILE, "x" * 10_000)
    assert len(votes) == 5
    assert prepare(core, HONEST, "x")[1].kind is VoteKind.YES


def test_decided_transactions_release_their_in_doubt_quota():
    core = made(max_in_doubt=10)
    for turn in range(50):
        identity, vote = prepare(core, HOSTILE, turn)
        assert vote.kind is VoteKind.YES
        if turn % 3 == 0:
            core.commit(actor(turn), identity, 0.0)
        elif turn % 3 == 1:
            core.abort(actor(turn), identity, "", 0.0)
        else:
            core.on_status(identity, TransactionState(StateKind.COMMITTED), 0.0)


def test_recovered_votes_over_the_in_doubt_quota_can_still_commit():
    core = made(max_in_doubt=10)
    votes = [Voted(actor(number), TransactionId.generate(HOSTILE), f'"{number}"') for number in range(50)]
    core.recover(Stored(votes=votes), 0.0)
    assert core.in_doubt == 50
    assert prepare(core, HOSTILE, "new")[1].kind is VoteKind.NO
    assert prepare(core, HONEST, "new")[1].kind is VoteKind.YES
    for number, vote in enumerate(votes):
        assert core.commit(vote.actor, vote.transaction_id, 0.0).after[0].message.success
        assert core.state(vote.actor) == str(number)


def commit(core, coordinator, name, created_at):
    """Have a transaction committed, and return its id and the records that may wait."""
    identity, _ = prepare(core, coordinator, name, now=created_at)
    return identity, core.commit(actor(name), identity, 0.0).lazy


@pytest.mark.slow
def test_2pc_participant_prunes_the_history_of_the_least_recently_seen_coordinator():
    core = made()
    first, second = NodeId("first"), NodeId("second")
    past, _ = commit(core, first, "x", 10)
    kept, _ = commit(core, second, "x", 10)
    commit(core, first, "x", 11)
    for number in range(998):
        assert commit(core, NodeId(f"n{number}"), "x", 10)[1] == ()
    assert commit(core, NodeId("one more"), "x", 10)[1] == (Pruned(second, 0, 10),)
    assert core.standing(actor("x"), kept) is ParticipantState.PAST
    assert core.standing(actor("x"), past) is ParticipantState.COMMITTED
    assert prepare(core, second, "x", now=10)[1].kind is VoteKind.NO
    assert prepare(core, second, "x", now=11)[1].kind is VoteKind.YES


def test_2pc_abort_history_truncates_reasons_and_skips_overlong_actor_names():
    core, identity = made(), TransactionId.generate(HOSTILE)
    core.abort(actor("x"), identity, "y" * 5_000, 0.0)
    core.abort(actor("x" * 5_000), identity, "z", 0.0)
    assert core.standing(actor("x" * 5_000), identity) is ParticipantState.UNKNOWN
    answer = core.prepare(actor("x"), identity, [], 0.0).after[0].message
    assert (answer.vote.kind, answer.vote.reason) == (VoteKind.NO, "y" * 1_000)
