"""How a coordinator uses its sender: votes beside a slow node, and a program's own ``broadcast_message``."""

import anyio
import pytest

from orbit_net.errors import CallReset, TransactionAborted
from orbit_net.status import Status
from orbit_net.transactions import (
    BroadcastResult,
    Commit,
    Delivery,
    GrpcTransactionMessageSender,
    MemoryLog,
    Prepare,
    TransactionCoordinator,
)
from support.by_hand import APP, CHECKING, LEDGER, SAVINGS, Ledger, run_transaction, running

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


@pytest.mark.parametrize("others", [{}, {SAVINGS: 1}], ids=["alone", "beside-a-yes"])
async def test_no_vote_counts_while_another_node_is_slow(warm_up, others):
    async with running("app", "b", "c", "own") as world:
        ledger, app = await slow_ledger(world, warm_up), world.nodes["app"]
        with anyio.fail_after(2.1), pytest.raises(TransactionAborted, match="not enough"):
            await run_transaction(app, {LEDGER: 1, CHECKING: -500, **others}, timeout=2)
        assert world.in_doubt() == 0
        await anyio.sleep(SLOW)
        assert (ledger.prepared, ledger.balance, app.coordinator.under_way) == ({}, 100, 0)


async def test_slow_participant_is_released_before_the_caller_learns_of_a_no_vote(warm_up):
    async with running("app", "b", "c", "own") as world:
        ledger = await slow_ledger(world, warm_up)
        with pytest.raises(TransactionAborted, match="not enough"):
            await run_transaction(world.nodes["app"], {LEDGER: 1, CHECKING: -500})
        assert ledger.prepared == {}


async def test_prepare_whose_response_a_proxy_has_cut_off_is_retried():
    async def cut_off_the_first(targets, message, **options):
        result = await original(targets, message, **options)
        if errors:
            return BroadcastResult(dict.fromkeys(targets, Delivery(errors.pop())))
        return result

    errors = [CallReset(Status.UNKNOWN, "the response ended without grpc-status")]
    async with running("app", "b") as world:
        sender = world.nodes["app"].sender
        original, sender.broadcast_message = sender.broadcast_message, cut_off_the_first
        await world.nodes["app"].coordinator.transact([(CHECKING, "add", -30)])
        assert (errors, world.balance(CHECKING)) == ([], 70)


async def test_timeout_names_only_the_participant_that_has_not_voted(warm_up):
    async with running("app", "b", "c", "own") as world:
        await slow_ledger(world, warm_up)
        with pytest.raises(TransactionAborted, match=str(LEDGER)) as raised:
            await run_transaction(world.nodes["app"], {CHECKING: -1, LEDGER: 1}, timeout=0.2)
        assert str(CHECKING) not in str(raised.value)


async def test_early_yes_votes_commit_with_the_slow_one(warm_up):
    async with running("app", "b", "c", "own") as world:
        ledger = await slow_ledger(world, warm_up)
        await run_transaction(world.nodes["app"], {CHECKING: -1, LEDGER: 1})
        assert (world.balance(CHECKING), ledger.balance) == (99, 101)


@pytest.mark.parametrize("way", ["subclass", "patch", "proxy"])
async def test_own_broadcast_message_sees_every_message(way, monkeypatch):
    seen, original = [], GrpcTransactionMessageSender.broadcast_message

    async def audited(self, targets, message, **options):
        seen.append(type(message))
        return await original(sender, targets, message, **options)

    class Subclass(GrpcTransactionMessageSender):
        broadcast_message = audited

    class Proxy:
        broadcast_message = audited

        def __getattr__(self, name):
            return getattr(sender, name)

    kind = Subclass if way == "subclass" else GrpcTransactionMessageSender
    async with running("own") as world, world.pool() as pool, kind(APP, world.resolver, pool=pool) as sender:
        world.registry.add(LEDGER, Ledger())
        async with TransactionCoordinator(APP, Proxy() if way == "proxy" else sender, log=MemoryLog()) as coordinator:
            if way == "patch":
                monkeypatch.setattr(kind, "broadcast_message", audited)
            for _ in range(5):
                async with coordinator.transaction() as transaction:
                    await transaction.add_operation(LEDGER, "add", 1)
    assert seen == [Prepare, Commit] * 5
