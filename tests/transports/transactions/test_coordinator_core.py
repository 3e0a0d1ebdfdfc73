"""The coordinator's core by the rules of two-phase commit with presumed abort."""

import pytest

from orbit_net._transports.transactions.core.coordinator import CoordinatorCore
from orbit_net._transports.transactions.core.effects import Effects, Outgoing
from orbit_net._transports.transactions.core.records import Decided, Failed, Finished
from orbit_net._transports.transactions.core.transaction import Phase
from orbit_net.errors import TransactionRefused
from orbit_net.model import AddressableReference, Int64Key, NodeId, StringKey
from orbit_net.transactions import (
    Abort,
    Acknowledge,
    Commit,
    Prepare,
    StateKind,
    StoredDecisions,
    TransactionConfig,
    TransactionId,
    TransactionOperation,
    TransactionVote,
    Vote,
    VoteKind,
)

HERE, THERE = NodeId("n1"), NodeId("n2")
CONFIG = TransactionConfig(timeout=10.0, idle_timeout=60.0, resend_initial=1.0, resend_max=4.0)
A, B, C = (AddressableReference("Account", StringKey(name)) for name in "abc")
YES = TransactionVote.yes()


def begun(*actors, core=None, now=0.0, commit=True, **options):
    """Return (core, id, step) of a transaction over some actors."""
    core = core or CoordinatorCore(HERE, CONFIG)
    identity = TransactionId.generate(HERE)
    core.begin(identity, now, **options)
    for number, actor in enumerate(actors):
        core.add_operation(identity, TransactionOperation(str(number), actor, "add", number))
    return core, identity, core.commit(identity, now) if commit else Effects()


def vote(core, identity, actor, answer=YES, now=1.0, **options):
    return core.vote(Vote(identity, actor, answer), now, **options)


def acknowledge(core, identity, actor, success=True, error=None, now=2.0):
    return core.acknowledge(Acknowledge(identity, actor, success, error), now)


def decided(*actors):
    core, identity, _ = begun(*actors)
    for actor in actors:
        effects = vote(core, identity, actor)
    return core, identity, effects


def test_prepare_is_one_broadcast_to_all_participants_with_no_log_write():
    core, identity, effects = begun(A, B, A)
    [outgoing] = effects.now
    assert outgoing.targets == (A, B)
    assert isinstance(outgoing.message, Prepare)
    assert [operation.target_actor for operation in outgoing.message.operations] == [A, B, A]
    assert outgoing.message.timeout == 10.0
    assert effects == Effects(now=(outgoing,))
    assert core.status(identity).kind is StateKind.PREPARING


def test_last_yes_vote_logs_the_decision_before_commit_is_sent():
    core, identity, _ = begun(A, B)
    assert vote(core, identity, A) == Effects()
    effects = vote(core, identity, B)
    assert effects.records == (Decided(identity, (A, B)),)
    assert (effects.now, effects.after) == ((), (Outgoing(Commit(identity), (A, B)),))
    [news] = effects.news
    assert (news.state.kind, news.final) == (StateKind.COMMITTING, False)


def test_duplicate_yes_vote_counts_once():
    core, identity, _ = begun(A, B)
    assert vote(core, identity, A) == vote(core, identity, A) == Effects()
    assert core.get(identity).phase is Phase.PREPARING


def test_no_vote_sends_abort_to_the_other_participants_without_logging():
    core, identity, _ = begun(A, B, C)
    vote(core, identity, A)
    effects = vote(core, identity, B, TransactionVote.no("not enough money"))
    [outgoing] = effects.now
    assert outgoing == Outgoing(Abort(identity, "Account/b voted NO: not enough money"), (A, C))
    assert (effects.records, effects.lazy) == ((), ())
    assert core.status(identity).kind is StateKind.ABORTING


def test_no_vote_of_the_only_participant_aborts_without_messages():
    core, identity, _ = begun(A)
    effects = vote(core, identity, A, TransactionVote.no("no"))
    assert (effects.now, effects.news[0].final) == ((), True)
    assert core.status(identity).kind is StateKind.ABORTED


def test_uncertain_vote_causes_the_prepare_to_be_resent():
    core, identity, _ = begun(A)
    assert vote(core, identity, A, TransactionVote(VoteKind.UNCERTAIN, "busy")) == Effects()
    [outgoing] = core.tick(1.0).now
    assert outgoing.targets == (A,)
    assert isinstance(outgoing.message, Prepare)


def test_2pc_timeout_reason_distinguishes_uncertain_from_missing_votes():
    core, identity, _ = begun(A, B)
    vote(core, identity, A, TransactionVote(VoteKind.UNCERTAIN, "busy"))
    core.tick(1_000.0)
    assert core.get(identity).reason.startswith(f"no vote from {B} and only UNCERTAIN votes from {A} within ")


def test_late_yes_vote_on_an_aborted_transaction_gets_an_abort():
    """The participant may hold a lock."""
    core, identity, _ = begun(A, B)
    vote(core, identity, A, TransactionVote.no("no"))
    assert vote(core, identity, A).now == (Outgoing(core.get(identity).message(), (A,)),)
    acknowledge(core, identity, B)
    assert core.get(identity).phase is Phase.ABORTING
    acknowledge(core, identity, A)
    assert core.get(identity).phase is Phase.ABORTED


def test_2pc_coordinator_finishes_on_the_last_ack_without_forcing_a_log_write():
    """Losing that record costs only one more round."""
    core, identity, _ = decided(A, B)
    assert acknowledge(core, identity, A) == Effects()
    assert acknowledge(core, identity, A) == Effects()
    effects = acknowledge(core, identity, B)
    assert (effects.records, effects.lazy) == ((), (Finished(identity),))
    assert effects.news[0].final
    assert not core.transactions
    assert core.status(identity).kind is StateKind.COMMITTED
    assert acknowledge(core, identity, B) == Effects()


def test_commit_is_resent_with_backoff_to_unacknowledged_participants():
    core, identity, _ = decided(A, B)
    acknowledge(core, identity, A)
    times, now = [], 1.0
    for _ in range(4):
        now = core.due()
        effects = core.tick(now)
        times.append(now)
        assert (effects.now, effects.after) == ((), (Outgoing(Commit(identity), (B,)),))
    assert times == [2.0, 4.0, 8.0, 12.0]
    assert core.tick(now) == Effects()


def test_vote_timeout_aborts_and_names_the_missing_participant():
    core, identity, _ = begun(A, B)
    vote(core, identity, A)
    for now in (1.0, 3.0, 7.0):
        assert isinstance(core.tick(now).now[0].message, Prepare)
    effects = core.tick(10.0)
    assert effects.now == (Outgoing(Abort(identity, "no vote from Account/b within 10 s"), (A, B)),)
    assert effects.news[0].state.kind is StateKind.TIMED_OUT
    assert core.status(identity).kind is StateKind.TIMED_OUT


def test_per_transaction_timeout_overrides_the_default():
    core, _, effects = begun(A, timeout=0.5)
    assert effects.now[0].message.timeout == 0.5
    assert core.due() == 0.5
    assert isinstance(core.tick(0.5).now[0].message, Abort)


def test_commit_decision_is_not_undone_by_timeout_abort_or_late_no_vote():
    core, identity, _ = decided(A, B)
    assert isinstance(core.tick(1_000.0).after[0].message, Commit)
    with pytest.raises(TransactionRefused, match="is committing: too late"):
        core.abort(identity, "", 3.0)
    assert vote(core, identity, A, TransactionVote.no("no")) == Effects()
    assert core.undelivered(identity, A, "down", 3.0) == Effects()
    assert core.get(identity).phase is Phase.COMMITTING


def test_transaction_that_is_never_committed_hits_the_idle_timeout():
    core, identity, _ = begun(A, commit=False)
    effects = core.tick(core.due())
    assert (effects.now, effects.news[0].final) == ((), True)
    with pytest.raises(TransactionRefused, match="TIMED_OUT: it was not committed within 60 s"):
        core.commit(identity, 61.0)


def test_explicit_abort_notifies_participants_only_after_prepare_was_sent():
    core, identity, _ = begun(A, commit=False)
    assert core.abort(identity, "changed my mind", 1.0).now == ()
    core, identity, _ = begun(A, B)
    [outgoing] = core.abort(identity, "changed my mind", 1.0).now
    assert outgoing == Outgoing(Abort(identity, "changed my mind"), (A, B))
    assert core.abort(identity, "again", 1.0) == Effects()


def test_undeliverable_prepare_sends_abort_to_all_participants():
    """The unreachable participant may still have received the Prepare."""
    core, identity, _ = begun(A, B)
    vote(core, identity, A)
    assert core.undelivered(identity, A, "late news", 1.0) == Effects()
    [outgoing] = core.undelivered(identity, B, "UNAVAILABLE", 1.0).now
    assert outgoing == Outgoing(Abort(identity, "failed to reach Account/b: UNAVAILABLE"), (A, B))


def test_unknown_transaction_is_presumed_aborted():
    core = CoordinatorCore(HERE, CONFIG)
    identity = TransactionId.generate(HERE)
    assert core.status(identity).kind is StateKind.ABORTED
    [outgoing] = vote(core, identity, A, sender=THERE).after
    assert (outgoing.targets, outgoing.node) == ((A,), THERE)
    assert isinstance(outgoing.message, Abort)
    assert vote(core, identity, A, TransactionVote.no("no")) == Effects()
    assert acknowledge(core, identity, A) == Effects()


def test_late_yes_vote_on_a_finished_commit_is_ignored():
    core, identity, _ = decided(A)
    acknowledge(core, identity, A)
    assert vote(core, identity, A) == Effects()


def test_restarted_coordinator_resends_logged_commit_decisions():
    _, identity, effects = decided(A, AddressableReference("Account", Int64Key(7)))
    again = CoordinatorCore(HERE, CONFIG)
    recovered = again.recover(StoredDecisions(1, 1, effects.records), 100.0)
    assert recovered.now == (Outgoing(Commit(identity), effects.records[0].participants),)
    assert again.status(identity).kind is StateKind.COMMITTING
    acknowledge(again, identity, A)
    assert acknowledge(again, identity, AddressableReference("Account", StringKey("7"))).lazy == (Finished(identity),)


def test_coordinator_restart_aborts_an_undecided_transaction():
    _, identity, _ = begun(A)
    again = CoordinatorCore(HERE, CONFIG)
    assert again.recover(StoredDecisions(1), 100.0) == Effects()
    assert again.status(identity).kind is StateKind.ABORTED


def test_2pc_coordinator_with_a_replaced_log_reports_old_transactions_as_unknown_not_aborted():
    """The old log may have held a commit decision."""
    core = CoordinatorCore(HERE, CONFIG)
    core.recover(StoredDecisions(2), 0.0)
    old = TransactionId.generate(HERE, log_id=1)
    assert core.status(old).kind is StateKind.UNKNOWN
    assert vote(core, old, A) == Effects()
    for identity in (TransactionId.generate(HERE, log_id=2), TransactionId.generate(HERE)):
        assert core.status(identity).kind is StateKind.ABORTED
        assert isinstance(vote(core, identity, A).after[0].message, Abort)


def test_transaction_numbers_increase_across_coordinator_restarts():
    numbers = []
    for opened in (1, 2, 3):
        core = CoordinatorCore(HERE, CONFIG)
        core.recover(StoredDecisions(1, opened), 0.0)
        numbers += [core.next_number() for _ in range(3)]
    assert numbers == sorted(set(numbers))
    assert numbers[-1] < 1 << 63


def test_negative_commit_acknowledgement_is_logged_as_a_failed_transaction():
    core, identity, _ = decided(A, B)
    acknowledge(core, identity, A, success=False, error="never heard of it")
    assert core.status(identity).kind is StateKind.COMMITTING
    effects = acknowledge(core, identity, B)
    assert effects.lazy == (Failed(identity, "Account/a: never heard of it"),)
    assert core.status(identity).kind is StateKind.FAILED
    again = CoordinatorCore(HERE, CONFIG)
    assert again.recover(StoredDecisions(1, 1, effects.lazy), 0.0) == Effects()
    assert again.status(identity).kind is StateKind.FAILED


def test_coordinator_rejects_requests_invalid_in_the_transactions_state():
    core, identity, _ = begun(A, commit=False)
    other = TransactionId.generate(THERE)
    with pytest.raises(TransactionRefused, match="already exists"):
        core.begin(identity, 0.0)
    with pytest.raises(TransactionRefused, match="not default:n1"):
        core.begin(other, 0.0)
    with pytest.raises(TransactionRefused, match="coordinated by default:n2"):
        core.status(other)
    with pytest.raises(TransactionRefused, match="was not asked"):
        vote(core, identity, A)
    with pytest.raises(TransactionRefused, match="duplicate operation"):
        core.add_operation(identity, TransactionOperation("0", B, "add"))
    with pytest.raises(TransactionRefused, match="is unknown"):
        core.commit(TransactionId.generate(HERE), 0.0)
    core.commit(identity, 0.0)
    with pytest.raises(TransactionRefused, match="preparing"):
        core.commit(identity, 0.0)
    with pytest.raises(TransactionRefused, match="already preparing"):
        core.add_operation(identity, TransactionOperation("9", B, "add"))
    with pytest.raises(TransactionRefused, match="Account/b is not a participant"):
        vote(core, identity, B)
    with pytest.raises(TransactionRefused, match="Account/b is not a participant"):
        acknowledge(core, identity, B)
    empty = begun(commit=False, core=core)[1]
    with pytest.raises(TransactionRefused, match="no operations"):
        core.commit(empty, 0.0)


def test_transaction_rejects_int_and_string_keys_with_the_same_text():
    core, identity, _ = begun(AddressableReference("Account", Int64Key(42)), commit=False)
    with pytest.raises(TransactionRefused, match=r"the same in a transaction.*: both are '42'"):
        core.add_operation(identity, TransactionOperation("1", AddressableReference("Account", StringKey("42")), "add"))


def test_coordinator_enforces_max_transactions_and_max_operations():
    core = CoordinatorCore(HERE, TransactionConfig(max_transactions=2, max_operations=1))
    _, first, _ = begun(A, core=core)
    begun(A, core=core)
    with pytest.raises(TransactionRefused, match=r"max_transactions \(2\)"):
        begun(A, core=core)
    core.abort(first, "", 1.0)
    _, third, _ = begun(A, core=core, commit=False)
    assert first not in core.transactions
    assert core.status(first).kind.aborts
    with pytest.raises(TransactionRefused, match="max_operations"):
        core.add_operation(third, TransactionOperation("1", A, "add"))


@pytest.mark.slow
def test_timers_of_finished_transactions_do_not_accumulate():
    core = CoordinatorCore(HERE, CONFIG)
    _, waiting, _ = begun(B, core=core, now=0.5)
    for _ in range(2_000):
        _, identity, _ = begun(A, core=core)
        vote(core, identity, A)
        acknowledge(core, identity, A)
    assert len(core._timers) < 300
    assert core.due() == 1.5
    assert core.tick(1.5).now[0].message.transaction_id == waiting


def prepared(effects):
    """Return whom a step asks to prepare."""
    return [outgoing.message.transaction_id for outgoing in effects.now if isinstance(outgoing.message, Prepare)]


def test_transactions_that_share_an_actor_are_prepared_in_commit_order():
    core, first, _ = begun(A, B)
    _, second, effects = begun(B, C, core=core)
    assert effects == Effects()
    _, third, effects = begun(C, core=core)
    assert effects == Effects()
    _, other, effects = begun(AddressableReference("Account", StringKey("d")), core=core)
    assert prepared(effects) == [other]
    assert core.status(second).kind is StateKind.PREPARING
    with pytest.raises(TransactionRefused, match="was not asked"):
        vote(core, second, B)
    assert vote(core, first, A) == Effects()
    commit, prepare = vote(core, first, B).after
    assert (commit.message, prepare.message.transaction_id) == (Commit(first), second)
    assert prepared(core.abort(second, "enough", 3.0)) == [third]


def test_queued_transaction_aborts_as_retryable_after_the_lock_timeout():
    core, first, _ = begun(A)
    _, second, _ = begun(A, core=core, now=0.5)
    _, third, _ = begun(A, core=core, now=1.0)
    steps = []
    while core.get(second).phase is Phase.QUEUED:
        steps.append(core.tick(now := core.due()))
    assert now == 0.5 + CONFIG.lock_timeout
    [news] = steps[-1].news
    assert (news.transaction_id, news.retryable, news.final) == (second, True, True)
    assert not any(isinstance(outgoing.message, Abort) for outgoing in steps[-1].now)
    assert prepared(core.abort(first, "enough", 5.6)) == [third]


def test_coordinator_retains_only_the_last_1000_finished_transactions():
    core = CoordinatorCore(HERE, CONFIG)
    ids = []
    for _ in range(1_001):
        _, identity, _ = begun(A, core=core, commit=False)
        core.abort(identity, "x", 0.0)
        ids.append(identity)
    assert core.get(ids[0]) is None
    assert core.get(ids[-1]).state.details == "x"
    assert len(core.ended) == 1_000


def test_coordinator_core_reprs_show_the_node_and_the_transaction_phase():
    core, identity, _ = begun(A, B)
    assert "default:n1" in repr(core)
    assert f"{identity} preparing" in repr(core.get(identity))
