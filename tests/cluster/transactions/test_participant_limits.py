"""What coordinators, honest or not, can take up of a participant's node."""

from orbit_net._cluster.transactions.core.records import Pruned, Voted
from orbit_net.model import AddressableReference, NodeId, StringKey
from orbit_net.transactions import (
    ParticipantConfig,
    ParticipantCore,
    Standing,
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


def test_who_never_decides_leaves_room_for_others():
    """One has half of the votes, the second a third of what was left, and the next one is still heard."""
    core = made(max_in_doubt=90)
    first, no = fill(core, HOSTILE)
    assert (len(first), no.retryable, no.reason) == (45, True, "default:hostile has too many in-doubt votes")
    second, _ = fill(core, OTHER)
    assert len(second) == 23
    assert prepare(core, HONEST, "x")[1].kind is VoteKind.YES


def test_who_has_waited_needs_room_when_it_is_his_turn():
    """There was some when he came."""
    core = made(max_in_doubt=6)
    identity, _ = prepare(core, HONEST, "x")
    waiting = TransactionId.generate(HOSTILE)
    core.prepare(actor("x"), waiting, [TransactionOperation("1", actor("x"), "set", "")], 0.0)
    assert len(fill(core, HOSTILE)[0]) == 3
    vote = core.commit(actor("x"), identity, 0.0).after[1].message
    assert (vote.transaction_id, vote.vote.kind, vote.vote.retryable) == (waiting, VoteKind.NO, True)


def test_votes_are_counted_by_the_size_of_their_states():
    """Names of actors included; what only reads takes none."""
    core = made(max_doubt_size=100_000)
    votes, _ = fill(core, HOSTILE, "x" * 10_000)
    assert len(votes) == 5
    assert prepare(core, HONEST, "x")[1].kind is VoteKind.YES


def test_what_is_decided_takes_no_room():
    """Committed or aborted, by whatever way the participant hears of it."""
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


def test_no_promise_is_broken_for_want_of_room():
    """Votes of before a restart stand, however many they are, and can be committed."""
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


def test_coordinators_that_are_quiet_are_remembered_by_how_far_they_came():
    """What is over stays over, and what is new is new, however many there are; the log hears of it."""
    core = made()
    first, second = NodeId("first"), NodeId("second")
    past, _ = commit(core, first, "x", 10)
    kept, _ = commit(core, second, "x", 10)
    commit(core, first, "x", 11)
    for number in range(998):
        assert commit(core, NodeId(f"n{number}"), "x", 10)[1] == ()
    assert commit(core, NodeId("one more"), "x", 10)[1] == (Pruned(second, 0, 10),)
    assert core.standing(actor("x"), kept) is Standing.PAST
    assert core.standing(actor("x"), past) is Standing.COMMITTED
    assert prepare(core, second, "x", now=10)[1].kind is VoteKind.NO
    assert prepare(core, second, "x", now=11)[1].kind is VoteKind.YES


def test_aborts_are_remembered_briefly():
    """The reason is cut, and one of an actor with a name of megabytes is forgotten: it ends in a question."""
    core, identity = made(), TransactionId.generate(HOSTILE)
    core.abort(actor("x"), identity, "y" * 5_000, 0.0)
    core.abort(actor("x" * 5_000), identity, "z", 0.0)
    assert core.standing(actor("x" * 5_000), identity) is Standing.UNKNOWN
    answer = core.prepare(actor("x"), identity, [], 0.0).after[0].message
    assert (answer.vote.kind, answer.vote.reason) == (VoteKind.NO, "y" * 1_000)
