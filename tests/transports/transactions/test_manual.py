"""Transactions that a program coordinates itself, with the sender of its node."""

import logging
import re
from pathlib import Path

import anyio
import pytest

from orbit_net import orbit_rs as orbit
from orbit_net.errors import TransactionRefused
from orbit_net.transactions import StateKind
from support.by_hand import APP, CHECKING, LEDGER, SAVINGS, Ledger, is_yes, prepare_of, running

pytestmark = [pytest.mark.anyio, pytest.mark.usefixtures("virtual_time")]

CHANGES = {CHECKING: -30, SAVINGS: 30}


def warnings_in(caplog):
    return [record.getMessage() for record in caplog.records if record.levelno >= logging.WARNING]


async def prepared(world, **options):
    prepare = prepare_of(CHANGES, **options)
    result = await world.nodes["app"].sender.broadcast_message(CHANGES, prepare)
    assert all(is_yes(delivery.reply) for delivery in result.deliveries.values())
    return prepare.transaction_id


@pytest.mark.slow
async def test_vote_holds_without_a_warning_within_the_timeout_of_its_prepare(caplog):
    async with running("app", "b", "c") as world:
        identity = await prepared(world, timeout=300.0)
        await anyio.sleep(200)
        (await world.nodes["app"].sender.broadcast_message(CHANGES, orbit.Commit(identity))).raise_for_failures()
        assert (world.balance(CHECKING), world.balance(SAVINGS)) == (70, 130)
    assert not warnings_in(caplog)


@pytest.mark.slow
async def test_vote_holds_across_a_restart_of_the_sender_between_two_commits():
    async with running("app", "b", "c") as world:
        identity = await prepared(world)
        await world.nodes["app"].sender.send_message(CHECKING, orbit.Commit(identity))
        node = await world.restart("app")
        await anyio.sleep(100)
        assert (await node.coordinator.get_transaction_state(identity)).kind is StateKind.UNKNOWN
        await node.sender.send_message(SAVINGS, orbit.Commit(identity))
        assert (world.balance(CHECKING), world.balance(SAVINGS)) == (70, 130)


@pytest.mark.parametrize(("decision", "balances"), [(orbit.Commit, (70, 130)), (orbit.Abort, (100, 100))])
async def test_participant_that_missed_the_decision_gets_it_by_its_query(decision, balances):
    async with running("app", "b", "c") as world:
        identity = await prepared(world)
        await world.stop("c")
        result = await world.nodes["app"].sender.broadcast_message(CHANGES, decision(identity))
        assert list(result.failed) == [SAVINGS]
        await world.start("c")
        await anyio.sleep(1)
        assert (world.balance(CHECKING), world.balance(SAVINGS), world.in_doubt()) == (*balances, 0)


@pytest.mark.parametrize("restarts", [False, True])
async def test_participant_that_is_left_out_of_the_commit_does_not_commit(restarts, caplog):
    async with running("app", "b", "c") as world:
        identity = await prepared(world)
        if restarts:
            await world.restart("app")
        sender = world.nodes["app"].sender
        await sender.send_message(CHECKING, orbit.Commit(identity))
        await anyio.sleep(100)
        assert (world.balance(CHECKING), world.balance(SAVINGS), world.in_doubt()) == (70, 100, 1)
        assert [text for text in warnings_in(caplog) if "has sent Commit" in text]
        await sender.send_message(SAVINGS, orbit.Abort(identity))
        assert (world.balance(SAVINGS), world.in_doubt()) == (100, 0)


@pytest.mark.slow
async def test_participant_is_told_neither_of_two_contradictory_decisions():
    async with running("app", "b", "c") as world:
        identity = await prepared(world)
        sender = world.nodes["app"].sender
        await sender.send_message(CHECKING, orbit.Abort(identity))
        for _ in range(2):
            with pytest.raises(TransactionRefused):
                await sender.send_message(CHECKING, orbit.Commit(identity))
        await anyio.sleep(100)
        assert world.nodes["c"].participants.in_doubt_transactions == [identity]


@pytest.mark.slow
async def test_abandoned_transaction_is_reported_and_can_be_resolved_only_after_its_timeout(caplog):
    async with running("app", "b", "c") as world:
        identity = await prepared(world)
        participants = world.nodes["b"].participants
        with pytest.raises(TransactionRefused, match="PREPARING"):
            await participants.resolve(identity, commit=False)
        await anyio.sleep(100)
        assert [text for text in warnings_in(caplog) if "no Commit or Abort" in text and "tx resolve" in text]
        await participants.resolve(identity, commit=False)
        with pytest.raises(TransactionRefused):
            await world.nodes["app"].sender.send_message(CHECKING, orbit.Commit(identity))
        assert world.balance(CHECKING) == 100


async def test_separate_yes_vote_is_answered_with_abort_only_for_a_transaction_of_the_log():
    """An Orbit-RS participant sends its vote as a message, with neither the log's ID nor the number."""
    async with running("app", "b", "c") as world:
        own = await world.nodes["app"].coordinator.begin_transaction()
        coordinator = (await world.restart("app")).coordinator
        participants = world.nodes["b"].participants
        stripped = orbit.TransactionId(own.id, APP, own.created_at)
        for identity, expected in ((orbit.TransactionId.new(APP), None), (stripped, StateKind.ABORTED)):
            await coordinator.receive(orbit.Vote(identity, CHECKING, orbit.TransactionVote.yes()), orbit.NodeId("b"))
            await anyio.sleep(1)
            state = await participants.status(CHECKING, identity)
            assert (state and state.kind) is expected


async def test_node_denies_a_prepare_that_another_sender_sends_in_its_name():
    async with (
        running("app", "b") as world,
        world.pool() as pool,
        orbit.GrpcTransactionMessageSender(APP, world.resolver, pool=pool) as other,
    ):
        with pytest.raises(orbit.OrbitError, match="PERMISSION_DENIED"):
            await other.send_message(CHECKING, prepare_of(CHANGES))
        assert not world.in_doubt()


@pytest.mark.slow
async def test_function_of_the_guide_commits_only_if_all_vote_yes_and_releases_locks_when_cancelled():
    page = (Path(__file__).parents[3] / "docs" / "transports" / "by-hand.md").read_text("utf-8")
    namespace = {}
    exec(re.search(r"## Coordinate by hand.*?```py\n(.*?)```", page, re.DOTALL)[1], namespace)
    async with running("app", "b", "c", "own") as world:
        world.registry.add(LEDGER, Ledger(lambda method: anyio.sleep(5 if method == "prepare" else 0)))

        async def transact(changes):
            return await namespace["coordinate"](world.nodes["app"].sender, prepare_of(changes).operations, world.tasks)

        assert await transact(CHANGES)
        assert not await transact({CHECKING: -500, SAVINGS: 500})
        with anyio.move_on_after(1):
            await transact({CHECKING: -1, LEDGER: 1})
        await anyio.sleep(1)
        assert (world.balance(CHECKING), world.balance(SAVINGS), world.in_doubt()) == (70, 130, 0)
        assert await transact(CHANGES)
        await world.restart("c", downtime=5)
        await anyio.sleep(60)
        assert (world.balance(CHECKING), world.balance(SAVINGS), world.in_doubt()) == (40, 160, 0)


async def test_second_prepare_with_other_operations_gets_a_no_and_a_duplicate_a_yes():
    async with running("app", "b") as world:
        sender, first = world.nodes["app"].sender, prepare_of({CHECKING: -30})
        other = orbit.Prepare(first.transaction_id, prepare_of({CHECKING: -5}).operations)
        for _ in range(2):
            votes = [(await sender.send_message(CHECKING, message)).vote for message in (first, other, first)]
            assert [vote.kind.name for vote in votes] == ["YES", "NO", "YES"]
            assert "other operations" in votes[1].reason
            assert is_yes(await sender.send_message(CHECKING, orbit.Prepare(first.transaction_id, ())))
            await sender.send_message(CHECKING, orbit.Commit(first.transaction_id))
        assert world.balance(CHECKING) == 70


async def test_decision_with_a_wrongly_rebuilt_id_is_refused():
    async with running("app", "b") as world:
        sender, prepare = world.nodes["app"].sender, prepare_of({CHECKING: -30})
        await sender.send_message(CHECKING, prepare)
        with pytest.raises(orbit.OrbitError, match="created_at"):
            await sender.send_message(CHECKING, orbit.Abort(orbit.TransactionId(prepare.transaction_id.id, APP, 0), ""))
        with pytest.raises(orbit.OrbitError, match="TransactionId"):
            await sender.send_message(CHECKING, orbit.Commit(str(prepare.transaction_id)))
