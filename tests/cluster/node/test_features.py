"""A node imports Raft, the key space and two-phase commit only when needed, and behaves the same either way."""

import threading
from contextlib import closing
from contextvars import ContextVar
from unittest import mock

import anyio
import pytest

from orbit_net._cluster.node.readiness import Stage
from orbit_net._cluster.transactions.core.records import Decided
from orbit_net._cluster.wal import RecordLog
from orbit_net.client import Channel
from orbit_net.errors import ConfigurationError, StorageError
from orbit_net.model import NodeId
from orbit_net.node import NodeConfig, OrbitNode
from orbit_net.proto.orbit.node import GetHomesRequest, GetReportRequest
from orbit_net.proto.orbit.node.services import HomesServiceStub, OperatorServiceStub
from orbit_net.proto.orbit.transactions import HealthCheckRequest, HealthCheckResponseStatus
from orbit_net.proto.orbit.transactions.services import TransactionServiceStub
from orbit_net.transactions import DiskLog, TransactionId, TransactionOperation
from support.bank_node import INITIAL, Purse, purse
from support.programs import output_of
from support.settle import turns, until

pytestmark = pytest.mark.anyio
slow = pytest.mark.slow

LOGS = ("homes", "transactions/decisions", "transactions/votes")

APPLICATION = """
import sys
from dataclasses import dataclass

import anyio

from orbit_net.actors import Actor, transactional
from orbit_net.client import Channel
from orbit_net.node import NodeConfig, OrbitNode
from orbit_net.proto.orbit.node import GetReportRequest
from orbit_net.proto.orbit.node.services import OperatorServiceStub


@dataclass
class Total:
    value: int = 0


class Wallet(Actor[Total]):
    async def add(self, amount: int) -> int:
        self.state.value += amount
        return self.state.value

    @transactional
    async def pay(self, to: str, amount: int) -> int:
        self.state.value -= amount
        return await self.actor(Wallet, to).add(amount)


class Node(OrbitNode):
    async def run(self):
        await self.wait_ready()
        print(await self.actors.actor(Wallet, "ann").pay("bob", 5))
        async with Channel(self.address) as channel:
            print((await OperatorServiceStub(channel).get_report(GetReportRequest())).phase.name)
        await self.drain()


def new_node(config):
    node = Node(config)
    node.register(Wallet)
    return node


async def run(file):
    async with new_node(NodeConfig.load(file, environment={})) as node:
        await node.run()


def print_features():
    packages = {name.split(".")[2] for name in sys.modules if name.startswith("orbit_net._cluster.")}
    print(*sorted(packages & {"homes", "keyspace", "raft", "transactions"}))
"""
STARTS = {
    "api": "import anyio; anyio.run(shop.run, 'a.toml')",
    "serve": "from orbit_net.cli import main; assert main(['serve', 'shop:new_node', '--config', 'a.toml']) == 0",
}


def run_shop(folder, start, more=""):
    """Run the application in a new process, and return its output and the features that it has imported."""
    (folder / "shop.py").write_text(APPLICATION, "utf-8")
    (folder / "a.toml").write_text(f'[node]\nname = "a"\nlisten = "127.0.0.1:0"\ndata = "data"\n{more}', "utf-8")
    setup = "import logging, os, sys; logging.disable(); os.chdir(sys.argv[1]); sys.path.insert(0, sys.argv[1])"
    return output_of(f"{setup}; import shop; {STARTS[start]}; shop.print_features()", str(folder))


@slow
@pytest.mark.parametrize("start", STARTS)
def test_node_with_durable_actors_imports_no_feature_at_its_first_or_a_later_start(tmp_path, start):
    assert run_shop(tmp_path, start) == ["5", "SERVING"]
    assert run_shop(tmp_path, start) == ["10", "SERVING"]


@slow
def test_node_with_raft_imports_raft_and_the_key_space_but_not_two_phase_commit(tmp_path):
    assert run_shop(tmp_path, "api", '[directory]\nkind = "raft"') == ["5", "SERVING", "keyspace", "raft"]


def new_node(data=":memory:"):
    return OrbitNode(NodeConfig.load(environment={}, node={"name": "a", "listen": "127.0.0.1:0", "data": str(data)}))


def is_loaded(node):
    return node._standby._built is not None


async def deposit(node, amount):
    async with node.transactions.coordinator.transaction() as transaction:
        await transaction.add_operation(purse("ann"), "change", amount)
    return transaction.id


async def report_of(node):
    async with Channel(node.address) as channel:
        return await OperatorServiceStub(channel).get_report(GetReportRequest())


def content_of(folder):
    """Return the names of all files, and the records of the logs."""
    found = {"files": sorted(path.relative_to(folder) for path in folder.rglob("*"))}
    for name in LOGS:
        with closing(RecordLog(folder / name, advice="")) as log:
            found[name] = [batch.records for batch in log.load()]
    return found


@slow
async def test_node_writes_the_same_folder_whether_or_not_it_loads_two_phase_commit(tmp_path):
    for _ in range(3):
        lazy, eager = new_node(tmp_path / "lazy"), new_node(tmp_path / "eager")
        assert not eager.transactions.coordinator.serving
        async with lazy, eager:
            assert (is_loaded(lazy), eager.transactions.coordinator.serving) == (False, True)
        assert content_of(tmp_path / "lazy") == content_of(tmp_path / "eager")


@slow
@pytest.mark.parametrize("used", [False, True])
async def test_logs_are_locked_before_and_after_the_first_use_until_the_node_closes(tmp_path, used):
    async with new_node(tmp_path) as node:
        assert not used or node.transactions.coordinator.serving
        for name in LOGS:
            with pytest.raises(StorageError, match="in use"):
                RecordLog(tmp_path / name, advice="").load()
        with pytest.raises(StorageError, match="in use"):
            await new_node(tmp_path).open()
    assert content_of(tmp_path)["transactions/votes"] == []


@slow
async def test_writer_threads_start_with_the_first_transaction_and_end_with_the_node(tmp_path):
    def writers():
        return [
            thread for thread in threading.enumerate() if thread.name == "orbit_net writer" and thread not in others
        ]

    others = threading.enumerate()
    node = new_node(tmp_path)
    node.register_participant("Purse", Purse())
    async with node:
        await node.wait_ready()
        assert writers() == []
        await deposit(node, 1)
        threads = writers()
    for thread in threads:
        thread.join(10)
    assert [thread.is_alive() for thread in threads] == [False, False]


def test_standby_has_the_methods_descriptors_and_warning_of_the_transaction_service():
    node = new_node()
    standby, service = node._standby.service, node.transactions.service

    def described(one):
        methods = [(path, handler[1:]) for path, handler in one.__mapping__().items()]
        return methods, one.__descriptors__(), one.__comments__(), one.exposed

    assert described(standby) == described(service)


@pytest.mark.slow(all_loops=True)
async def test_first_use_on_a_running_node_finds_transactions_open_without_waiting():
    async with new_node() as node:
        before = await report_of(node)
        assert not is_loaded(node)
        transactions = node.transactions
        assert (transactions.coordinator.serving, transactions.participants.serving) == (True, True)
        assert node.transactions is transactions
        after = await report_of(node)
        assert (after.transactions, after.degraded) == (before.transactions, before.degraded)
    assert not transactions.coordinator.serving


@slow
async def test_transactions_after_a_late_first_use_are_durable_and_never_reuse_a_number(tmp_path):
    numbers = []
    for _ in range(2):
        async with new_node(tmp_path) as node:
            assert not is_loaded(node)
            numbers.append((await node.transactions.coordinator.begin_transaction()).number)
    async with new_node(tmp_path) as node:
        node.register_participant("Purse", Purse())
        identity = await deposit(node, 5)
    async with new_node(tmp_path) as node:
        node.register_participant("Purse", Purse())
        assert node.transactions.state(purse("ann")) == INITIAL + 5
        later = await deposit(node, 5)
    assert numbers[0] < numbers[1] < identity.number < later.number
    assert identity.log_id == later.log_id


async def test_concurrent_first_requests_and_uses_from_threads_share_one_open_feature():
    statuses, homes, seen = [], [], []
    async with new_node() as node, Channel(node.address) as channel:

        async def check():
            answer = await TransactionServiceStub(channel).transaction_health_check(HealthCheckRequest())
            statuses.append(answer.status)

        async def get_homes():
            homes.append((await HomesServiceStub(channel).get_homes(GetHomesRequest())).addresses)

        def use():
            transactions = node.transactions
            anyio.from_thread.run(transactions.coordinator.begin_transaction)
            seen.append(transactions)

        async with anyio.create_task_group() as tasks:
            for _ in range(3):
                tasks.start_soon(check)
                tasks.start_soon(get_homes)
                tasks.start_soon(anyio.to_thread.run_sync, use)
        assert statuses == [HealthCheckResponseStatus.SERVING] * 3
        assert homes == [{str(node.node_id): node.address}] * 3
        assert (seen, node.transactions.coordinator.under_way) == ([node.transactions] * 3, 3)


@slow
@pytest.mark.once
@pytest.mark.parametrize(
    "use", ["await asyncio.to_thread(use)", "loop.call_soon(use); await used.wait()"], ids=["thread", "callback"]
)
def test_first_use_outside_an_asyncio_task_opens_two_phase_commit(use):
    program = f"""
import asyncio, trio  # with trio comes sniffio, which finds asyncio only in a task
from orbit_net.node import NodeConfig, OrbitNode

async def main():
    loop, used = asyncio.get_running_loop(), asyncio.Event()
    async with OrbitNode(NodeConfig.load(node=dict(name="a", listen="127.0.0.1:0", data=":memory:"))) as node:
        def use():
            global coordinator
            coordinator = node.transactions.coordinator
            loop.call_soon_threadsafe(used.set)

        {use}
        await coordinator.begin_transaction()
        print(coordinator.under_way)

asyncio.run(main())
"""
    assert output_of(program) == ["1"]


@pytest.mark.slow(all_loops=True)
@pytest.mark.parametrize("service", ["transactions", "homes"])
async def test_first_request_of_a_peer_loads_two_phase_commit(service):
    async with new_node() as node, Channel(node.address) as channel:
        if service == "homes":
            await HomesServiceStub(channel).get_homes(GetHomesRequest())
        else:
            await TransactionServiceStub(channel).transaction_health_check(HealthCheckRequest())
        assert node._standby._built.node.coordinator.serving


@slow
@pytest.mark.parametrize("moment", ["opening", "locking", "locked", "listening"])
async def test_participant_registered_while_the_node_opens_takes_part_in_transactions(tmp_path, monkeypatch, moment):
    node = new_node(tmp_path)

    def register_before(owner, name):
        original = getattr(owner, name)

        def wrapper(*arguments):
            monkeypatch.setattr(owner, name, original)
            node.register_participant("Purse", Purse())
            return original(*arguments)

        monkeypatch.setattr(owner, name, wrapper)

    places = {
        "opening": (node._standby, "open"),
        "locking": (RecordLog, "load"),
        "locked": (node.actors, "open"),
        "listening": (node._standby, "start"),
    }
    register_before(*places[moment])
    async with node:
        await deposit(node, 5)
        assert node.transactions.state(purse("ann")) == INITIAL + 5


async def test_first_use_by_an_actor_during_a_drain_commits():
    balances = []

    class Saver:
        def __init__(self, reference):
            pass

        async def wake(self) -> None:
            pass

        async def on_deactivate(self):
            node.register_participant("Purse", Purse())
            await deposit(node, 5)
            balances.append((node.stage, node.transactions.state(purse("ann"))))

    async with new_node() as node:
        node.register(Saver)
        await node.actors.proxy(Saver, "x").wake()
        await node.drain()
    assert balances == [(Stage.LEAVING, INITIAL + 5)]


@pytest.mark.parametrize("delay", [0, 1, 2, 4, 8, 16, 32, None])
async def test_first_use_while_or_after_the_node_closes_leaves_transactions_closed(delay):
    node = await new_node().open()
    async with anyio.create_task_group() as tasks:
        tasks.start_soon(node.aclose)
        if delay is not None:
            await turns(delay)
            assert node.transactions.node_id == node.node_id
    with pytest.raises(ConfigurationError, match="not open"):
        await node.transactions.coordinator.begin_transaction()
    assert not node.transactions.sender.pool.running


async def test_tasks_of_transactions_inherit_neither_the_context_nor_the_cancellation_of_the_first_user(monkeypatch):
    variable, seen = ContextVar("variable"), []

    async def record(self):
        seen.append(variable.get())

    monkeypatch.setattr("orbit_net._cluster.transactions.storage.journal.Journal.shorten", record)
    variable.set("node")
    async with new_node() as node:
        variable.set("first user")
        with anyio.CancelScope() as scope:
            scope.cancel()
            node.register_participant("Purse", Purse())
        await deposit(node, 5)
    assert seen == ["node", "node"]


@pytest.mark.parametrize(
    "task",
    [
        "_cluster.transactions.storage.journal.Journal.shorten",
        "_rpc.client.pool.connection_pool.ConnectionPool._clean_up_periodically",
    ],
)
async def test_internal_error_in_transactions_that_opened_late_is_raised_from_the_block_of_the_node(monkeypatch, task):
    async def fail(self):
        raise ZeroDivisionError

    async def run():
        async with new_node() as node:
            monkeypatch.setattr(f"orbit_net.{task}", fail)
            assert node.transactions.coordinator.serving
            await anyio.sleep_forever()

    with pytest.raises(ZeroDivisionError):
        await run()
    await anyio.lowlevel.checkpoint()


@slow
async def test_prepared_transaction_is_recovered_at_the_start_without_a_first_use(tmp_path):
    async with new_node(tmp_path) as node:
        node.register_participant("Purse", Purse())
        operations = [TransactionOperation("1", purse("ann"), "change", -10)]
        await node.transactions.participants.prepare(purse("ann"), TransactionId.generate(NodeId("lost")), operations)
    async with new_node(tmp_path) as node:
        assert (await report_of(node)).transactions.in_doubt == 1


@slow
async def test_commit_decision_is_recovered_at_the_start_without_a_first_use(tmp_path):
    async with new_node(tmp_path):
        pass
    with closing(DiskLog(tmp_path / "transactions" / "decisions")) as log:
        identity = TransactionId.generate(NodeId("a"), log_id=log.load().log_id, number=1)
        log.write([Decided(identity, (purse("ann"),))])
    async with new_node(tmp_path) as node:
        assert (await report_of(node)).transactions.coordinated == 1


@slow
async def test_record_of_homes_loads_two_phase_commit_at_the_start(tmp_path):
    async with new_node(tmp_path) as node:
        node.register_participant("Purse", Purse())
        await until(lambda: node._standby.get().homes.core.record.homes)
    async with new_node(tmp_path) as node:
        assert is_loaded(node)


@slow
@pytest.mark.parametrize("name", LOGS)
async def test_damaged_unused_log_fails_the_start_with_the_same_error_either_way(tmp_path, name):
    async with new_node(tmp_path):
        pass
    (tmp_path / name / "manifest").write_bytes(b"damaged")
    lazy, eager, errors = new_node(tmp_path), new_node(tmp_path), []
    eager.register_participant("Purse", Purse())
    for node in (lazy, eager):
        with pytest.raises(StorageError) as caught:
            await node.open()
        errors.append((type(caught.value), str(caught.value)))
    assert errors[0] == errors[1]


def test_transactions_can_be_patched_as_any_attribute():
    node = new_node()
    with mock.patch.object(node, "transactions") as fake:
        assert node.transactions is fake
    assert node.transactions.node_id == node.node_id
