"""What an application hears of a transaction's outcome later, also after a restart of its coordinator."""

from dataclasses import replace
from unittest.mock import create_autospec

import anyio
import pytest

from orbit_net import orbit_rs as orbit
from orbit_net._transports.transactions.core import commits, coordinator
from orbit_net._transports.transactions.core.records import Decided, Finished
from orbit_net._transports.transactions.transaction_id import marked_uuid
from orbit_net.errors import ConfigurationError, TransactionInDoubt
from orbit_net.transactions import (
    DiskLog,
    DurableParticipants,
    MemoryLog,
    MemoryVoteLog,
    QueryStatus,
    StateKind,
    StatusResponse,
    StoredDecisions,
    TransactionCoordinator,
    TransactionNode,
)
from support.by_hand import (
    APP,
    CHECKING,
    LEDGER,
    SAVINGS,
    Account,
    Ledger,
    Resolver,
    prepare_of,
    run_transaction,
    running,
    without_streams,
)
from support.tx_logs import memory_logs

pytestmark = pytest.mark.anyio

RETAINED = 4


@pytest.fixture
def few_retained(monkeypatch):
    for module in (commits, coordinator):
        monkeypatch.setattr(module, "RETAINED", RETAINED)


async def kinds_of(coordinator, identities):
    return [(await coordinator.get_transaction_state(each)).kind for each in identities]


@pytest.mark.usefixtures("few_retained", "virtual_time")
@pytest.mark.parametrize("restarts", [0, 1])
async def test_old_commit_is_unknown_and_a_recent_abort_is_still_certain(restarts):
    async with running("app", "b") as world:
        node = world.nodes["app"]
        paid = [await run_transaction(node, {CHECKING: -1}) for _ in range(RETAINED + 2)]
        undecided = await node.coordinator.begin_transaction()
        if restarts:
            node = await world.restart("app")
        assert await kinds_of(node.coordinator, paid) == [StateKind.UNKNOWN] * 2 + [StateKind.COMMITTED] * RETAINED
        assert await kinds_of(node.coordinator, [undecided]) == [StateKind.ABORTED if restarts else StateKind.PREPARING]


def commit_in(log, stored, numbers):
    mark, first = stored.history.runs.get(stored.opened, stored.log_id), commits.first_number(stored.opened)
    identities = [orbit.TransactionId(marked_uuid(mark, None), APP, 1, stored.log_id, first + each) for each in numbers]
    log.write([record for each in identities for record in (Decided(each, (CHECKING,)), Finished(each))])
    return identities


def like(identity, *, offset):
    """Return another transaction of the same run, whose UUID therefore has the same mark."""
    return replace(identity, created_at=identity.created_at + 1, number=identity.number + offset)


@pytest.mark.usefixtures("few_retained")
@pytest.mark.parametrize("checkpoint", [False, True])
async def test_log_on_disk_keeps_recent_commits_in_any_order_of_completion(tmp_path, checkpoint):
    log = DiskLog(tmp_path)
    paid = commit_in(log, log.load(), [10, 50, 30, 40, 60, 20])
    if checkpoint:
        log.checkpoint()
    log.close()
    for _ in range(2):
        async with TransactionCoordinator(APP, None, log=DiskLog(tmp_path)) as restarted:
            assert await kinds_of(restarted, paid) == [StateKind.UNKNOWN, *[StateKind.COMMITTED] * 4, StateKind.UNKNOWN]
            assert await kinds_of(restarted, [like(paid[2], offset=1)]) == [StateKind.ABORTED]


async def test_checkpoint_of_an_earlier_release_never_makes_a_commit_read_as_aborted(tmp_path):
    log = DiskLog(tmp_path)
    stored = log.load()
    [dropped] = commit_in(log, stored, [20])
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(type(log._decisions), "records", MemoryLog.records)
        log.checkpoint()
    [later] = commit_in(log, stored, [10])
    log.close()
    for expected in (StateKind.COMMITTED, StateKind.UNKNOWN):
        log = DiskLog(tmp_path)
        async with TransactionCoordinator(APP, None, log=log) as restarted:
            assert await kinds_of(restarted, [dropped, later]) == [StateKind.UNKNOWN, expected]
            log.checkpoint()


class OwnLog(MemoryLog):
    def load(self):
        stored = super().load()
        return StoredDecisions(stored.log_id, stored.opened, stored.decisions)


def rebuilt(log):
    copy = MemoryLog()
    copy.log_id = log.log_id
    copy.write(list(log.records()))
    return copy


@pytest.mark.usefixtures("virtual_time")
@pytest.mark.parametrize(("kind", "reopen"), [(OwnLog, lambda log: log), (MemoryLog, rebuilt)])
async def test_log_without_its_commits_gives_unknown_but_still_releases_participants(kind, reopen):
    async with running("b", "own") as world:
        log = kind()
        node = await world.start("app", log=log)
        paid = await run_transaction(node, {CHECKING: -1})
        world.registry.add(LEDGER, Ledger(lambda method: anyio.sleep_forever()))
        async with anyio.create_task_group() as tasks:
            tasks.start_soon(expect_doubt, node, {CHECKING: -1, LEDGER: 1})
            await anyio.sleep(0.5)
            await world.stop("b")
            node = await world.restart("app", log=log)
        node = await world.restart("app", log=reopen(log))
        assert await kinds_of(node.coordinator, [paid]) == [StateKind.UNKNOWN]
        assert (await world.start("b")).participants.in_doubt
        await anyio.sleep(1)
        assert (world.balance(CHECKING), world.in_doubt()) == (99, 0)


async def expect_doubt(node, changes):
    with pytest.raises(TransactionInDoubt):
        await run_transaction(node, changes)


@pytest.mark.usefixtures("virtual_time")
async def test_coordinator_that_closes_aborts_the_undecided_within_a_second():
    async with running("app", "b", "own") as world, anyio.create_task_group() as tasks:
        world.registry.add(LEDGER, Ledger(lambda method: anyio.sleep_forever()))
        tasks.start_soon(expect_doubt, world.nodes["app"], {CHECKING: -1, LEDGER: 1})
        await anyio.sleep(0.5)
        assert world.in_doubt() == 1
        started = anyio.current_time()
        await world.stop("app")
        assert anyio.current_time() - started <= 1.01
        assert (world.balance(CHECKING), world.in_doubt()) == (100, 0)


@pytest.mark.usefixtures("virtual_time")
async def test_coordinator_whose_log_is_in_memory_sends_its_commits_once_more_when_it_closes():
    async with running("app", "b", "c", "own") as world:

        async def stop_c(method):
            if method == "prepare":
                await anyio.sleep(0.1)
                await world.stop("c")

        world.registry.add(LEDGER, Ledger(stop_c))
        without_streams(world.nodes["app"])  # the attempts to open one would trip the circuit breaker of c
        await run_transaction(world.nodes["app"], {CHECKING: -2, SAVINGS: 1, LEDGER: 1})
        world.network.down.add("app:1")
        await world.start("c")
        await world.stop("app")
        assert (world.balance(CHECKING), world.balance(SAVINGS)) == (98, 101)


def node_in(folder, name):
    node = TransactionNode(orbit.NodeId(name), Resolver(), **memory_logs(directory=folder))
    node.register("b", Account())
    return node


async def test_transaction_on_an_unopened_node_advises_entering_the_node(tmp_path):
    with pytest.raises(ConfigurationError, match="the node that has it, with 'async with'"):
        await node_in(tmp_path, "b").coordinator.begin_transaction()


async def test_state_cannot_be_read_before_the_log_is_open(tmp_path):
    node = node_in(tmp_path, "b")
    with pytest.raises(ConfigurationError, match="async with"):
        node.state(CHECKING)
    async with node:
        pass
    assert node.state(CHECKING) == node_in(None, "b").state(CHECKING) == 100


async def test_log_with_unfinished_commits_of_another_node_opens_with_a_warning_and_keeps_them(tmp_path, caplog):
    log = DiskLog(tmp_path / "decisions")
    log.write([Decided(orbit.TransactionId.generate(APP, log_id=log.load().log_id, number=1), (CHECKING,))])
    log.close()
    async with node_in(tmp_path, "c"):
        assert "commits of default:app" in caplog.text
    async with node_in(tmp_path, "app") as node:
        assert node.coordinator.under_way == 1


@pytest.mark.usefixtures("few_retained", "virtual_time")
async def test_participant_presumes_an_abort_if_an_own_sender_passes_on_the_answer_for_applications():
    async def send_message(target, message, **_):
        if isinstance(message, QueryStatus):
            return StatusResponse(message.transaction_id, coordinator.FORGOTTEN)
        return None

    sender = create_autospec(orbit.TransactionMessageSender, instance=True)
    sender.send_message = send_message
    prepare = prepare_of({CHECKING: -1})
    async with DurableParticipants(orbit.NodeId("b"), sender, log=MemoryVoteLog()) as participants:
        participants.register(CHECKING.addressable_type, Account())
        await participants.prepare(CHECKING, prepare.transaction_id, prepare.operations)
        assert participants.in_doubt == 1
        await anyio.sleep(60)
        assert participants.in_doubt == 0


@pytest.mark.usefixtures("virtual_time")
async def test_participant_in_doubt_reaches_its_coordinator_through_a_slow_resolver():
    slow = Resolver()
    async with running("app") as world:
        participants = (await world.start("b", resolver=slow)).participants
        identity = await world.nodes["app"].coordinator.begin_transaction()
        slow.before = lambda subject: anyio.sleep(8)
        await participants.prepare(CHECKING, identity, prepare_of({CHECKING: -1}).operations)
        await world.restart("app")
        await anyio.sleep(120)
        assert participants.in_doubt == 0
