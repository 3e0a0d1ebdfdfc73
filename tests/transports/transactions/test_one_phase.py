"""Snapshots of one host, and commits on the coordinator's own host, which run in one phase."""

import threading
from contextlib import asynccontextmanager, closing
from contextvars import ContextVar
from itertools import count
from random import Random

import anyio
import pytest

from orbit_net.client import Channel
from orbit_net.directory import StaticNodeResolver
from orbit_net.errors import TransactionAborted, TransactionInDoubt, TransactionRefused
from orbit_net.model import AddressableReference, Int64Key, NodeCapabilities, NodeId, NodeInfo, NoKey
from orbit_net.observe import TransactionPhase, observe
from orbit_net.proto.orbit.transactions import ExchangeRequestProto, ExchangeRequestsProto
from orbit_net.proto.orbit.transactions.services import TransactionExchangeStub
from orbit_net.server import Server
from orbit_net.transactions import (
    REMOVE,
    DiskVoteLog,
    MemoryLog,
    MemoryVoteLog,
    ParticipantConfig,
    Read,
    TargetConverter,
    TransactionConfig,
    TransactionId,
    TransactionMessageConverter,
    TransactionNode,
    TransactionOperation,
)
from support import txnet
from support.crashing_files import CrashingFiles
from support.embedded_nodes import ANN, Amount
from support.etcd_server import free_ports
from support.settle import turns, until
from support.timeouts import HANG
from support.tx_logs import memory_logs
from support.txnet import account, bank

pytestmark = pytest.mark.anyio

PATIENT = {
    "config": TransactionConfig(resend_initial=HANG, resend_max=HANG, lock_timeout=HANG),
    "participant_config": ParticipantConfig(ask_initial=HANG, ask_max=HANG, lock_timeout=HANG),
}
USER = ContextVar("user", default=None)
A1, A2, B1, B2 = account("a", 1), account("a", 2), account("b", 1), account("b", 2)


def credit(actor, amount=1):
    return actor, "credit", {"amount": amount}


def move(amount):
    return [(A1, "debit", {"amount": amount}), credit(A2, amount)]


class Logs(dict):
    """The decision log and the vote log of each node. Those that are not given are in memory."""

    def __call__(self, name):
        return self.setdefault(name, (MemoryLog(), MemoryVoteLog()))

    def writes(self, name):
        return [log.writes for log in self[name]]


async def connect(nodes, coordinator, *hosts):
    """Commit on each host, and wait until the coordinator has a stream to it."""
    node = nodes.nodes[coordinator]
    for host in hosts:
        await node.coordinator.transact([credit(account(host, "first"))])
        await until(lambda host=host: node.sender._messenger._exchanges.find(NodeId(host)))


@asynccontextmanager
async def connected(logs=None, **options):
    """Yield the nodes a and b, the coordinator of a with streams to both, and the logs."""
    logs = Logs(logs or {})
    async with bank("a", "b", logs=logs, **PATIENT | options) as nodes:
        await connect(nodes, "a", "a", "b")
        yield nodes, nodes.nodes["a"].coordinator, logs


async def balances(coordinator, *actors, **options):
    return [state["balance"] for state in (await coordinator.snapshot(actors, **options)).values()]


class HeldFiles(CrashingFiles):
    """A disk whose syncs wait inside ``holding()``, and fail once ``is_broken`` is set."""

    def __init__(self):
        super().__init__()
        self.is_broken = False
        self.has_waited = False
        self._free = threading.Event()
        self._free.set()

    def step(self, *step):
        if step[0] == "sync":
            self.has_waited |= not self._free.is_set()
            assert self._free.wait(HANG)
            if self.is_broken:
                raise OSError("the disk has failed")

    @asynccontextmanager
    async def holding(self):
        """Yield a task group, whose tasks can finish once the block has ended."""
        self._free.clear()
        async with anyio.create_task_group() as tasks:
            try:
                yield tasks
            finally:
                self._free.set()


def on_disk(folder, files):
    return {"a": (MemoryLog(), DiskVoteLog(folder, files=files))}


async def record(results, call, *arguments):
    try:
        results.append(await call(*arguments))
    except (TransactionAborted, TransactionInDoubt) as error:
        results.append(type(error))


# --- commits ---------------------------------------------------------------------------------------


async def test_commit_on_own_actors_is_one_write_and_survives_a_restart():
    async with connected() as (nodes, coordinator, logs):
        decisions, votes = logs.writes("a")
        assert await coordinator.transact(move(30)) == {}
        assert logs.writes("a") == [decisions, votes + 1]
        assert (coordinator.under_way, nodes.nodes["a"].participants.in_doubt_transactions) == (0, [])
        await nodes.stop("a")
        await nodes.start("a")
        assert [nodes.balance("a", 1), nodes.balance("a", 2)] == [70, 130]


class Script:
    """Does what an operation's type names, and records what it has seen."""

    def __init__(self):
        self.seen = []

    def initial(self, actor):
        return []

    def apply(self, state, operation):
        self.seen.append((operation.target_actor, operation.operation_id, [*operation.operation_data], USER.get()))
        operation.operation_data.append("changed by apply")
        match operation.operation_type:
            case "refuse" | "refuse for now" as kind:
                raise TransactionRefused(f"{kind} \ud800 {len(state)}", retryable=kind != "refuse")
            case "raise":
                raise KeyError("secret")
            case "remove":
                return REMOVE
            case "tuple":
                return (1,)
        return [*state, operation.operation_data]


async def outcomes_of_scripts(*, in_one_phase):
    """Return all that a program can see of some random transactions, and the number of decisions among them."""
    random, script, outcomes = Random(1), Script(), []
    actors = [AddressableReference("Account-a", key) for key in (A1.key, Int64Key(1), Int64Key(7), NoKey())]
    kinds = ["append"] * 8 + ["orbit.read", "refuse", "refuse for now", "raise", "remove", "tuple"]
    async with connected() as (nodes, coordinator, logs):
        node = nodes.nodes["a"]
        node.participants._host._behaviours["Account-a"] = script
        if not in_one_phase:
            coordinator._committers._one_phase._host = None
        USER.set("ann")
        before, _ = logs.writes("a")
        for _ in range(120):
            operations = [
                TransactionOperation(
                    str(random.randrange(12)), random.choice(actors), kind, None if kind == "orbit.read" else [index]
                )
                for index, kind in enumerate(random.choices(kinds, k=random.randrange(1, 5)))
            ]
            try:
                outcome = dict(await coordinator.transact(operations, within=1e-9))
            except (TransactionAborted, TransactionRefused) as error:
                outcome = type(error), str(error), error.retryable, getattr(error, "refusal", None)
            outcomes.append((outcome, operations, list(map(node.state, actors))))
        USER.set(None)
        return outcomes, script.seen, logs.writes("a")[0] - before


@pytest.mark.slow
async def test_one_phase_gives_the_results_errors_and_states_of_two_phases():
    outcomes, seen, decisions = await outcomes_of_scripts(in_one_phase=True)
    plain_outcomes, plain_seen, plain_decisions = await outcomes_of_scripts(in_one_phase=False)
    assert outcomes == plain_outcomes
    assert seen == plain_seen
    assert decisions == 0
    assert 20 < plain_decisions < 100


@pytest.mark.slow
async def test_crash_at_each_step_of_the_disk_keeps_all_or_nothing_and_every_acknowledged_commit(tmp_path):
    kept = set()
    for step in count():
        files, results = CrashingFiles(), []
        async with connected(on_disk(tmp_path / str(step), files)) as (nodes, coordinator, _):
            await coordinator.transact(move(10))
            files._at = len(files.steps) + step
            await record(results, coordinator.transact, move(1))
            visible = nodes.balance("a", 2)
        with closing(DiskVoteLog(tmp_path / str(step))) as log:
            stored = log.load()
        states = stored.states[A1], stored.states[A2]
        assert not stored.votes
        if results == [{}]:
            assert (states, visible) == (('{"balance":89}', '{"balance":111}'), 111)
            break
        assert (results, visible) == ([TransactionInDoubt], 110)
        kept.add(states)
    assert kept == {('{"balance":90}', '{"balance":110}'), ('{"balance":89}', '{"balance":111}')}


@pytest.mark.slow
@pytest.mark.parametrize("fails", [False, True], ids=["written", "lost"])
async def test_nothing_reveals_a_commit_before_it_is_durable(tmp_path, fails):
    files, commits, others = HeldFiles(), [], []
    async with connected(on_disk(tmp_path, files)) as (nodes, coordinator, _):
        await connect(nodes, "b", "a")
        async with files.holding() as tasks:
            for amount in (60, 40):
                tasks.start_soon(record, commits, coordinator.transact, move(amount))
            await until(lambda: files.has_waited and coordinator.under_way == 2)
            tasks.start_soon(record, others, coordinator.transact, move(1))  # refused, because of those two
            for name in "ab":
                tasks.start_soon(record, others, balances, nodes.nodes[name].coordinator, A1, A2)
            await turns(100)
            assert (commits, others, nodes.balance("a", 1)) == ([], [], 100)
            files.is_broken = fails
        if fails:
            assert (commits, others) == ([TransactionInDoubt] * 2, [TransactionAborted] * 3)
        else:
            assert (commits, others.count(TransactionAborted), others.count([0, 200])) == ([{}, {}], 1, 2)
        assert nodes.balance("a", 1) == (100 if fails else 0)


async def test_commit_on_a_stalled_disk_ends_in_doubt(tmp_path):
    files, config = HeldFiles(), TransactionConfig(completion_timeout=0.01, timeout=1)
    async with connected(on_disk(tmp_path, files), config=config) as (_, coordinator, _):
        await until(lambda: not coordinator.under_way)
        async with files.holding():
            with pytest.raises(TransactionInDoubt, match="timed out"):
                await coordinator.transact(move(1))
        assert await balances(coordinator, A1, A2) == [99, 101]


async def test_commit_with_a_vote_timeout_aborts_on_a_stalled_disk(tmp_path):
    files, config = HeldFiles(), TransactionConfig(completion_timeout=0.01)
    async with connected(on_disk(tmp_path, files), config=config) as (_, coordinator, _):
        await until(lambda: not coordinator.under_way)
        async with files.holding():
            with pytest.raises(TransactionAborted):
                await coordinator.transact(move(1), vote_timeout=0.01, within=0.01)
        assert await balances(coordinator, A1, A2) == [100, 100]


async def test_commits_in_flight_count_towards_max_transactions(tmp_path):
    files = HeldFiles()
    async with connected(on_disk(tmp_path, files), config=TransactionConfig(max_transactions=1)) as (_, coordinator, _):
        async with files.holding() as tasks:
            tasks.start_soon(coordinator.transact, move(1))
            await until(lambda: files.has_waited)
            with pytest.raises(TransactionRefused, match="max_transactions"):
                await coordinator.transact(move(1))
        assert await balances(coordinator, A1, A2) == [99, 101]


@pytest.mark.slow
async def test_cancellation_at_each_checkpoint_leaves_all_or_nothing_and_no_lock(tmp_path):
    async def call(scope, done):
        with scope:
            await coordinator.transact(move(1))
            done.append(await balances(coordinator, B1, B2))

    async with connected(on_disk(tmp_path, CrashingFiles())) as (nodes, coordinator, _):
        for steps in range(40):
            scope, done = anyio.CancelScope(), []
            async with anyio.create_task_group() as tasks:
                tasks.start_soon(call, scope, done)
                await turns(steps)
                scope.cancel()
            assert sum(await balances(coordinator, A1, A2)) == 200
            assert done in ([], [[100, 100]])
            assert not coordinator.under_way
            assert not any(node.participants.in_doubt_transactions for node in nodes.nodes.values())


async def test_observer_gets_every_phase_of_a_commit_on_own_actors():
    events = []
    async with connected() as (_, coordinator, _):
        with observe(events.append, TransactionPhase):
            await coordinator.transact([credit(A1)])
        assert [event.phase for event in events] == ["begin", "prepare", "vote", "decide", "commit", "end"]


class OwnVoteLog(MemoryVoteLog):
    """A program's log."""


async def test_own_vote_log_gets_only_the_records_of_two_phases():
    async with connected({"a": (MemoryLog(), OwnVoteLog())}) as (_, coordinator, logs):
        await coordinator.transact([credit(A1)])
        assert A1 in dict(logs["a"][1].load().applied)


async def test_host_with_manual_commits_keeps_the_history_of_every_commit():
    async with connected() as (nodes, coordinator, logs):
        participant, identity = nodes.nodes["a"].participants.find(A2), TransactionId.new(NodeId("b"))
        await participant.prepare(identity, [TransactionOperation("1", *credit(A2))], HANG)
        await participant.commit(identity)
        await coordinator.transact([credit(A1)])
        assert A1 in dict(logs["a"][1].load().applied)


@pytest.mark.parametrize("side", ["client", "server"])
async def test_message_hooks_see_each_commit_and_snapshot(side):
    seen = []

    async def watch(call, proceed):
        async def hook(message):
            seen.extend(each for each in getattr(message, "requests", ()) if each.message.prepare)
            return message

        (call.on_send if side == "client" else call.on_receive)(hook)
        await proceed(call)

    info = NodeInfo(NodeId("a"), "127.0.0.1", free_ports(1)[0], NodeCapabilities(("Account",)))
    hooks = {"client": [], "server": [], side: [watch]}
    node = TransactionNode(info.id, StaticNodeResolver([info]), **memory_logs(interceptors=hooks["client"], **PATIENT))
    node.register("Account", Amount())
    async with node, Server([node.service], interceptors=hooks["server"]) as server:
        await server.listen(info.target)
        await node.coordinator.transact([(ANN, "change", 1)])
        await until(lambda: node.sender._messenger._exchanges.find(info.id))
        seen.clear()
        await node.coordinator.transact([(ANN, "change", 1)])
        assert await node.coordinator.snapshot([ANN]) == {ANN: 102}
        assert len(seen) == 2


async def test_process_whose_address_leads_to_another_does_not_commit_on_its_own_copy():
    logs = Logs()
    async with bank("a", logs=logs, **PATIENT) as first:
        await connect(first, "a", "a")
        await first.stop("a")
        await first.start("a")  # its log has commits of the same coordinator, from an earlier run
        async with bank("a", **PATIENT) as second:
            first.wires.serve("a:1", second.wires._accept["a:1"])
            await first.wires.cut()
            node = first.nodes["a"]
            await until(lambda: node.sender._messenger._exchanges.find(NodeId("a")))
            with pytest.raises(TransactionAborted, match="another log"):
                await node.coordinator.transact(move(1))
            assert first.balance("a", 1) == 100


@pytest.mark.slow
async def test_operation_that_no_message_could_carry_aborts_as_in_two_phases():
    async with connected() as (nodes, coordinator, _):
        data = {"amount": 1, "padding": "x" * txnet.TRANSPORT.max_message_size}
        with pytest.raises(TransactionAborted, match="too large"):
            await coordinator.transact([(A1, "credit", data)])
        assert nodes.balance("a", 1) == 100


# --- locks and checks, for both --------------------------------------------------------------------


@asynccontextmanager
async def prepared(nodes, host, operation):
    """Hold a vote of the coordinator b in doubt on a host, and commit it at the end of the block."""
    participant = nodes.nodes[host].participants.find(operation.target_actor)
    identity = TransactionId.generate(NodeId("b"), log_id=7, number=1)
    await participant.prepare(identity, [operation], HANG)
    async with anyio.create_task_group() as tasks:
        yield tasks
        await participant.commit(identity)


@pytest.mark.parametrize("host", "ab")
async def test_snapshot_waits_for_a_prepared_change_whose_commit_may_have_been_acknowledged(host):
    results, actors = [], (account(host, 1), account(host, 2))
    async with connected() as (nodes, coordinator, _):
        async with prepared(nodes, host, TransactionOperation("1", *credit(actors[1], 5))) as tasks:
            tasks.start_soon(record, results, balances, coordinator, *actors)
            await until(lambda: results or nodes.nodes[host].participants._host.core.has_waiters)
        assert results == [[100, 105]]


async def test_commit_waits_for_a_shared_lock_and_a_snapshot_does_not():
    async with connected() as (nodes, coordinator, logs):
        async with prepared(nodes, "a", TransactionOperation("1", A2, "orbit.read")) as tasks:
            before = logs.writes("a")
            assert await balances(coordinator, A1, A2) == [100, 100]
            assert logs.writes("a") == before
            tasks.start_soon(coordinator.transact, move(1))
            await until(lambda: nodes.nodes["a"].participants._host.core.has_waiters)
            assert nodes.balance("a", 2) == 100
        assert nodes.balance("a", 2) == 101


async def test_commit_does_not_overtake_one_that_waits_at_the_coordinator():
    async with connected() as (nodes, coordinator, _):
        async with prepared(nodes, "b", TransactionOperation("1", *credit(B1))) as tasks:
            tasks.start_soon(coordinator.transact, [credit(B1)])
            await until(lambda: coordinator.unfinished)
            tasks.start_soon(coordinator.transact, [credit(B1), credit(A1, 50)])
            await until(lambda: len(coordinator.unfinished) == 2)
            tasks.start_soon(coordinator.transact, move(150))  # the balance suffices only after that credit
            await until(lambda: len(coordinator.unfinished) == 3)
        assert nodes.balance("a", 1) == 0


@pytest.mark.parametrize("host", "ab")
async def test_host_that_refuses_votes_refuses_one_phase_too(host):
    actor = account(host, "first")
    async with connected() as (nodes, coordinator, _):
        nodes.nodes[host]._placement._refusal = "states are misplaced"
        with pytest.raises(TransactionAborted, match="states are misplaced"):
            await coordinator.snapshot([actor])
        with pytest.raises(TransactionAborted, match="states are misplaced"):
            await coordinator.transact([credit(actor)])
        assert nodes.balance(host, "first") == 101


# --- snapshots -------------------------------------------------------------------------------------


@pytest.mark.parametrize("host", "ab")
async def test_snapshot_of_one_host_writes_nothing(host):
    changed, new = account(host, "first"), AddressableReference(f"Account-{host}", Int64Key(7))
    async with connected() as (_, coordinator, logs):
        before = logs.writes("a"), logs.writes("b")
        assert await coordinator.snapshot([new, changed]) == {new: {"balance": 100}, changed: {"balance": 101}}
        assert (logs.writes("a"), logs.writes("b")) == before


@pytest.mark.slow
async def test_snapshots_among_transfers_of_both_kinds_are_consistent_and_current(tmp_path):
    acknowledged = 0

    async def transfer(name, others):
        nonlocal acknowledged
        for _ in range(15):
            await nodes.nodes[name].coordinator.transact([*move(1), *others])
            acknowledged += 1

    async def read(name):
        while acknowledged < 45:
            least = acknowledged
            first, second = await balances(nodes.nodes[name].coordinator, A1, A2)
            assert first + second == 200
            assert second >= 100 + least

    async with connected(on_disk(tmp_path, CrashingFiles())) as (nodes, coordinator, _):
        await connect(nodes, "b", "a", "b")
        async with anyio.create_task_group() as tasks:
            for name, others in [("a", []), ("a", [credit(B1)]), ("b", [])]:
                tasks.start_soon(transfer, name, others)
            for name in "ab":
                tasks.start_soon(read, name)
        assert await balances(coordinator, A1, A2) == [55, 145]


@pytest.mark.slow
@pytest.mark.usefixtures("virtual_time")
async def test_snapshot_succeeds_if_the_connection_is_lost_at_any_step():
    for steps in range(12):
        results = []
        async with connected() as (nodes, coordinator, _), anyio.create_task_group() as tasks:
            tasks.start_soon(record, results, balances, coordinator, account("b", "first"), B1)
            await turns(steps)
            await nodes.wires.cut()
        assert results == [[101, 100]]


class Large:
    def initial(self, actor):
        return {"1": "x" * 70_000, "2": "\ud800"}[str(actor.key)]


@pytest.mark.slow
async def test_snapshot_returns_large_and_unusual_states_and_reports_a_failing_initial():
    async with connected() as (nodes, coordinator, _):
        nodes.nodes["b"].participants._host._behaviours["Account-b"] = Large()
        assert await coordinator.snapshot([B1]) == {B1: "x" * 70_000}
        assert await coordinator.snapshot([B2]) == {B2: "\ud800"}
        with pytest.raises(TransactionAborted, match="Account-b/3 failed"):
            await coordinator.snapshot([account("b", 3)])


@pytest.mark.parametrize(("sender", "is_log_known"), [("a", True), ("a", False), ("b", True)])
async def test_only_a_verified_coordinator_gets_a_snapshot(sender, is_log_known):
    async with connected() as (nodes, _, logs):
        identity = TransactionId.generate(NodeId("a"), log_id=logs["a"][0].log_id if is_log_known else 7)
        message = TransactionMessageConverter.to_proto(Read(identity))
        request = ExchangeRequestProto(1, message, [TargetConverter.to_proto(B1)], snapshot_limit=100)
        async with Channel("b:1", connector=nodes.wires.connector("b:1")) as channel:
            async with TransactionExchangeStub(channel).exchange() as stream:
                await stream.send_message(ExchangeRequestsProto(str(NodeId(sender)), [request]))
                [answer] = (await stream.recv_message()).answers
                await stream.cancel()
        assert answer.states == (['{"balance":100}'] if sender == "a" and is_log_known else [])
        assert not answer.results
