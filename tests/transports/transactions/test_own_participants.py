"""A participant that a program implements itself learns the outcome of each transaction that it has prepared."""

import dataclasses
import logging
import pickle
from contextlib import asynccontextmanager, suppress
from typing import get_type_hints
from unittest import mock

import anyio
import pytest

from orbit_net._transports.transactions.core.coordinator import PRESUMED_ABORTED
from orbit_net._transports.transactions.core.messages import abort_of_all
from orbit_net._transports.transactions.serving import branches
from orbit_net.errors import ConfigurationError, DecodeError, NetworkError, TransactionAborted, TransactionRefused
from orbit_net.model import NodeId
from orbit_net.proto.orbit.transactions import TransactionMessageRequest
from orbit_net.server import Server
from orbit_net.transactions import (
    Abort,
    Commit,
    GrpcTransactionMessageSender,
    ParticipantRegistry,
    Prepare,
    QueryStatus,
    StateKind,
    StatusResponse,
    TransactionId,
    TransactionMessageConverter,
    TransactionService,
    TransactionState,
    TransactionVote,
    VoteKind,
)
from support.by_hand import APP, LEDGER, actor, prepare_of, run_transaction, running

pytestmark = [pytest.mark.anyio, pytest.mark.usefixtures("virtual_time")]

OWN = NodeId("own")
SLOW = actor("own", "slow")
ID = TransactionId("00112233-4455-4677-8899-aabbccddeeff", APP, 1_700_000_000_000, 7, 9)
COMMITTING = TransactionState(StateKind.COMMITTING)
LOST = TransactionState(StateKind.UNKNOWN, "the log is lost")


class Table:
    """Has no memory of finished transactions, like PREPARE TRANSACTION. ``errors`` are raised by the next calls."""

    def __init__(self, *held, delay=0):
        self.held = set(held)
        self.commits = 0
        self.delay = delay
        self.errors = []
        self.state = None

    def _connect(self):
        if self.errors:
            raise self.errors.pop()

    async def prepare(self, transaction_id, operations, timeout):
        with anyio.CancelScope(shield=True):  # like a statement in a thread
            await anyio.sleep(self.delay)
        self.held.add(transaction_id)
        return TransactionVote.yes()

    async def commit(self, transaction_id):
        self._connect()
        self.commits += transaction_id in self.held
        self.held.discard(transaction_id)

    async def abort(self, transaction_id, reason):
        self._connect()
        self.held.discard(transaction_id)

    async def get_transaction_state(self, transaction_id):
        return self.state

    async def prepared(self):
        self._connect()
        return ["another program's", ID.to_name(SLOW), *(each.to_name(LEDGER) for each in self.held)]


class Sender:
    """A program's own sender, whose coordinator reports ``state``, or is unreachable without one."""

    def __init__(self, state=None):
        self.state = state
        self.sent = []

    async def send_message(self, target, message, *, node=None, timeout=None):
        self.sent.append(message)
        if self.state is None:
            raise NetworkError("down")
        return StatusResponse(message.transaction_id, self.state) if isinstance(message, QueryStatus) else None


class SlowSender(Sender):
    """Its coordinator responds only once ``may_respond`` is set."""

    def __init__(self, state):
        super().__init__(state)
        self.queried = anyio.Event()
        self.may_respond = anyio.Event()

    async def send_message(self, target, message, **options):
        self.queried.set()
        await self.may_respond.wait()
        return await super().send_message(target, message, **options)


@asynccontextmanager
async def serving(table, sender):
    registry = ParticipantRegistry()
    registry.add(LEDGER, table)
    service = TransactionService(OWN, registry, sender=sender)
    async with Server([service]):
        yield service


@asynccontextmanager
async def listening(world, sender):
    async with Server([TransactionService(OWN, world.registry, sender=sender)]) as server:
        world.network.serve("own:1", server.serve_stream)
        yield


async def send(service, message):
    part = TransactionMessageConverter.to_proto(message)
    request = TransactionMessageRequest(str(APP), "own", "ledger", part, inline_reply=True)
    reply = (await service.send_transaction_message(request)).reply
    return None if reply is None else TransactionMessageConverter.from_proto(reply)


def warnings_in(caplog):
    return [record.getMessage() for record in caplog.records if record.levelno >= logging.WARNING]


@pytest.mark.slow
@pytest.mark.parametrize("earlier", [0, 20], ids=["unary", "stream"])
async def test_participant_is_released_soon_after_its_coordinator_has_crashed(earlier, monkeypatch):
    table = Table()

    async def transact():
        with suppress(Exception):
            await run_transaction(world.nodes["app"], {LEDGER: 1, SLOW: 1}, timeout=300)

    async def send_nothing(messages):
        pass

    async with running("app") as world, world.pool() as pool:
        world.registry.add(LEDGER, table)
        world.registry.add(SLOW, Table(delay=5))
        async with GrpcTransactionMessageSender(OWN, world.resolver, pool=pool) as sender, listening(world, sender):
            for _ in range(earlier):
                await run_transaction(world.nodes["app"], {LEDGER: 1})
            world.tasks.start_soon(transact)
            await anyio.sleep(1)
            monkeypatch.setattr(world.nodes["app"].coordinator._engine._dispatcher, "send_finally", send_nothing)
            await world.restart("app", downtime=2)
            assert table.held
            await anyio.sleep(20)
            assert (table.held, table.commits) == (set(), earlier)


async def test_slow_transaction_without_faults_causes_no_query_and_no_warning(caplog):
    table, sender = Table(), Sender()
    async with running("app") as world, listening(world, sender):
        world.registry.add(LEDGER, table)
        world.registry.add(SLOW, Table(delay=25))
        for _ in range(4):
            await run_transaction(world.nodes["app"], {LEDGER: 1, SLOW: 1})
        await anyio.sleep(60)
    assert (table.commits, sender.sent, warnings_in(caplog)) == (4, [], [])


@pytest.mark.parametrize("failures", [0, 2])
async def test_abort_that_overtakes_prepare_is_repeated_after_it_without_a_sender(failures):
    table = Table(delay=10)
    async with running("app", "own") as world:
        world.registry.add(LEDGER, table)
        with anyio.fail_after(4), pytest.raises(TransactionAborted):
            await run_transaction(world.nodes["app"], {LEDGER: 1}, timeout=3)
        table.errors = [ConnectionError()] * failures
        await anyio.sleep(7.1 + 3 * failures)
        assert (table.held, table.errors) == (set(), [])


async def test_work_that_outlives_a_cancelled_prepare_is_aborted():
    table = Table()
    table.prepare = lambda *arguments: anyio.sleep_forever()
    async with serving(table, Sender()) as service, service.recovering(table.prepared):
        with anyio.move_on_after(1):
            await send(service, Prepare(ID, ()))
        await send(service, Abort(ID))
        await anyio.sleep(60)
        table.held.add(ID)  # as by the thread of asyncio.to_thread()
        await anyio.sleep(11)
        assert (table.held, service.in_doubt_transactions) == (set(), [])


async def test_successful_abort_after_a_cancelled_prepare_is_not_repeated():
    table = Table()
    table.prepare, table.abort = lambda *arguments: anyio.sleep_forever(), mock.AsyncMock()
    async with serving(table, None) as service:
        with anyio.move_on_after(1):
            await send(service, Prepare(ID, ()))
        await send(service, Abort(ID))
        await anyio.sleep(200)
        assert table.abort.call_count == 1


@pytest.mark.parametrize(
    ("earlier", "vote"), [([Abort(ID)], VoteKind.NO), ([Prepare(ID, ()), Commit(ID)], VoteKind.YES)]
)
async def test_prepare_after_the_decision_prepares_nothing(earlier, vote):
    table = Table()
    async with serving(table, None) as service:
        for message in earlier:
            await send(service, message)
        assert (await send(service, Prepare(ID, ()))).vote.kind is vote
        assert not table.held


class SlowTable(Table):
    """Its decisions are idempotent, but not safe beside each other."""

    async def commit(self, transaction_id):
        self._connect()
        if transaction_id in self.held:
            await anyio.sleep(3)
            self.commits += 1
            self.held.discard(transaction_id)

    async def abort(self, transaction_id, reason):
        self._connect()
        await anyio.sleep(3)
        self.held.discard(transaction_id)


async def test_abort_during_which_prepare_ends_is_repeated_before_its_reply():
    table = SlowTable(delay=2)
    table.abort = mock.AsyncMock(wraps=table.abort)
    async with serving(table, None) as service, anyio.create_task_group() as tasks:
        tasks.start_soon(send, service, Prepare(ID, ()))
        await anyio.sleep(1)
        await send(service, Abort(ID))
        assert table.abort.call_count == 2


async def test_resent_commit_does_not_run_beside_the_retry_of_the_service():
    table = SlowTable()
    table.errors = [ConnectionError()]
    async with serving(table, None) as service:
        await send(service, Prepare(ID, ()))
        await send(service, Commit(ID))
        await anyio.sleep(2)
        assert (await send(service, Commit(ID))).success
        assert table.commits == 1


@pytest.mark.parametrize("pause", [0, 2])
@pytest.mark.parametrize("failures", [0, 1])
async def test_manual_transaction_commits_when_it_is_retried_after_its_abort(failures, pause):
    table, identity = SlowTable(), TransactionId.new(APP)
    table.errors = [ConnectionError()] * failures
    async with serving(table, None) as service:
        await send(service, Prepare(identity, ()))
        await send(service, Abort(identity))
        await anyio.sleep(pause)
        assert (await send(service, Prepare(identity, ()))).vote.kind is VoteKind.YES
        await anyio.sleep(40)
        await send(service, Commit(identity))
        assert table.commits == 1


async def test_next_attempt_of_a_manual_transaction_ignores_a_query_about_the_last():
    table, identity, sender = Table(), TransactionId.new(APP), SlowSender(abort_of_all(None))
    async with serving(table, sender) as service:
        await send(service, Prepare(identity, (), 1))
        await sender.queried.wait()
        await send(service, Prepare(identity, (), 30))
        sender.may_respond.set()
        await anyio.wait_all_tasks_blocked()
        assert service.in_doubt_transactions == list(table.held) == [identity]


async def test_late_prepare_of_an_aborted_manual_transaction_is_aborted_by_a_query():
    table, identity = Table(), TransactionId.new(APP)
    async with serving(table, Sender(abort_of_all(None))) as service:
        await send(service, Abort(identity))
        await send(service, Prepare(identity, (), 1))
        await anyio.sleep(3)
        assert not table.held


@pytest.mark.parametrize("together", [False, True], ids=["one by one", "broadcast"])
async def test_participant_that_misses_the_manual_abort_of_all_aborts_with_its_reason(together):
    table, identity = Table(), TransactionId.new(APP)
    table.abort = mock.AsyncMock(wraps=table.abort)
    async with running("app") as world, world.pool() as pool:
        world.registry.add(LEDGER, table)
        world.registry.add(SLOW, Table())
        broadcast = world.nodes["app"].sender.broadcast_message
        async with GrpcTransactionMessageSender(OWN, world.resolver, pool=pool) as sender, listening(world, sender):
            await broadcast([LEDGER, SLOW], Prepare(identity, (), 1))
            world.registry.remove(LEDGER)
            for targets in [[LEDGER, SLOW]] if together else [[LEDGER], [SLOW]]:
                await broadcast(targets, Abort(identity, "sold out"))
            world.registry.add(LEDGER, table)
            assert table.held
            await anyio.sleep(10)
    table.abort.assert_awaited_once_with(identity, "sold out")


async def test_abort_of_all_is_an_ordinary_state_to_a_program():
    plain = TransactionState(StateKind.ABORTING, "sold out")
    for view in (lambda state: state, type, repr, hash, dataclasses.astuple, pickle.dumps):
        assert view(abort_of_all("sold out")) == view(plain)
    assert list(get_type_hints(TransactionState)) == ["kind", "details"]


@pytest.mark.parametrize("later_timeout", [1, 60])
async def test_manual_abort_of_one_participant_does_not_abort_another(later_timeout):
    table, identity = Table(), TransactionId.new(APP)
    async with running("app") as world, world.pool() as pool:
        world.registry.add(LEDGER, table)
        world.registry.add(SLOW, Table())
        broadcast = world.nodes["app"].sender.broadcast_message
        async with GrpcTransactionMessageSender(OWN, world.resolver, pool=pool) as sender, listening(world, sender):
            await broadcast([LEDGER], Prepare(identity, (), 1))
            await broadcast([SLOW], Prepare(identity, (), later_timeout))
            await broadcast([SLOW], Abort(identity))
            await anyio.sleep(10)
            await broadcast([LEDGER], Commit(identity))
    assert table.commits == 1


async def test_manual_abort_after_a_restart_does_not_abort_another_participant():
    table, identity = Table(), TransactionId.new(APP)
    async with running("app") as world, world.pool() as pool:
        world.registry.add(LEDGER, table)
        world.registry.add(SLOW, Table())
        async with GrpcTransactionMessageSender(OWN, world.resolver, pool=pool) as sender, listening(world, sender):
            await world.nodes["app"].sender.broadcast_message([LEDGER, SLOW], Prepare(identity, (), 1))
            await world.restart("app")
            await world.nodes["app"].sender.broadcast_message([SLOW], Abort(identity))
            await anyio.sleep(30)
            await world.nodes["app"].sender.broadcast_message([LEDGER], Commit(identity))
    assert table.commits == 1


async def test_manual_abort_that_a_sender_of_0_8_0_reports_leaves_the_participant_in_doubt(caplog):
    table, identity = Table(), TransactionId.new(APP)
    async with serving(table, Sender(TransactionState(StateKind.ABORTING, "sold out"))) as service:
        await send(service, Prepare(identity, (), 1))
        await anyio.sleep(10)
        [warning] = warnings_in(caplog)
        assert "possibly only to other actors" in warning
        await send(service, Commit(identity))
    assert table.commits == 1


@pytest.mark.parametrize(("is_manual", "kind"), [(False, StateKind.ABORTING), (True, StateKind.ABORTED)])
async def test_abort_that_a_coordinator_reports_releases_the_participant(is_manual, kind):
    table = Table()
    async with serving(table, Sender(TransactionState(kind))) as service:
        await send(service, Prepare(TransactionId.new(APP) if is_manual else ID, (), 1))
        await anyio.sleep(3)
        assert not table.held


async def test_failed_abort_of_an_earlier_process_is_retryable_during_recovery():
    table = Table(ID)
    table.abort = mock.AsyncMock(side_effect=ConnectionError())
    request = TransactionMessageRequest(str(APP), "own", "ledger", TransactionMessageConverter.to_proto(Abort(ID)))
    async with serving(table, Sender()) as service, service.recovering(table.prepared):
        response = await service.send_transaction_message(request)
    assert (response.success, response.retryable) == (False, True)


@pytest.mark.parametrize("outcome", [TransactionVote.no("sold out"), ValueError()], ids=["no", "error"])
async def test_failed_abort_without_a_yes_vote_is_not_retryable(outcome):
    table, prepare = Table(), prepare_of({LEDGER: 1})
    table.prepare, table.errors = mock.AsyncMock(side_effect=[outcome]), [KeyError()]
    async with running("app", "own") as world:
        world.registry.add(LEDGER, table)
        broadcast = world.nodes["app"].sender.broadcast_message
        await broadcast([LEDGER], prepare)
        assert not (await broadcast([LEDGER], Abort(prepare.transaction_id))).failed[LEDGER].retryable


async def test_refused_prepare_is_not_in_doubt(caplog):
    table, sender = Table(), Sender(LOST)
    table.prepare = mock.AsyncMock(side_effect=TransactionRefused("sold out"))
    async with serving(table, sender) as service:
        await send(service, Prepare(TransactionId.new(APP), ()))
        await anyio.sleep(60)
        assert (service.in_doubt_transactions, sender.sent, warnings_in(caplog)) == ([], [], [])


@pytest.mark.parametrize("decision", [Commit, Abort])
async def test_failed_decision_is_retryable_unless_it_is_refused(decision):
    table, prepare = Table(), prepare_of({LEDGER: 1})
    message = decision(prepare.transaction_id)
    async with running("app", "own") as world:
        world.registry.add(LEDGER, table)
        sender = world.nodes["app"].sender
        await sender.send_message(LEDGER, prepare)
        for error, retryable in ((ConnectionError(), True), (TransactionRefused("never"), False)):
            table.errors = [error, error]
            failed = (await sender.broadcast_message([LEDGER, SLOW], message)).failed
            assert (failed[LEDGER].retryable, failed[SLOW].retryable) == (retryable, False)
            with pytest.raises(TransactionRefused) as raised:
                await sender.send_message(LEDGER, message)
            assert raised.value.retryable is retryable
        await sender.send_message(LEDGER, message)
        assert (table.held, table.commits) == (set(), decision is Commit)


@pytest.mark.parametrize("commit", [True, False])
@pytest.mark.parametrize("case", ["manual", "lost log", "unreachable", "no sender"])
async def test_unknown_outcome_is_listed_and_warned_of_until_it_is_resolved(case, commit, caplog):
    table = Table()
    identity = TransactionId.new(APP) if case == "manual" else ID
    senders = {"manual": Sender(PRESUMED_ABORTED), "lost log": Sender(LOST), "unreachable": Sender()}
    async with serving(table, senders.get(case)) as service:
        await send(service, Prepare(identity, ()))
        await anyio.sleep(80)
        assert service.in_doubt_transactions == list(table.held) == [identity]
        [warning] = warnings_in(caplog)
        assert str(identity) in warning
        assert "TransactionService.resolve()" in warning
        await service.resolve(str(identity) if commit else identity, commit=commit)
        assert (service.in_doubt_transactions, table.held, table.commits) == ([], set(), commit)


async def test_status_that_comes_as_a_separate_message_as_from_orbit_rs_ends_the_queries():
    table, identity = Table(), TransactionId.new(APP)
    sender = mock.Mock(send_message=mock.AsyncMock(return_value=None))
    async with serving(table, sender) as service:
        await send(service, Prepare(identity, (), 1))
        await anyio.sleep(2.7)
        assert table.held
        await send(service, StatusResponse(identity, COMMITTING))
        await anyio.sleep(60)
        assert (table.commits, service.in_doubt_transactions, sender.send_message.call_count) == (1, [], 1)


@pytest.mark.parametrize("failures", [0, 1], ids=["finished", "failed"])
async def test_commit_that_arrives_during_a_query_outranks_its_presumed_abort(failures):
    table, sender = Table(), SlowSender(PRESUMED_ABORTED)
    table.commit = mock.AsyncMock(wraps=table.commit)
    table.abort = mock.AsyncMock(wraps=table.abort)
    async with serving(table, sender) as service, service.recovering(table.prepared):
        await send(service, Prepare(ID, (), 1))
        await sender.queried.wait()
        table.errors = [ConnectionError()] * failures
        await send(service, Commit(ID))
        sender.may_respond.set()
        await anyio.wait_all_tasks_blocked()
        assert (table.commit.call_count, table.abort.call_count) == (1 + failures, 0)
        assert (table.commits, service.in_doubt_transactions) == (1, [])


async def test_resolve_does_not_overrule_a_coordinator():
    table, sender = Table(), Sender()
    async with serving(table, sender) as service:
        await send(service, Prepare(ID, ()))
        for state, commits in ((TransactionState(StateKind.PREPARING), 0), (COMMITTING, 1)):
            sender.state = state
            with pytest.raises(TransactionRefused, match="was not forced"):
                await service.resolve(ID, commit=False)
            assert table.commits == commits


async def test_participant_that_has_learned_the_outcome_itself_causes_no_query():
    table, sender = Table(), Sender(PRESUMED_ABORTED)
    async with serving(table, sender) as service:
        await send(service, Prepare(ID, ()))
        table.state = TransactionState(StateKind.COMMITTED)
        await anyio.sleep(60)
        assert (sender.sent, service.in_doubt_transactions) == ([], [])


@pytest.mark.parametrize("state", [COMMITTING, PRESUMED_ABORTED])
async def test_recovery_waits_for_a_database_that_is_down_and_ignores_foreign_names(state, caplog):
    table, sender = Table(ID), Sender(state)
    table.errors = [ConnectionError()] * 3
    async with serving(table, sender) as service, service.recovering(table.prepared):
        await anyio.sleep(60)
    assert (table.held, table.commits) == (set(), state.kind.commits)
    assert [type(each).__name__ for each in sender.sent] == ["QueryStatus"] + ["Acknowledge"] * table.commits
    assert warnings_in(caplog) == ["failed to list the prepared transactions of default:own; retrying"]


async def test_transaction_that_is_finished_in_the_database_is_no_longer_listed():
    table = Table(ID)
    async with serving(table, Sender(LOST)) as service, service.recovering(table.prepared):
        assert service.in_doubt_transactions == [ID]
        table.held.clear()
        await anyio.sleep(6)
        assert service.in_doubt_transactions == []


async def test_recovery_without_a_sender_is_rejected():
    with pytest.raises(ConfigurationError, match="a sender"):
        async with TransactionService(OWN).recovering(Table().prepared):
            pass


@pytest.mark.slow
async def test_memory_queries_and_warnings_are_bounded_in_an_outage(monkeypatch, caplog):
    monkeypatch.setattr(branches, "MAX_BRANCHES", 200)
    table, sender = Table(), Sender()
    async with serving(table, sender) as service, service.recovering(table.prepared):
        for number in range(300):
            await send(service, Prepare(TransactionId.generate(APP, log_id=7, number=number), (), 1))
        await anyio.sleep(50)
        assert len(service.in_doubt_transactions) == 200
        assert len(sender.sent) <= 100
        assert len(warnings_in(caplog)) == 2
        sender.state = PRESUMED_ABORTED
        await anyio.sleep(30)
        assert not table.held


async def test_name_of_format_1_is_written_and_read():
    name = "orbit1/ABEiM0RVRneImaq7zN3u_wAAAYvP5WgAAAAAAAAAAAcAAAAAAAAACQ/default/app/own/o=27h=2F=3D=25=C3=A9"
    participant = actor("own", "o'h/=%é")
    assert ID.to_name(participant) == name
    identity, found = TransactionId.from_name(name)
    assert (identity, identity.log_id, identity.number, found) == (ID, 7, 9, participant)
    for invalid in ("", name[7:], name[:-1], name + "/x", name.replace("ABE", "é")):
        with pytest.raises(DecodeError):
            TransactionId.from_name(invalid)


async def test_name_above_the_limit_of_postgresql_is_rejected():
    room = 134 - len("default" + "app" + "own")
    assert len(ID.to_name(actor("own", "k" * room))) == 199
    with pytest.raises(ConfigurationError, match="shorten"):
        ID.to_name(actor("own", "k" * (room + 1)))


async def test_recovery_uses_the_result_of_a_plain_function():
    table = Table(ID)
    async with serving(table, Sender(COMMITTING)) as service:
        async with service.recovering(lambda: [each.to_name(LEDGER) for each in table.held]):
            await anyio.sleep(1)
    assert (table.held, table.commits) == (set(), 1)


@pytest.mark.parametrize("first_copy_ends_at", [1, 3], ids=["before the NO", "after the NO"])
async def test_no_vote_beside_another_copy_of_the_prepare_causes_a_query_at_once(first_copy_ends_at):
    table = Table(delay=first_copy_ends_at)

    async def time_out_on_the_lock(*arguments):
        await anyio.sleep(1.5)
        return TransactionVote.no("locked", retryable=True)

    async with serving(table, Sender(PRESUMED_ABORTED)) as service, anyio.create_task_group() as tasks:
        tasks.start_soon(send, service, Prepare(ID, (), 30))
        await anyio.sleep(0.5)
        table.prepare = time_out_on_the_lock
        assert (await send(service, Prepare(ID, (), 30))).vote.kind is VoteKind.NO
        await anyio.sleep(2)
        assert (table.held, service.in_doubt_transactions) == (set(), [])


async def test_removal_of_a_participant_with_a_vote_is_warned_of(caplog):
    async with serving(Table(), Sender(COMMITTING)) as service:
        await send(service, Prepare(ID, (), 1))
        service.participants.remove(LEDGER)
        await anyio.sleep(60)
    [warning] = warnings_in(caplog)
    assert f"{LEDGER} was removed" in warning
    assert str(ID) in warning


async def test_program_may_answer_a_failed_manual_commit_with_an_abort():
    table, identity = Table(), TransactionId.new(APP)
    table.errors = [ConnectionError()]
    async with serving(table, None) as service:
        for message in (Prepare(identity, ()), Commit(identity), Abort(identity)):
            await send(service, message)
        await anyio.sleep(60)
    assert (table.held, table.commits) == (set(), 0)


async def test_json_of_a_yes_vote_reaches_the_caller():
    table = Table()
    table.prepare = mock.AsyncMock(return_value=TransactionVote.yes('{"balance": 70}'))
    async with running("app", "own") as world:
        world.registry.add(LEDGER, table)
        async with world.nodes["app"].coordinator.transaction() as transaction:
            await transaction.add_operation(LEDGER, "add", -30)
    assert transaction.states == {LEDGER: '{"balance": 70}'}
