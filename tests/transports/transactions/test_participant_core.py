"""The participant core: votes, locks, duplicates, in-doubt transactions and history."""

import re
from dataclasses import replace
from random import Random

import pytest

from orbit_net._transports.transactions.core.effects import Effects, Outgoing
from orbit_net._transports.transactions.core.participant import ParticipantCore
from orbit_net._transports.transactions.core.read import reading
from orbit_net._transports.transactions.core.records import Applied, Pruned, Undone, Voted
from orbit_net.errors import StorageError, TransactionRefused
from orbit_net.model import AddressableReference, Int64Key, NodeId, StringKey
from orbit_net.transactions import (
    Acknowledge,
    ParticipantConfig,
    ParticipantState,
    QueryStatus,
    StateKind,
    Stored,
    TransactionId,
    TransactionOperation,
    TransactionState,
    TransactionVote,
    Vote,
    VoteKind,
)
from support.cpu_limits import few_calls

HERE, COORDINATOR = NodeId("n1"), NodeId("n9")
CONFIG = ParticipantConfig(ask_initial=1.0, ask_max=4.0, remembered=4)
A, B = (AddressableReference("Account", StringKey(name)) for name in "ab")


class Account:
    """Begins with 100, and changes its state in place, which must harm nobody."""

    def initial(self, actor):
        return {"balance": 100}

    def apply(self, state, operation):
        if operation.operation_type == "crash":
            raise KeyError("amount")
        if operation.operation_type == "full disk":
            raise StorageError("/var/lib/secret is full")
        if operation.operation_type == "odd":
            return {1, 2}
        state["balance"] += operation.operation_data
        if state["balance"] < 0:
            raise TransactionRefused("not enough money")
        return state


def made(**options):
    return ParticipantCore(HERE, CONFIG, {"Account": Account()}, **options)


def id_at(created_at=1, coordinator=COORDINATOR, tried=0):
    return TransactionId.generate(coordinator, now_ms=created_at, previous_attempts=tried)


def prepare(core, identity, amount=10, actor=A, kind="add", now=0.0):
    return core.prepare(actor, identity, [TransactionOperation("1", actor, kind, amount)], now)


def said(effects):
    """Return the one message of a step, which goes to the coordinator."""
    [outgoing] = effects.now + effects.after
    assert outgoing.node == COORDINATOR
    return outgoing.message


def test_yes_vote_is_logged_before_it_is_sent():
    core, identity = made(), id_at()
    effects = prepare(core, identity)
    assert effects.records == (Voted(A, identity, '{"balance":110}'),)
    assert effects.now == ()
    assert said(effects) == Vote(identity, A, said(effects).vote)
    assert said(effects).vote.kind is VoteKind.YES
    assert core.state(A) == {"balance": 100}
    assert core.status(A, identity).kind is StateKind.PREPARED


def test_duplicate_commit_is_acknowledged_but_applied_only_once():
    core, identity = made(), id_at()
    prepare(core, identity)
    effects = core.commit(A, identity, 1.0)
    assert (effects.records, effects.now) == ((Applied(A, identity),), ())
    assert said(effects) == Acknowledge(identity, A)
    assert core.state(A) == {"balance": 110}
    again = core.commit(A, identity, 2.0)
    assert (again.records, said(again)) == ((), Acknowledge(identity, A))
    assert core.state(A) == {"balance": 110}
    assert core.status(A, identity).kind is StateKind.COMMITTED


def test_abort_discards_the_prepared_state_and_releases_the_lock():
    """The record is lazy: losing it costs only a status query."""
    core, identity = made(), id_at()
    prepare(core, identity)
    effects = core.abort(A, identity, "so", 1.0)
    assert (effects.records, effects.lazy) == ((), (Undone(A, identity),))
    assert said(effects) == Acknowledge(identity, A)
    assert core.state(A) == {"balance": 100}
    assert core.status(A, identity) == TransactionState(StateKind.ABORTED)
    assert said(prepare(core, id_at())).vote.kind is VoteKind.YES
    assert said(core.abort(A, identity, "so", 1.0)) == Acknowledge(identity, A)


def test_2pc_participant_votes_no_and_logs_nothing_if_an_operation_cannot_be_applied():
    core = made()
    cases = [
        ("not enough money", [TransactionOperation("1", A, "add", -101)], A),
        # Neither the kind of a failure, nor its text, nor the state in it.
        ("Account/a failed; the cause is in the log of its node", [TransactionOperation("1", A, "crash")], A),
        ("Account/a failed; the cause is in the log of its node", [TransactionOperation("1", A, "full disk")], A),
        (
            (
                "Account/a failed: Account.apply() returned a state that would not come back from JSON as it is: "
                "Object of type set is not JSON serializable"
            ),
            [TransactionOperation("1", A, "odd")],
            A,
        ),
        ("the transaction has no operation for Account/a", [], A),
        (
            "the actor type 'Ship' is not registered as a participant",
            [TransactionOperation("1", A, "x")],
            AddressableReference("Ship", StringKey("1")),
        ),
    ]
    for reason, operations, actor in cases:
        identity = id_at()
        effects = core.prepare(actor, identity, operations, 0.0)
        assert effects.records == ()
        assert said(effects).vote.kind is VoteKind.NO
        assert said(effects).vote.reason == reason
        assert said(core.prepare(actor, identity, operations, 0.0)).vote == said(effects).vote
    assert core.in_doubt == 0
    assert core.state(A) == {"balance": 100}


def test_operations_on_one_actor_are_applied_in_order():
    core, identity = made(), id_at()
    operations = [TransactionOperation(str(n), A, "add", amount) for n, amount in enumerate((-100, 50, -50))]
    assert said(core.prepare(A, identity, operations, 0.0)).vote.kind is VoteKind.YES
    core.commit(A, identity, 0.0)
    assert core.state(A) == {"balance": 0}


def test_younger_transaction_waiting_for_a_lock_gets_an_early_retryable_no():
    """The two may be deadlocked."""
    core, identity, younger, older = made(), id_at(tried=1), id_at(), id_at(tried=2)
    prepare(core, identity)
    assert prepare(core, younger, now=0.5) == prepare(core, older, now=0.6) == Effects()
    assert said(prepare(core, id_at(), actor=B)).vote.kind is VoteKind.YES
    due = core.due()
    assert 0.5 < due < 0.5 + CONFIG.lock_timeout
    answer = said(core.tick(due))
    assert (answer.transaction_id, answer.vote.kind, answer.vote.retryable) == (younger, VoteKind.NO, True)
    assert f"locked by {identity}" in answer.vote.reason
    assert core.due() == 1.0  # the question of who is in doubt
    assert core.commit(A, identity, 1.0).after[1].message.transaction_id == older


def test_queued_reader_proceeds_when_the_writer_ahead_of_it_times_out():
    core, holder, writer, reader = made(), id_at(tried=1), id_at(), id_at(tried=2)
    read(core, holder)
    assert prepare(core, writer) == read(core, reader) == Effects()
    no, yes = (outgoing.message for outgoing in core.tick(core.due()).after)
    assert (no.transaction_id, no.vote.kind) == (writer, VoteKind.NO)
    assert (yes.transaction_id, yes.vote.kind) == (reader, VoteKind.YES)


@pytest.mark.parametrize("commits", [True, False])
def test_released_2pc_lock_goes_to_the_most_retried_waiter_which_sees_the_new_state(commits):
    core, first, second, third = made(), id_at(), id_at(tried=1), id_at()
    prepare(core, first, -60)
    assert prepare(core, third, -60) == prepare(core, second, -1) == prepare(core, second, -1) == Effects()
    effects = core.commit(A, first, 1.0) if commits else core.abort(A, first, "", 1.0)
    acknowledgement, vote = (outgoing.message for outgoing in effects.now + effects.after)
    assert (acknowledgement.transaction_id, vote.transaction_id, vote.vote) == (first, second, TransactionVote.yes())
    ended = Applied(A, first) if commits else Undone(A, first)
    assert effects.records == (ended, Voted(A, second, '{"balance":39}' if commits else '{"balance":99}'))
    vote = core.commit(A, second, 1.0).after[1].message
    assert (vote.transaction_id, vote.vote.kind) == (third, VoteKind.NO if commits else VoteKind.YES)


def read(core, identity, text=None, *more):
    return core.prepare(A, identity, [reading("r", A, text), *more], 0.0)


def test_readers_share_a_lock_and_a_writer_waits_for_all_of_them():
    core, one, two, writer = made(), id_at(), id_at(), id_at(tried=1)
    for identity in (one, two, two):
        effects = read(core, identity)
        assert said(effects).vote == TransactionVote.yes('{"balance":100}')
    assert effects.records == ()
    assert prepare(core, writer) == Effects()
    assert [type(outgoing.message) for outgoing in core.commit(A, one, 1.0).after] == [Acknowledge]
    assert [type(outgoing.message) for outgoing in core.commit(A, two, 1.0).after] == [Acknowledge, Vote]
    assert core.state(A) == {"balance": 100}
    core.commit(A, writer, 1.0)
    assert core.state(A) == {"balance": 110}


def test_2pc_participant_votes_a_retryable_no_if_the_transaction_read_stale_state():
    core, text, change = made(), '{"balance":100}', TransactionOperation("1", A, "add", -40)
    first = id_at()
    assert said(read(core, first, text, change)).vote.kind is VoteKind.YES
    core.commit(A, first, 0.0)
    vote = said(read(core, id_at(), text, change)).vote
    assert (vote.kind, vote.retryable, "changed" in vote.reason) == (VoteKind.NO, True, True)
    assert core.state(A) == {"balance": 60}


@pytest.mark.parametrize("cause", ["stale read", "full queue", "lock timeout", "refusal"])
@pytest.mark.parametrize("is_manual", [False, True])
def test_repeated_prepare_gets_the_same_no_vote_which_is_final_in_a_manual_transaction(cause, is_manual):
    core = ParticipantCore(HERE, replace(CONFIG, lock_timeout=0.5, max_waiting=1), {"Account": Account()})
    identity = replace(id_at(tried=1), number=0 if is_manual else 1)
    operation = TransactionOperation("1", A, "add", -500)
    if cause == "stale read":
        operation = reading("1", A, '{"balance":1}')
    if cause in ("full queue", "lock timeout"):
        prepare(core, id_at())
    if cause == "full queue":
        prepare(core, id_at(tried=2))
    effects = core.prepare(A, identity, [operation], 0.0)
    first = said(core.tick(0.5) if cause == "lock timeout" else effects).vote
    assert (first.kind, first.retryable) == (VoteKind.NO, cause != "refusal")
    repeated = replace(first, retryable=False) if is_manual else first
    assert said(core.prepare(A, identity, [operation], 0.5)).vote == repeated
    core.abort(A, identity, "vetoed", 0.5)
    assert said(core.prepare(A, identity, [operation], 0.5)).vote == repeated


def test_in_doubt_reader_keeps_its_shared_lock_after_a_restart():
    core, identity = made(), id_at()
    [vote] = read(core, identity).records
    assert vote == Voted(A, identity, None)
    again = made()
    again.recover(Stored(votes=(vote,)), 0.0)
    assert said(read(again, id_at())).vote.kind is VoteKind.YES
    assert prepare(again, id_at(tried=1)) == Effects()


def test_lock_wait_ends_on_timeout_abort_or_a_full_queue():
    core = ParticipantCore(HERE, replace(CONFIG, lock_timeout=0.5, max_waiting=1), {"Account": Account()})
    first, second = id_at(), id_at(tried=2)
    prepare(core, first)
    prepare(core, second, now=0.1)
    assert said(prepare(core, id_at(tried=1))).vote.retryable
    assert core.tick(0.59) == Effects()
    assert core.due() == 0.6
    late = said(core.tick(0.6))
    assert (late.transaction_id, late.vote.retryable) == (second, True)
    assert f"locked by {first}" in late.vote.reason
    third = id_at(tried=3)
    prepare(core, third)
    effects = core.abort(A, third, "enough", 0.7)
    assert [type(outgoing.message) for outgoing in effects.now + effects.after] == [Acknowledge, Vote]
    assert said(core.commit(A, first, 1.0)).success


def test_duplicate_prepare_repeats_the_vote_without_a_new_record():
    core, identity = made(), id_at()
    first = prepare(core, identity)
    again = prepare(core, identity)
    assert (again.records, again.now, again.after) == ((), (), first.after)
    core.commit(A, identity, 0.0)
    late = prepare(core, identity)
    assert (late.records, late.after) == ((), first.after)
    assert core.state(A) == {"balance": 110}
    other = id_at()
    core.abort(A, other, "gone", 0.0)
    vote = said(prepare(core, other)).vote
    assert (vote.kind, vote.reason) == (VoteKind.NO, "gone")
    assert core.in_doubt == 0


def test_participant_rejects_a_decision_that_contradicts_its_state():
    core = made()
    never, aborted, committed = id_at(), id_at(), id_at()
    core.abort(A, aborted, "x", 0.0)
    prepare(core, committed)
    core.commit(A, committed, 0.0)
    for effects, reason in (
        (core.commit(A, never, 0.0), "cannot commit .*: its local state is unknown"),
        (core.commit(A, aborted, 0.0), "cannot commit .*: its local state is aborted"),
        (core.abort(A, committed, "", 0.0), "cannot abort .*: its local state is committed"),
    ):
        assert effects.records == effects.lazy == ()
        assert not said(effects).success
        assert re.search(reason, said(effects).error)
    assert core.state(A) == {"balance": 110}


def test_in_doubt_participant_queries_the_coordinator_with_backoff():
    core, identity = made(), id_at()
    prepare(core, identity)
    prepare(core, identity, actor=B)
    times = []
    for _ in range(4):
        times.append(core.due())
        assert core.tick(core.due()) == Effects(now=(Outgoing(QueryStatus(identity), node=COORDINATOR),))
    assert times == [1.0, 2.0, 4.0, 8.0]
    for kind in (StateKind.PREPARING, StateKind.PREPARED, StateKind.FAILED):
        assert core.on_status(identity, TransactionState(kind), 9.0) == Effects()
    assert core.in_doubt == 1


@pytest.mark.parametrize("kind", [StateKind.COMMITTING, StateKind.COMMITTED])
def test_2pc_participant_commits_all_its_actors_when_a_status_query_returns_committed(kind):
    core, identity = made(), id_at()
    prepare(core, identity)
    prepare(core, identity, actor=B)
    effects = core.on_status(identity, TransactionState(kind), 1.0)
    assert effects.records == (Applied(A, identity), Applied(B, identity))
    assert [outgoing.message.participant for outgoing in effects.after] == [A, B]
    assert core.due() is None
    assert core.on_status(identity, TransactionState(kind), 1.0) == Effects()


@pytest.mark.parametrize("kind", [StateKind.ABORTING, StateKind.ABORTED, StateKind.TIMED_OUT])
def test_aborted_status_response_discards_the_prepared_vote(kind):
    core, identity = made(), id_at()
    prepare(core, identity)
    effects = core.on_status(identity, TransactionState(kind, "why"), 1.0)
    assert effects.lazy == (Undone(A, identity),)
    assert said(prepare(core, identity)).vote.reason == "why"
    assert core.in_doubt == 0


def test_restarted_participant_restores_its_locks_and_queries_immediately():
    core, identity = made(), id_at()
    effects = prepare(core, identity)
    again = made()
    recovered = again.recover(Stored({A: '{"balance":100}'}, effects.records), 50.0)
    assert recovered == Effects(now=(Outgoing(QueryStatus(identity), node=COORDINATOR),))
    assert prepare(again, id_at(tried=1)) == Effects()
    again.on_status(identity, TransactionState(StateKind.COMMITTED), 51.0)
    assert again.state(A) == {"balance": 110}


def test_late_prepare_of_an_aborted_transaction_is_resolved_by_a_status_query():
    identity = id_at()
    core = made()
    core.recover(Stored(), 0.0)
    prepare(core, identity)
    assert core.tick(core.due()).now[0].message == QueryStatus(identity)
    core.on_status(identity, TransactionState(StateKind.ABORTED), 2.0)
    assert core.standing(A, identity) is ParticipantState.ABORTED


def test_2pc_prepare_older_than_the_pruned_history_gets_a_no_vote():
    core, ids, pruned = made(), [id_at(created_at) for created_at in range(10, 20)], []
    for identity in ids:
        prepare(core, identity, 1)
        pruned += core.commit(A, identity, 0.0).lazy
    assert [type(record) for record in pruned] == [Pruned] * len(pruned)
    horizon = pruned[-1].horizon
    assert core.standing(A, ids[0]) is ParticipantState.PAST
    assert core.standing(A, ids[-1]) is ParticipantState.COMMITTED
    vote = said(prepare(core, ids[0])).vote
    assert (vote.kind, "older" in vote.reason) == (VoteKind.NO, True)
    assert said(core.commit(A, ids[0], 0.0)).success
    assert said(core.abort(A, ids[0], "", 0.0)).success
    assert core.status(A, ids[0]) is None
    assert core.state(A) == {"balance": 110}
    other = core.prepare(A, id_at(horizon, NodeId("n8")), [TransactionOperation("1", A, "add", 1)], 0.0)
    assert other.after[0].message.vote.kind is VoteKind.YES


def test_in_doubt_transaction_is_flagged_once_status_queries_reach_maximum_backoff():
    core, identity = made(), id_at()
    prepare(core, identity)
    assert core.on_status(identity, TransactionState(StateKind.UNKNOWN), 1.0) == Effects()
    assert not core.is_left_alone(identity)
    while core.tick(core.due()).now and core._timers[0][2].delay < core.config.ask_max:
        pass
    assert core.is_left_alone(identity)
    core.commit(A, identity, 99.0)
    assert not core.is_left_alone(identity)


def test_2pc_history_pruning_watermark_is_tracked_per_coordinator_log():
    core = made()

    def numbered(number, log_id):
        chance = Random(f"{number}/{log_id}")
        return TransactionId.generate(COORDINATOR, log_id=log_id, number=number, now_ms=1_000 - number, random=chance)

    for log_id in (7, 8):
        for number in range(1, 20):
            assert said(prepare(core, numbered(number, log_id), 1)).vote.kind is VoteKind.YES
            core.commit(A, numbered(number, log_id), 0.0)
        assert said(prepare(core, numbered(1, log_id))).vote.kind is VoteKind.NO


def test_2pc_history_pruning_watermark_survives_a_restart():
    core = made()
    core.recover(Stored(horizons={(COORDINATOR, 0): 100}), 0.0)
    assert said(prepare(core, id_at(100))).vote.kind is VoteKind.NO
    assert said(prepare(core, id_at(101))).vote.kind is VoteKind.YES


def test_in_doubt_2pc_transaction_older_than_the_pruned_history_can_still_commit():
    core, old = made(), id_at(1)
    prepare(core, old, actor=B)
    for created_at in range(10, 20):
        identity = id_at(created_at)
        prepare(core, identity, 1)
        core.commit(A, identity, 0.0)
    assert core.standing(B, old) is ParticipantState.PREPARED
    assert core.commit(B, old, 0.0).records == (Applied(B, old),)
    assert said(core.commit(B, old, 0.0)).success


def test_2pc_participant_history_pruning_watermark_never_moves_backwards():
    core, horizons = made(), []
    late = [id_at(created_at) for created_at in range(1, 6)]
    actors = [AddressableReference("Account", StringKey(str(number))) for number in range(5)]
    for actor, identity in zip(actors, late, strict=True):
        prepare(core, identity, actor=actor)
    for identity in map(id_at, range(10, 20)):
        prepare(core, identity, 1)
        horizons += [record.horizon for record in core.commit(A, identity, 0.0).lazy]
    for actor, identity in zip(actors, late, strict=True):
        horizons += [record.horizon for record in core.commit(actor, identity, 0.0).lazy]
    assert len(horizons) > 2
    assert horizons == sorted(horizons)


@pytest.mark.slow
def test_2pc_participant_retains_only_the_last_10000_aborts():
    core, first = made(), id_at()
    core.abort(A, first, "x", 0.0)
    for _ in range(10_000):
        core.abort(A, id_at(), "x", 0.0)
    assert core.standing(A, first) is ParticipantState.UNKNOWN
    assert said(prepare(core, first)).vote.kind is VoteKind.YES


@pytest.mark.slow
def test_transaction_to_actor_index_stays_consistent_with_pruned_history():
    core, chance, seen = made(), Random(5), []
    for number in range(400):
        seen.append(identity := id_at(number))
        for actor in chance.sample([A, B], chance.choice([1, 1, 2])):
            prepare(core, identity, actor=actor)
            if chance.random() < 0.7:
                core.commit(actor, identity, 0.0)
            else:
                core.abort(actor, identity, "no", 0.0)
                core.abort(actor, identity, "again", 0.0)
    for identity in seen:
        known = [
            actor
            for actor in (A, B)
            if core.standing(actor, identity) in (ParticipantState.COMMITTED, ParticipantState.ABORTED)
        ]
        assert sorted(core.actors_of(identity), key=str) == known
    assert core.actors_of(replace(seen[-1], created_at=7)) == []
    assert len(core._history._index) == sum(bool(core.actors_of(identity)) for identity in seen)


@pytest.mark.slow
def test_transaction_lookup_stays_fast_with_a_large_history():
    applied = [(A, id_at(number)) for number in range(10_000)]
    core = ParticipantCore(HERE, ParticipantConfig(), {"Account": Account()})
    core.recover(Stored(applied=applied), 0.0)
    with few_calls(20_000):
        for _, identity in applied[:1_000]:
            assert core.actors_of(identity) == [A]


def test_participant_treats_an_int_key_and_its_string_as_one_actor():
    core, identity = made(), id_at()
    number, words = AddressableReference("Account", Int64Key(1)), AddressableReference("Account", StringKey("1"))
    prepare(core, identity, actor=number)
    core.commit(words, identity, 0.0)
    assert core.state(number) == core.state(words) == {"balance": 110}
    assert core.actors_of(identity) == [words]
    assert core.actors_of(id_at()) == []


def test_mutating_a_returned_state_does_not_change_the_participant():
    core = made()
    prepare(core, identity := id_at())
    core.commit(A, identity, 0.0)
    core.state(A)["balance"] = 0
    assert core.state(A) == {"balance": 110}


def test_participant_core_repr_shows_the_node_and_in_doubt_count():
    core = made()
    prepare(core, id_at())
    assert "default:n1" in repr(core)
    assert " 1 in doubt" in repr(core)
