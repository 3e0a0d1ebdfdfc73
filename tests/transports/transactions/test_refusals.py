"""``TransactionAborted.refusal`` has a participant's own reason, and nothing else."""

import pickle
from contextlib import asynccontextmanager

import anyio
import pytest

from orbit_net.errors import InvocationFailed, TransactionAborted, TransactionRefused
from orbit_net.transactions import Abort, TransactionVote
from support import txnet
from support.by_hand import (
    CHECKING,
    LEDGER,
    SAVINGS,
    Ledger,
    Resolver,
    actor,
    prepare_of,
    run_transaction,
    running,
    without_streams,
)

pytestmark = [pytest.mark.anyio, pytest.mark.usefixtures("virtual_time")]


class Scripted(Ledger):
    """Raises or returns ``outcome`` in its ``prepare``."""

    def __init__(self, outcome):
        super().__init__()
        self.outcome = outcome
        self.aborts = 0

    async def prepare(self, transaction_id, operations, timeout):
        if isinstance(self.outcome, Exception):
            raise self.outcome
        return self.outcome

    async def abort(self, transaction_id, reason):
        self.aborts += 1


@pytest.fixture(params=[False, True], ids=["unary", "stream"])
def bank(request):
    @asynccontextmanager
    async def opened():
        async with running("b", "c", "own") as world:
            world.registry.add(LEDGER, Ledger())
            app = await world.start("app", resolver=Resolver())
            if not request.param:
                without_streams(app)
            await run_transaction(app, {CHECKING: 0, SAVINGS: 0, LEDGER: 0})
            await anyio.sleep(0.1)
            yield world, app

    return opened


async def abort_of(node, changes, **options):
    with pytest.raises(TransactionAborted) as raised:
        await run_transaction(node, changes, **options)
    return raised.value.refusal, raised.value.retryable


@pytest.mark.parametrize(
    ("error", "expected"),
    [
        (TransactionRefused("sold out"), ("sold out", False)),
        (TransactionRefused(), ("refused", False)),
        (TransactionRefused("try later", retryable=True), ("try later", True)),
        (KeyError("a bug"), (None, False)),
        (InvocationFailed("a failure with a public text"), (None, False)),
    ],
    ids=repr,
)
@pytest.mark.parametrize("kind", ["behaviour", "own"])
async def test_only_a_transaction_refused_of_the_program_is_a_refusal(bank, kind, error, expected):
    def fail(*_):
        raise error

    async with bank() as (world, app):
        if kind == "own":
            world.registry.add(LEDGER, Scripted(error))
        else:
            world.account.apply = fail
        assert await abort_of(app, {LEDGER: 1, CHECKING: -1}) == expected
        assert world.balance(CHECKING) == 100


@pytest.mark.parametrize(
    ("vote", "expected"),
    [
        (TransactionVote.no("sold out"), ("sold out", False)),
        (TransactionVote.no("a conflict", retryable=True), (None, True)),
        ("no vote at all", (None, False)),
    ],
    ids=str,
)
async def test_final_no_vote_of_an_own_participant_is_a_refusal(bank, vote, expected):
    async with bank() as (world, app):
        world.registry.add(LEDGER, Scripted(vote))
        assert await abort_of(app, {CHECKING: -1, LEDGER: 1}) == expected


async def test_participant_that_delegates_to_a_built_in_one_passes_on_only_its_refusals(bank):
    async with bank() as (world, app):
        inner = world.nodes["b"].participants

        async def prepare(transaction_id, operations, timeout):
            return await inner.prepare(CHECKING, transaction_id, operations)

        world.registry.add(LEDGER, wrapper := Ledger())
        wrapper.prepare = prepare
        assert await abort_of(app, {LEDGER: -500}) == ("not enough money", False)
        assert await abort_of(app, {LEDGER: "a bug"}) == (None, False)


@pytest.mark.slow
async def test_conflicts_outages_and_unknown_actors_are_no_refusals(bank):
    async with bank() as (world, app):
        assert await abort_of(app, {actor("own", "missing"): 1}) == (None, False)

        holder = prepare_of({CHECKING: 1})
        await app.sender.send_message(CHECKING, holder)
        assert await abort_of(app, {CHECKING: 1}) == (None, True)
        await app.sender.send_message(CHECKING, Abort(holder.transaction_id))

        with pytest.raises(TransactionAborted, match="changed since it was read") as raised:
            async with app.coordinator.transaction() as transaction:
                await transaction.read(CHECKING)
                await run_transaction(app, {CHECKING: 1})
        assert (raised.value.refusal, raised.value.retryable) == (None, True)

        world.registry.add(LEDGER, Ledger(lambda method: anyio.sleep(60 if method == "prepare" else 0)))
        assert (await abort_of(app, {LEDGER: 1}, timeout=1))[0] is None
        await world.stop("c")
        assert await abort_of(app, {SAVINGS: 1}) == (None, True)


async def test_refusal_is_reported_although_another_node_is_silent(bank):
    async with bank() as (world, app):
        world.registry.add(LEDGER, Ledger(lambda method: anyio.sleep(60 if method == "prepare" else 0)))
        assert await abort_of(app, {CHECKING: -500, LEDGER: 1}, timeout=1) == ("not enough money", False)


async def test_participant_that_raises_a_refusal_still_gets_its_abort(bank):
    async with bank() as (world, app):
        world.registry.add(LEDGER, participant := Scripted(TransactionRefused("sold out")))
        with pytest.raises(TransactionAborted, match="own/ledger refused to prepare: sold out"):
            await run_transaction(app, {LEDGER: 1})
        assert participant.aborts == 1


@pytest.mark.slow
async def test_program_that_sends_prepare_sees_plain_votes_and_errors(bank):
    async with bank() as (world, app):
        world.registry.add(LEDGER, Scripted(TransactionRefused("sold out")))
        prepare = prepare_of({CHECKING: -500, LEDGER: 1})
        for _ in range(2):
            deliveries = (await app.sender.broadcast_message([CHECKING, LEDGER], prepare)).deliveries
            vote, failed = deliveries[CHECKING].reply.vote, deliveries[LEDGER]
            assert vote == pickle.loads(pickle.dumps(vote)) == TransactionVote.no("not enough money")
            assert (type(failed.error), str(failed.error), failed.reply) == (TransactionRefused, "sold out", None)


async def test_refusal_survives_a_lost_vote():
    async with running("app", "b") as world:
        app, service = world.nodes["app"], world.nodes["b"].service
        deliver, responses = service._deliver_broadcast, []

        async def lose_the_first(*arguments):
            responses.append(await deliver(*arguments))
            if len(responses) == 1:
                await world.network.cut()
            return responses[-1]

        service._deliver_broadcast = lose_the_first
        assert await abort_of(app, {CHECKING: -500}) == ("not enough money", False)
        assert len(responses) == 2


async def test_vote_in_a_separate_message_as_from_orbit_rs_is_no_refusal():
    async with txnet.bank("a", "b", legacy=True) as bank:
        with pytest.raises(TransactionAborted, match="not enough money") as raised:
            await txnet.transfer(bank.nodes["a"], txnet.account("b"), txnet.account("a"), 500)
    assert raised.value.refusal is None


async def test_errors_keep_their_attributes_in_a_pickle_and_in_a_subclass():
    class Busy(TransactionRefused):
        retryable = True

    assert pickle.loads(pickle.dumps(TransactionAborted("no", refusal="sold out"))).refusal == "sold out"
    assert pickle.loads(pickle.dumps(TransactionRefused("later", retryable=True))).retryable
    assert (TransactionAborted("no").refusal, TransactionRefused("no").retryable) == (None, False)
    assert Busy("later").retryable
