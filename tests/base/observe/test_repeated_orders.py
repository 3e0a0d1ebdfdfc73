"""Orders come twice, late, and from callers who have gone: observers hear once of each step of a participant."""

from uuid import UUID

import pytest

from orbit_net.errors import TransactionRefused
from orbit_net.model import NodeId
from orbit_net.observe import TransactionPhase
from orbit_net.telemetry import Metrics
from orbit_net.transactions import (
    Abort,
    Commit,
    DiskVoteLog,
    DurableParticipants,
    Prepare,
    TransactionId,
    TransactionOperation,
)
from support.counted import counted
from support.txnet import BankAccount, account
from support.witness import Witness

pytestmark = pytest.mark.anyio

ACTOR = account("b")
YES, NO, COMMITTED, ABORTED = ("vote", "yes"), ("vote", "no"), ("commit", "done"), ("abort", "done")


def debit(amount):
    """Return the operations of a transaction."""
    return (TransactionOperation("1", ACTOR, "debit", {"amount": amount}),)


def identity(created_at=1):
    """Name a transaction; of two the older one waits for the younger."""
    return TransactionId(str(UUID(int=created_at)), NodeId("a"), created_at)


def steps(witness, of):
    """Return what was told of a transaction."""
    return [(event.phase, event.outcome) for event in witness.of(TransactionPhase, transaction_id=of)]


def participants(log=None):
    """Return those of a node that asks nobody."""
    made = DurableParticipants(NodeId("b"), log=log)
    made.register(ACTOR.addressable_type, BankAccount())
    return made


@pytest.mark.parametrize("awaited", [True, False])
@pytest.mark.parametrize(
    ("orders", "expected"),
    [
        ("prepare prepare commit commit prepare", [YES, COMMITTED]),
        ("prepare abort abort prepare", [YES, ABORTED]),
        ("overdraw overdraw abort", [NO]),
        ("abort prepare abort", [ABORTED]),
    ],
)
async def test_each_step_is_told_once(orders, expected, awaited):
    """Whether somebody waits for the answer or not; and a Prepare that comes after the end leaves nobody in doubt."""
    one = identity()
    known = {
        "prepare": Prepare(one, debit(1)),
        "overdraw": Prepare(one, debit(1_000)),
        "commit": Commit(one),
        "abort": Abort(one, "no more"),
    }
    with Witness(TransactionPhase) as witness, Metrics() as metrics:
        async with participants() as node:
            for order in orders.split():
                reply = node.obey(ACTOR, known[order], lambda answer: None)
                if not awaited:
                    reply.drop()
            await node.status(ACTOR, one)
        assert counted(metrics, "orbit.transactions.in_doubt") == {("default:b",): 0}
    assert steps(witness, one) == expected


@pytest.mark.parametrize("waiting", [0, 1, 2])
@pytest.mark.usefixtures("virtual_time")
async def test_a_vote_that_waits_for_its_turn(waiting):
    """It was asked for twice, and is told when it is cast, however many still wait for it."""
    older, younger = identity(1), identity(2)
    answers = []
    with Witness(TransactionPhase) as witness:
        async with participants() as node:
            await node.prepare(ACTOR, younger, debit(1))
            replies = [node.obey(ACTOR, Prepare(older, debit(1)), answers.append) for _ in range(2)]
            for reply in replies[waiting:]:
                reply.drop()
            await node.status(ACTOR, older)
            assert steps(witness, older) == []
            await node.commit(ACTOR, younger)
            await node.status(ACTOR, older)
    assert len(answers) == waiting
    assert steps(witness, older) == [YES]


async def test_an_abort_that_overtakes_the_vote(tmp_path):
    """It waits for no disk, and the yes does: that is no step any more, and would put the actor in doubt again."""
    one = identity()
    with Witness(TransactionPhase) as witness:
        async with participants(DiskVoteLog(tmp_path / "votes")) as node:
            for order in (Prepare(one, debit(1)), Abort(one, "another has said no")):
                node.obey(ACTOR, order, lambda answer: None)
            await node.status(ACTOR, one)
    assert steps(witness, one) == [ABORTED]


async def test_an_order_against_what_was_done():
    """It repeats nothing, and is told as refused."""
    one = identity()
    with Witness(TransactionPhase) as witness:
        async with participants() as node:
            await node.abort(ACTOR, one, "no more")
            with pytest.raises(TransactionRefused):
                await node.commit(ACTOR, one)
    assert steps(witness, one) == [ABORTED, ("commit", "refused")]
