"""What a bare TransactionNode does after a lost volume, a failed log or a mistake, and whether its advice works."""

import anyio
import pytest

from orbit_net._transports.transactions.core import coordinator as core
from orbit_net._transports.transactions.core.coordinator import CoordinatorCore
from orbit_net.errors import ConfigurationError, StorageError, TransactionError, TransactionRefused
from orbit_net.transactions import DiskLog, MemoryLog, MemoryVoteLog, ParticipantConfig, StateKind, TransactionNode
from support.by_hand import APP, CHECKING, LEDGER, SAVINGS, Ledger, Resolver, actor, run_transaction, running
from support.mutation import Bug
from support.settle import elsewhere

pytestmark = [pytest.mark.anyio, pytest.mark.usefixtures("virtual_time")]

SETTLED = 60
"""Virtual seconds in which every message is resent."""


async def pay_while_the_bank_stops(world):
    """Move 30 from CHECKING to the ledger. Node b stops between its vote and the decision."""

    async def after(method):
        if method == "prepare":
            await anyio.sleep(0.1)
            await world.stop("b")

    world.registry.add(LEDGER, Ledger(after))
    return await run_transaction(world.nodes["app"], {CHECKING: -30, LEDGER: 30})


async def refused_commit(world):
    identity = await pay_while_the_bank_stops(world)
    await world.start("b", votes=MemoryVoteLog())
    await anyio.sleep(SETTLED)
    return identity


async def balance_after_the_volume_returns(world, monkeypatch):
    monkeypatch.setattr(core, "RETAINED", 2)
    for _ in range(3):
        await run_transaction(world.nodes["app"], {SAVINGS: 1})
    await world.restart("b")
    await anyio.sleep(SETTLED)
    return world.balance(CHECKING)


@pytest.mark.slow
async def test_refused_commit_outlives_eviction_and_is_applied_when_the_volume_is_back(monkeypatch, caplog):
    async with running("app", "b", "c", "own") as world:
        identity = await refused_commit(world)
        coordinator = world.nodes["app"].coordinator
        assert coordinator.refused_commits == [identity]
        assert any("cannot commit" in line and "coordinator.forget()" in line for line in caplog.messages)
        assert await balance_after_the_volume_returns(world, monkeypatch) == 70
        assert (await coordinator.get_transaction_state(identity)).kind is StateKind.COMMITTED
        assert (await world.restart("app")).coordinator.refused_commits == []


@pytest.mark.slow
async def test_refused_commit_outlives_a_checkpoint_and_a_restart_until_it_is_forgotten(monkeypatch, tmp_path):
    def disk_log():
        log = DiskLog(tmp_path)
        log.blocking = False  # no thread on virtual time
        return log

    async with running("b", "c", "own") as world:
        await world.start("app", log=disk_log())
        identity = await refused_commit(world)
        await world.restart("app", log=(log := disk_log()))
        log.checkpoint()
        app = await world.restart("app", log=disk_log())
        assert await balance_after_the_volume_returns(world, monkeypatch) == 70
        await app.coordinator.forget(identity)
        app = await world.restart("app", log=disk_log())
        assert app.coordinator.refused_commits == []
        with pytest.raises(TransactionRefused, match="not among"):
            await app.coordinator.forget(identity)


@pytest.mark.slow
@pytest.mark.once
@pytest.mark.parametrize("method", ["_finish", "recover"])
async def test_mutant_that_evicts_a_refused_commit_loses_the_payment(monkeypatch, method):
    Bug(CoordinatorCore, method, "self._refused[transaction.id] = transaction", "pass").inject(monkeypatch)
    async with running("app", "b", "c", "own") as world:
        await refused_commit(world)
        if method == "recover":
            await world.restart("app")
        assert await balance_after_the_volume_returns(world, monkeypatch) == 100


@pytest.mark.slow
async def test_too_many_refused_commits_stop_new_transactions_until_one_is_forgotten(monkeypatch):
    monkeypatch.setattr(core, "_MAX_REFUSED", 1)
    async with running("app", "b", "c", "own") as world:
        identity, app = await refused_commit(world), world.nodes["app"]
        with pytest.raises(TransactionRefused, match=r"coordinator\.forget"):
            await run_transaction(app, {SAVINGS: 1})
        await app.coordinator.forget(identity)
        await run_transaction(app, {SAVINGS: 1})
        assert world.balance(SAVINGS) == 101


@pytest.mark.slow
async def test_advice_for_a_transaction_in_doubt_works_without_an_orbit_node(caplog):
    async with running("app", "b", "own") as world:
        identity = await pay_while_the_bank_stops(world)
        await world.restart("app", log=MemoryLog())
        bank = await world.start("b")
        await anyio.sleep(SETTLED)
        assert "resolve_lost()" in caplog.text
        await bank.participants.resolve(identity, commit=True)
        assert world.balance(CHECKING) == 70


@pytest.mark.parametrize(("option", "kind"), [("log", MemoryLog), ("votes", MemoryVoteLog)])
async def test_wait_stopped_raises_the_failure_of_either_log(option, kind, caplog):
    class Full(kind):
        def write(self, records):
            raise StorageError("the disk is full")

    async def pay():
        with pytest.raises(TransactionError):
            await run_transaction(node, {CHECKING: 1})

    async with running() as world, anyio.create_task_group() as tasks:
        node = await world.start("b", **{option: Full()})
        tasks.start_soon(pay)
        for _ in ("before the failure", "after it"):
            with pytest.raises(StorageError, match="full"):
                await node.wait_stopped()
    assert "log failed" in caplog.text


async def test_wait_stopped_needs_an_opened_node_and_returns_when_it_closes():
    node = TransactionNode(APP, Resolver())
    with pytest.raises(ConfigurationError, match="not open"):
        await node.wait_stopped()
    with anyio.fail_after(SETTLED):
        async with anyio.create_task_group() as tasks, node:
            tasks.start_soon(node.wait_stopped)
            with anyio.move_on_after(1) as waiting:
                await node.wait_stopped()
    assert waiting.cancelled_caught


async def test_order_that_outlasts_the_participants_history_commits_at_its_second_attempt():
    async with running("app") as world:
        await world.start("b", participant_config=ParticipantConfig(remembered=4))
        app = world.nodes["app"]
        attempts = []

        async def work(transaction):
            attempts.append(transaction)
            await transaction.add_operation(CHECKING, "add", -30)
            if len(attempts) == 1:
                await elsewhere(lambda: run_transaction(app, {actor("b", f"saver-{n}"): 1 for n in range(5)}))

        await app.coordinator.transact(work)
        assert (len(attempts), world.balance(CHECKING)) == (2, 70)
