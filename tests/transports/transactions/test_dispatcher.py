"""How a coordinator uses its sender: votes beside a slow node, and a program's own sender."""

import logging
import re
from itertools import groupby
from pathlib import Path
from types import SimpleNamespace

import anyio
import pytest

from orbit_net.errors import CallReset, TransactionAborted
from orbit_net.status import Status
from orbit_net.transactions import (
    BroadcastResult,
    Delivery,
)
from support.by_hand import CHECKING, LEDGER, SAVINGS, Ledger, coordinating, run_transaction, running

pytestmark = [pytest.mark.anyio, pytest.mark.usefixtures("virtual_time")]

SLOW = 20


@pytest.fixture(params=[0, 3], ids=["unary", "stream"])
def warm_up(request):
    return request.param


async def slow_ledger(world, warm_up):
    """Run ``warm_up`` transactions, and then serve a ledger whose ``prepare`` is slow."""
    world.registry.add(LEDGER, Ledger())
    for _ in range(warm_up):
        await run_transaction(world.nodes["app"], {LEDGER: 0, CHECKING: 0, SAVINGS: 0})
    ledger = Ledger(lambda method: anyio.sleep(SLOW if method == "prepare" else 0))
    world.registry.add(LEDGER, ledger)
    return ledger


@pytest.mark.slow
@pytest.mark.parametrize("others", [{}, {SAVINGS: 1}], ids=["alone", "beside-a-yes"])
async def test_no_vote_counts_while_another_node_is_slow(warm_up, others):
    async with running("app", "b", "c", "own") as world:
        ledger, app = await slow_ledger(world, warm_up), world.nodes["app"]
        with anyio.fail_after(2.1), pytest.raises(TransactionAborted, match="not enough"):
            await run_transaction(app, {LEDGER: 1, CHECKING: -500, **others}, timeout=2)
        assert world.in_doubt() == 0
        await anyio.sleep(SLOW)
        assert (ledger.prepared, ledger.balance, app.coordinator.under_way) == ({}, 100, 0)


@pytest.mark.slow
async def test_slow_participant_is_released_before_the_caller_learns_of_a_no_vote(warm_up):
    async with running("app", "b", "c", "own") as world:
        ledger = await slow_ledger(world, warm_up)
        with pytest.raises(TransactionAborted, match="not enough"):
            await run_transaction(world.nodes["app"], {LEDGER: 1, CHECKING: -500})
        assert ledger.prepared == {}


async def test_prepare_whose_response_a_proxy_has_cut_off_is_retried():
    def wrap(sender):
        async def cut_off_the_first(targets, message, **options):
            result = await sender.broadcast_message(targets, message, **options)
            if errors:
                return BroadcastResult(dict.fromkeys(targets, Delivery(errors.pop())))
            return result

        return SimpleNamespace(send_message=sender.send_message, broadcast_message=cut_off_the_first)

    errors = [CallReset(Status.UNKNOWN, "the response ended without grpc-status")]
    async with running("b") as world, coordinating(world, wrap) as coordinator:
        await coordinator.transact([(CHECKING, "add", -30)])
        assert (errors, world.balance(CHECKING)) == ([], 70)


@pytest.mark.slow
async def test_timeout_names_only_the_participant_that_has_not_voted(warm_up):
    async with running("app", "b", "c", "own") as world:
        await slow_ledger(world, warm_up)
        with pytest.raises(TransactionAborted, match=str(LEDGER)) as raised:
            await run_transaction(world.nodes["app"], {CHECKING: -1, LEDGER: 1}, timeout=0.2)
        assert str(CHECKING) not in str(raised.value)


@pytest.mark.slow
async def test_early_yes_votes_commit_with_the_slow_one(warm_up):
    async with running("app", "b", "c", "own") as world:
        ledger = await slow_ledger(world, warm_up)
        await run_transaction(world.nodes["app"], {CHECKING: -1, LEDGER: 1})
        assert (world.balance(CHECKING), ledger.balance) == (99, 101)


@pytest.mark.slow
async def test_guides_sender_that_wraps_the_grpc_sender_sees_every_message(caplog):
    async def move(transaction):
        amount = await transaction.read(CHECKING) // 10
        await transaction.add_operation(CHECKING, "add", -amount)
        await transaction.add_operation(SAVINGS, "add", amount)

    guide = (Path(__file__).parents[3] / "docs/transports/by-hand.md").read_text("utf-8")
    names = {}
    exec(re.search(r"```py\n(import logging\n.*?class Audited.*?)```", guide, re.DOTALL)[1], names)
    caplog.set_level(logging.INFO, "audit")
    async with running("b", "c") as world, coordinating(world, names["Audited"]) as coordinator:
        for _ in range(4):  # the gRPC sender would have its streams by now
            await coordinator.transact(move)
        with pytest.raises(TransactionAborted, match="not enough"):
            await coordinator.transact([(CHECKING, "add", -500), (SAVINGS, "add", 500)])
        assert (world.balance(CHECKING), world.balance(SAVINGS), world.in_doubt()) == (66, 134, 0)
    seen = [type(record.args[0]).__name__ for record in caplog.records if record.name == "audit"]
    assert [kind for kind, _ in groupby(seen)] == ["Read", "Prepare", "Commit"] * 4 + ["Prepare", "Abort"]
