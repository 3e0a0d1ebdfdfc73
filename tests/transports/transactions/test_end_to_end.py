"""Whole nodes: coordinator, participants, service, sender and logs, over memory streams."""

import re
import time
from contextlib import suppress
from dataclasses import replace
from types import SimpleNamespace

import anyio
import pytest

from orbit_net._transports.transactions.core.records import Applied, Decided, Voted
from orbit_net._transports.transactions.transport import coordinator_of
from orbit_net.client import BreakerPolicy
from orbit_net.errors import (
    AddressableNotFound,
    ConfigurationError,
    StorageError,
    TransactionAborted,
    TransactionInDoubt,
    TransactionRefused,
)
from orbit_net.model import AddressableReference, NodeId, StringKey
from orbit_net.server import current_call
from orbit_net.transactions import (
    DiskLog,
    DiskVoteLog,
    MemoryLog,
    MemoryVoteLog,
    ParticipantConfig,
    QueryStatus,
    StateKind,
    TransactionConfig,
    TransactionId,
    TransactionOperation,
    TransactionVote,
)
from support.settle import until
from support.txlogs import Gate, kept
from support.txnet import CURIOUS, FAST, account, bank, transfer

pytestmark = pytest.mark.anyio


@pytest.fixture(params=["inline", "legacy"])
def legacy(request):
    """With peers that answer in the response, and with those that send votes as messages of their own."""
    return request.param == "legacy"


@pytest.mark.slow
async def test_transfer_between_two_nodes_commits_on_both(legacy):
    async with bank("a", "b", "c", legacy=legacy) as cluster:
        state = await transfer(cluster.nodes["a"], account("b"), account("c"), 30)
        assert state.kind is StateKind.COMMITTED
        assert (cluster.balance("b"), cluster.balance("c")) == (70, 130)
        assert cluster.nodes["a"].coordinator.under_way == 0


@pytest.mark.slow(all_loops=True)
async def test_transaction_commits_across_several_actors_of_one_node(legacy):
    async with bank("a", "b", legacy=legacy) as cluster:
        async with cluster.nodes["a"].coordinator.transaction() as transaction:
            await transaction.add_operation(account("b", 1), "debit", {"amount": 60})
            await transaction.add_operation(account("b", 2), "credit", {"amount": 50})
            await transaction.add_operation(account("a", 1), "credit", {"amount": 10})
        assert transaction.state.kind is StateKind.COMMITTED
        assert [cluster.balance("b", 1), cluster.balance("b", 2), cluster.balance("a", 1)] == [40, 150, 110]


async def test_no_vote_rolls_back_all_participants_and_releases_their_locks(legacy):
    async with bank("a", "b", legacy=legacy) as cluster:
        with pytest.raises(TransactionAborted, match="not enough money"):
            await transfer(cluster.nodes["a"], account("b"), account("a"), 130)
        assert (cluster.balance("a"), cluster.balance("b")) == (100, 100)
        await transfer(cluster.nodes["a"], account("b"), account("a"), 100)
        assert (cluster.balance("a"), cluster.balance("b")) == (200, 0)


async def test_exception_in_the_transaction_block_aborts_and_propagates():
    async with bank("a", "b") as cluster:
        coordinator = cluster.nodes["a"].coordinator
        with pytest.raises(ZeroDivisionError):
            async with coordinator.transaction() as transaction:
                await transaction.add_operation(account("b"), "debit", {"amount": 1})
                raise ZeroDivisionError
        assert (await coordinator.get_transaction_state(transaction.id)).kind is StateKind.ABORTED
        assert cluster.balance("b") == 100


@pytest.mark.usefixtures("virtual_time")
async def test_committed_transaction_cannot_be_aborted_but_can_be_compensated():
    async with bank("a", "b") as cluster:
        coordinator = cluster.nodes["a"].coordinator
        identity = await coordinator.begin_transaction(timeout=2.0)
        undo = {"action": "credit", "amount": 40}
        operation = TransactionOperation("op-1", account("b"), "debit", {"amount": 40}, undo)
        await coordinator.add_operation(identity, operation)
        assert (await coordinator.commit_transaction(identity)).kind is StateKind.COMMITTED
        assert cluster.balance("b") == 60
        with pytest.raises(TransactionRefused, match="COMMITTED"):
            await coordinator.abort_transaction(identity)
        repair = await coordinator.begin_transaction()
        await coordinator.add_operation(repair, operation.compensating("op-2"))
        await coordinator.commit_transaction(repair)
        assert cluster.balance("b") == 100


@pytest.mark.slow
async def test_concurrent_conflicting_transfers_preserve_the_total_balance():
    async with bank("a", "b", "c") as cluster:
        done = {"yes": 0, "no": 0}

        async def customer(number):
            names = "abc"
            for turn in range(10):
                source = account(names[(number + turn) % 3], number % 4)
                target = account(names[(number + turn + 1) % 3], (number + 1) % 4)
                try:
                    await transfer(cluster.nodes[names[number % 3]], source, target, 1)
                except TransactionAborted:
                    done["no"] += 1
                else:
                    done["yes"] += 1

        async with anyio.create_task_group() as tasks:
            for number in range(8):
                tasks.start_soon(customer, number)
        assert sum(done.values()) == 80
        assert done["yes"] > 10
        assert sum(cluster.balance(name, number) for name in "abc" for number in range(4)) == 1_200


@pytest.mark.slow(all_loops=True)
async def test_down_participant_aborts_the_transaction_and_frees_the_others():
    async with bank("a", "b", "c", legacy=False) as cluster:
        await cluster.stop("c")
        with pytest.raises(TransactionAborted, match="failed to reach Account-c/1"):
            await transfer(cluster.nodes["a"], account("b"), account("c"), 10)
        await until(lambda: cluster.nodes["b"].participants.in_doubt == 0)
        assert cluster.balance("b") == 100


async def test_transaction_on_an_unhosted_actor_type_aborts():
    async with bank("a", "b") as cluster:
        with pytest.raises(TransactionAborted, match="no active node hosts"):
            await transfer(cluster.nodes["a"], account("b"), account("z"), 10)
        await until(lambda: cluster.nodes["b"].participants.in_doubt == 0)


@pytest.mark.slow(all_loops=True)
async def test_coordinator_crash_before_the_decision_aborts_after_restart():
    logs = kept()
    logs.of["a"] = Gate(MemoryLog(), Decided), MemoryVoteLog()
    async with bank("a", "b", "c", logs=logs) as cluster:
        with pytest.raises(TransactionInDoubt, match="the disk is gone"):
            await transfer(cluster.nodes["a"], account("b"), account("c"), 10)
        coordinator = cluster.nodes["a"].coordinator
        assert not coordinator.serving
        with pytest.raises(TransactionInDoubt, match="has failed"):
            await coordinator.begin_transaction()
        # They ask, and a coordinator that does not know what its log holds must not answer.
        await until(lambda: cluster.nodes["b"].participants._host.core._timers[0][2].delay >= 0.16)
        assert cluster.nodes["b"].participants.in_doubt == cluster.nodes["c"].participants.in_doubt == 1
        await cluster.stop("a")
        logs.of["a"] = logs.of["a"][0].log, logs.of["a"][1]
        await cluster.start("a")
        await until(lambda: not cluster.nodes["b"].participants.in_doubt + cluster.nodes["c"].participants.in_doubt)
        assert (cluster.balance("b"), cluster.balance("c")) == (100, 100)


@pytest.mark.slow
async def test_coordinator_crash_after_the_decision_commits_after_restart(legacy):
    logs = kept()
    logs.of["a"] = Gate(MemoryLog(), Decided, after=True), MemoryVoteLog()
    async with bank("a", "b", "c", logs=logs, legacy=legacy) as cluster:
        with pytest.raises(TransactionInDoubt):
            await transfer(cluster.nodes["a"], account("b"), account("c"), 10)
        await cluster.stop("a")
        logs.of["a"] = logs.of["a"][0].log, logs.of["a"][1]
        await cluster.start("a")
        await until(lambda: cluster.nodes["a"].coordinator.under_way == 0)
        await until(lambda: not cluster.nodes["b"].participants.in_doubt + cluster.nodes["c"].participants.in_doubt)
        assert (cluster.balance("b"), cluster.balance("c")) == (90, 110)


@pytest.mark.slow(all_loops=True)
async def test_participant_that_crashes_after_voting_learns_the_abort_on_restart(legacy):
    logs = kept()
    votes = MemoryVoteLog()
    logs.of["c"] = MemoryLog(), Gate(votes, Voted, after=True)
    options = {"config": TransactionConfig(resend_initial=0.02, resend_max=0.1)}
    async with bank("a", "b", "c", logs=logs, legacy=legacy, **options) as cluster:
        while not votes.load().votes:  # on a busy machine the time may be up before it is asked
            with pytest.raises(TransactionAborted):
                await transfer(cluster.nodes["a"], account("b"), account("c"), 10, timeout=0.3)
        await cluster.stop("c")
        logs.of["c"] = logs.of["c"][0], votes
        assert len(votes.load().votes) == 1
        node = await cluster.start("c")
        await until(lambda: node.participants.in_doubt == 0)
        assert (cluster.balance("b"), cluster.balance("c")) == (100, 100)
        await transfer(cluster.nodes["a"], account("b"), account("c"), 10)


@pytest.mark.slow(all_loops=True)
async def test_participant_that_crashes_before_applying_commits_after_restart(legacy):
    logs = kept()
    logs.of["c"] = MemoryLog(), Gate(MemoryVoteLog(), Applied)
    options = {"config": TransactionConfig(completion_timeout=0.05, resend_initial=0.02, resend_max=0.1)}
    async with bank("a", "b", "c", logs=logs, legacy=legacy, **options) as cluster:
        state = await transfer(cluster.nodes["a"], account("b"), account("c"), 10)
        assert state.kind is StateKind.COMMITTING
        await until(lambda: cluster.nodes["c"].participants.failure is not None)
        with pytest.raises(StorageError, match="have failed"):
            await cluster.nodes["c"].participants.find(account("c")).commit(TransactionId.generate(NodeId("a")))
        await cluster.stop("c")
        logs.of["c"] = logs.of["c"][0], logs.of["c"][1].log
        await cluster.start("c")
        await until(lambda: cluster.nodes["a"].coordinator.under_way == 0)
        assert (cluster.balance("b"), cluster.balance("c")) == (90, 110)


@pytest.mark.slow
async def test_commits_apply_exactly_once_despite_dropped_connections():
    async with bank("a", "b", "c") as cluster:
        committed = 0
        async with anyio.create_task_group() as tasks:

            async def cut():
                while True:
                    await anyio.sleep(0.02)
                    await cluster.wires.cut()

            tasks.start_soon(cut)
            for _ in range(15):
                try:
                    await transfer(cluster.nodes["a"], account("b"), account("c"), 1)
                    committed += 1
                except TransactionAborted:
                    pass
            tasks.cancel_scope.cancel()
        await until(lambda: cluster.nodes["a"].coordinator.under_way == 0)
        assert (cluster.balance("b"), cluster.balance("c")) == (100 - committed, 100 + committed)


@pytest.mark.slow
async def test_committed_state_on_disk_survives_a_restart_of_all_nodes(tmp_path):
    def logs(name):
        return DiskLog(tmp_path / name / "decisions"), DiskVoteLog(tmp_path / name / "votes")

    async with bank("a", "b", logs=logs) as cluster:
        for _ in range(3):
            await transfer(cluster.nodes["a"], account("a"), account("b"), 10)
        for name in "ab":
            await cluster.stop(name)
        for name in "ab":
            await cluster.start(name)
        assert (cluster.balance("a"), cluster.balance("b")) == (70, 130)
        await transfer(cluster.nodes["b"], account("b"), account("a"), 30)
        assert (cluster.balance("a"), cluster.balance("b")) == (100, 100)


@pytest.mark.slow(all_loops=True)
async def test_lost_coordinator_log_leaves_participants_in_doubt_until_resolved(caplog):
    logs = kept()
    logs.of["a"] = Gate(MemoryLog(), Decided, after=True), MemoryVoteLog()
    async with bank("a", "b", "c", logs=logs) as cluster:
        with pytest.raises(TransactionInDoubt):
            await transfer(cluster.nodes["a"], account("b"), account("c"), 30)
        await cluster.stop("a")
        logs.of["a"] = MemoryLog(), MemoryVoteLog()
        await cluster.start("a")
        told = "its actors are locked: its coordinator reports UNKNOWN: .* 'orbit-net tx resolve"
        await until(lambda: len([r for r in caplog.records if re.search(told, r.getMessage())]) == 2)
        for name in "bc":
            participants = cluster.nodes[name].participants
            [identity] = participants.in_doubt_transactions
            await participants.resolve(identity, commit=True)
        assert (cluster.balance("b"), cluster.balance("c")) == (70, 130)


@pytest.mark.slow
async def test_cancelled_commit_aborts_an_undecided_transaction():
    async with bank("a", "b", "c") as cluster:
        await cluster.stop("c")
        coordinator = cluster.nodes["a"].coordinator
        identity = await coordinator.begin_transaction()
        for name in "bc":
            await coordinator.add_operation(
                identity, TransactionOperation(name, account(name), "credit", {"amount": 1})
            )
        async with anyio.create_task_group() as tasks:
            tasks.start_soon(coordinator.commit_transaction, identity)
            await until(lambda: cluster.nodes["b"].participants.in_doubt == 1)
            tasks.cancel_scope.cancel()
        await until(lambda: cluster.nodes["b"].participants.in_doubt == 0)
        assert (await coordinator.get_transaction_state(identity)).kind.aborts
        assert cluster.balance("b") == 100


async def test_transaction_commits_despite_an_expired_inherited_deadline():
    async with bank("a", "b") as cluster:
        node = cluster.nodes["a"]
        # As in a handler: what the coordinator starts must not inherit the deadline.
        from orbit_net._rpc.deadline import inherited_deadline

        inherited_deadline.set(anyio.current_time() - 1)
        assert (await transfer(node, account("b"), account("a"), 1)).kind is StateKind.COMMITTED
    with pytest.raises(Exception, match="call"):
        current_call()


async def test_remote_status_query_is_served_only_by_the_transactions_coordinator():
    async with bank("a", "b") as cluster:
        node = cluster.nodes["a"]
        identity = await node.coordinator.begin_transaction()
        sender = cluster.nodes["b"].sender
        for target in (coordinator_of(node.node_id), AddressableReference("Whoever", StringKey("1"))):
            answer = await sender.send_message(target, QueryStatus(identity), node=node.node_id)
            assert answer.state.kind is StateKind.PREPARING
        other = await cluster.nodes["b"].coordinator.begin_transaction()
        with pytest.raises(TransactionRefused, match="coordinated by default:b"):
            await sender.send_message(coordinator_of(node.node_id), QueryStatus(other), node=node.node_id)


@pytest.mark.slow(all_loops=True)
async def test_contending_transactions_all_commit_with_retries():
    async with bank("a", "b") as cluster:
        pauses = []

        async def owner(node):
            attempts = []

            async def work(transaction):
                attempts.append(transaction)
                await transaction.add_operation(account("a"), "debit", {"amount": 1})
                await transaction.add_operation(account("b"), "credit", {"amount": 1})

            await node.coordinator.transact(work)
            assert attempts[-1].state.kind.commits
            pauses.append(len(attempts))

        async with anyio.create_task_group() as tasks:
            for number in range(20):
                tasks.start_soon(owner, cluster.nodes["ab"[number % 2]])
        assert len(pauses) == 20
        assert (cluster.balance("a"), cluster.balance("b")) == (80, 120)


@pytest.mark.slow
async def test_snapshot_reads_never_see_a_partial_transfer():
    async with bank("a", "b") as cluster:
        one, two = account("a"), account("b")
        over = False

        async def mover(node, source, target):
            while not over:

                async def work(transaction):
                    half = (await transaction.read(source))["balance"] // 2
                    await transaction.add_operation(source, "debit", {"amount": half})
                    await transaction.add_operation(target, "credit", {"amount": half})

                with suppress(TransactionAborted):  # by a read, for which these nodes have a fifth of a second
                    await node.coordinator.transact(work)

        async with anyio.create_task_group() as tasks:
            tasks.start_soon(mover, cluster.nodes["a"], one, two)
            tasks.start_soon(mover, cluster.nodes["b"], two, one)
            seen = [await cluster.nodes["b"].coordinator.snapshot([one, two, one]) for _ in range(20)]
            over = True
        assert {sum(state["balance"] for state in states.values()) for states in seen} == {200}
        assert len({states[one]["balance"] for states in seen}) > 1


async def test_snapshot_read_fails_if_a_participant_returns_no_state():
    class Blind:
        def find(self, reference):
            return self

        async def prepare(self, transaction_id, operations, timeout):
            return TransactionVote.yes()

        async def commit(self, transaction_id):
            pass

    async with bank("a") as cluster:
        node = cluster.nodes["a"]
        node.service.participants = Blind()
        with pytest.raises(TransactionRefused, match="did not return its state"):
            await node.coordinator.snapshot([account("a")])


@pytest.mark.usefixtures("virtual_time")
async def test_transaction_can_commit_after_a_read_of_an_unknown_actor_fails():
    async with bank("a") as cluster:
        async with cluster.nodes["a"].coordinator.transaction() as transaction:
            with pytest.raises(AddressableNotFound):
                await transaction.read(AddressableReference("X", StringKey("1")))
            assert await transaction.read(account("a")) == {"balance": 100}
            assert await transaction.read(account("a")) == {"balance": 100}
        assert transaction.state.kind.commits


@pytest.mark.slow(all_loops=True)
async def test_transactions_commit_after_the_clock_is_set_back_a_year(monkeypatch):
    now = time.time()
    async with bank("a", "b", participant_config=replace(CURIOUS, remembered=1)) as cluster:
        for clock in [now + 365 * 86_400] * 3 + [now] * 3:
            monkeypatch.setattr("time.time", lambda clock=clock: clock)
            await transfer(cluster.nodes["a"], account("a"), account("b"), 1)
        assert (cluster.balance("a"), cluster.balance("b")) == (94, 106)


async def test_participant_stays_in_doubt_and_warns_if_the_coordinator_is_unknown(caplog):
    async with bank("a") as cluster:
        stranger = TransactionId.generate(NodeId("z"))
        one = cluster.nodes["a"].participants.find(account("a"))
        await one.prepare(stranger, [TransactionOperation("1", account("a"), "credit", {"amount": 1})], 1.0)
        await until(lambda: cluster.nodes["a"].participants._host.core._timers[0][2].delay >= 0.16)
        assert [record.levelname for record in caplog.records if "NodeNotFound" in record.message] == ["WARNING"]
        assert cluster.nodes["a"].participants.in_doubt == 1


async def test_registering_a_behaviour_does_not_call_the_programs_find():
    async with bank("a") as cluster:
        node, found = cluster.nodes["a"], []
        node.participants.find = found.append
        node.register("Ledger", SimpleNamespace(initial=dict, apply=lambda state, operation: state))
        assert not found


async def test_transaction_node_misuse_and_invalid_settings_are_rejected():
    async with bank("a") as cluster:
        node = cluster.nodes["a"]
        for part in (node, node.coordinator, node.participants):
            with pytest.raises(ConfigurationError, match="once"):
                async with part:
                    pass
        with pytest.raises(ConfigurationError, match="already registered"):
            node.register("Account-a", None)
    with pytest.raises(ConfigurationError, match="not open"):
        await node.coordinator.begin_transaction()
    with pytest.raises(ConfigurationError, match="not open"):
        await node.participants.find(account("a")).abort(None, "")
    with pytest.raises(TransactionRefused, match="'X' is not registered"):
        node.state(AddressableReference("X", StringKey("1")))
    with pytest.raises(ConfigurationError, match="max_transactions"):
        TransactionConfig(max_transactions=0)
    with pytest.raises(ConfigurationError, match="resend_initial"):
        TransactionConfig(resend_initial=60)
    with pytest.raises(ConfigurationError, match="above 0 seconds"):
        TransactionConfig(timeout=0)
    with pytest.raises(ConfigurationError, match="ask_initial"):
        ParticipantConfig(ask_initial=60)


async def test_transaction_component_reprs_show_their_identity_and_state():
    async with bank("a", "b") as cluster:
        node = cluster.nodes["a"]
        await transfer(node, account("a"), account("b"), 1)
        async with node.coordinator.transaction() as transaction:
            assert str(transaction.id) in repr(transaction)
            await transaction.add_operation(account("a"), "credit", {"amount": 0})
            assert "default:a serving" in repr(node.coordinator)
        assert "default:a serving" in repr(node.participants)
        assert "Account-a/1" in repr(node.participants.find(account("a")))
        assert "default:a" in repr(node)
        assert "default:a" in repr(node.service)
        assert "default:a" in repr(node.sender)
    assert "closed" in repr(node.coordinator)
    assert FAST.max_transactions == 1_000


async def pay(node, *, reads=False, within=None):

    async def work(transaction):
        if reads:
            await transaction.read(account("b"))
        await transaction.add_operation(account("a"), "debit", {"amount": 1})
        await transaction.add_operation(account("b"), "credit", {"amount": 1})

    await node.coordinator.transact(work, within=within)


@pytest.mark.usefixtures("virtual_time")
@pytest.mark.slow
@pytest.mark.parametrize("reads", [False, True])
async def test_transaction_retries_outlast_an_outage_and_an_open_circuit_breaker(reads):
    async with bank("a", "b", breaker=BreakerPolicy()) as nodes:
        nodes.wires.down.add("b:1")
        async with anyio.create_task_group() as tasks:
            tasks.start_soon(lambda: pay(nodes.nodes["a"], reads=reads))
            await anyio.sleep(3)
            assert nodes.nodes["a"].sender.pool.endpoint("b:1").breaker.refuses(anyio.current_time())
            nodes.wires.down.clear()
        assert (nodes.balance("a"), nodes.balance("b")) == (99, 101)


@pytest.mark.slow(all_loops=True)
@pytest.mark.usefixtures("virtual_time")
async def test_transaction_retries_stop_when_the_participant_stays_down():
    async with bank("a", "b") as nodes:
        nodes.wires.down.add("b:1")
        with pytest.raises(TransactionAborted, match="failed to reach") as caught:
            await pay(nodes.nodes["a"], within=1)
        assert caught.value.retryable
        assert nodes.balance("a") == 100
