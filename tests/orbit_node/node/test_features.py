"""A node opens two-phase commit at its start, and imports Raft and the key space only if they are configured."""

import threading
from contextlib import closing

import anyio
import pytest

from orbit_net._orbit_node.node.readiness import Stage
from orbit_net._transports.common.wal import RecordLog
from orbit_net._transports.transactions.core.records import Decided
from orbit_net.client import Channel
from orbit_net.errors import StorageError
from orbit_net.model import NodeId
from orbit_net.node import NodeConfig, OrbitNode
from orbit_net.proto.orbit.node import GetHomesRequest, GetReportRequest
from orbit_net.proto.orbit.node.services import HomesServiceStub, OperatorServiceStub
from orbit_net.proto.orbit.transactions import HealthCheckRequest, HealthCheckResponseStatus
from orbit_net.proto.orbit.transactions.services import TransactionServiceStub
from orbit_net.transactions import DiskLog, TransactionId, TransactionOperation
from support.bank_node import INITIAL, Purse, purse
from support.programs import output_of

pytestmark = pytest.mark.anyio
slow = pytest.mark.slow

LOGS = ("homes", "transactions/decisions", "transactions/votes")

NO_HOMES = (
    b'{"format":1,"homes":{},"origin":"","held":[],"fresh":true,"unconfirmed":false,"target":null,"source":null,'
    b'"restoring":false}'
)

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
    private = ("orbit_net._orbit_node.", "orbit_net._transports.")
    packages = {name.removeprefix(one).split(".")[0] for one in private for name in sys.modules if name.startswith(one)}
    print(*sorted(packages & {"keyspace", "raft"}))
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
def test_node_with_durable_actors_imports_no_raft_at_its_first_or_a_later_start(tmp_path, start):
    assert run_shop(tmp_path, start) == ["5", "SERVING"]
    assert run_shop(tmp_path, start) == ["10", "SERVING"]


@slow
def test_node_with_raft_imports_raft_and_the_key_space(tmp_path):
    assert run_shop(tmp_path, "api", '[directory]\nkind = "raft"') == ["5", "SERVING", "keyspace", "raft"]


def new_node(data=":memory:"):
    return OrbitNode(NodeConfig.load(environment={}, node={"name": "a", "listen": "127.0.0.1:0", "data": str(data)}))


async def deposit(node, amount):
    async with node.transactions.coordinator.transaction() as transaction:
        await transaction.add_operation(purse("ann"), "change", amount)
    return transaction.id


async def report_of(node):
    async with Channel(node.address) as channel:
        return await OperatorServiceStub(channel).get_report(GetReportRequest())


def content_of(folder):
    """Return the records of the logs."""
    found = {}
    for name in LOGS:
        with closing(RecordLog(folder / name, advice="")) as log:
            found[name] = [record for batch in log.load() for record in batch.records]
    return found


@slow
async def test_folder_of_a_node_without_transactions_has_only_the_records_that_0_12_0_wrote(tmp_path):
    for _ in range(2):
        async with new_node(tmp_path) as node:
            await node.wait_ready()
    assert content_of(tmp_path) == {
        "homes": [NO_HOMES],
        "transactions/decisions": [b'["opened",1]', b'["opened",2]'],
        "transactions/votes": [],
    }


@slow
async def test_folder_that_0_12_0_wrote_without_transactions_opens_and_takes_them(tmp_path):
    for name, records in zip(LOGS, ([NO_HOMES], [b'["opened",1]', b'["opened",2]'], []), strict=True):
        with closing(RecordLog(tmp_path / name, advice="")) as log:
            log.load()
            for record in records:
                log.append([record])
    async with new_node(tmp_path) as node:
        node.register_participant("Purse", Purse())
        await deposit(node, 5)
        assert node.transactions.state(purse("ann")) == INITIAL + 5
    assert b'["opened",3]' in content_of(tmp_path)["transactions/decisions"]


@slow
async def test_logs_are_locked_until_the_node_closes(tmp_path):
    async with new_node(tmp_path):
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


@slow
async def test_transactions_of_late_participants_are_durable_and_never_reuse_a_number(tmp_path):
    numbers = []
    for _ in range(2):
        async with new_node(tmp_path) as node:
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


async def test_node_without_a_folder_serves_two_phase_commit_from_its_start_and_starts_no_thread():
    threads = set(threading.enumerate())
    async with new_node() as node, Channel(node.address) as channel:
        await node.wait_ready()
        assert set(threading.enumerate()) <= threads
        assert (node.transactions.coordinator.serving, node.transactions.participants.serving) == (True, True)
        health = await TransactionServiceStub(channel).transaction_health_check(HealthCheckRequest())
        assert health.status == HealthCheckResponseStatus.SERVING
        homes = await HomesServiceStub(channel).get_homes(GetHomesRequest())
        assert homes.addresses == {str(node.node_id): node.address}
    assert not node.transactions.coordinator.serving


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
        "opening": (node._transactions, "open"),
        "locking": (RecordLog, "load"),
        "locked": (node.actors, "open"),
        "listening": (node._transactions, "start"),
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


@pytest.mark.parametrize(
    "task",
    [
        "_transports.transactions.storage.journal.Journal.shorten",
        "_rpc.client.pool.connection_pool.ConnectionPool._clean_up_periodically",
    ],
)
async def test_internal_error_in_transactions_is_raised_from_the_block_of_the_node(monkeypatch, task):
    async def fail(self):
        raise ZeroDivisionError

    async def run():
        monkeypatch.setattr(f"orbit_net.{task}", fail)
        async with new_node():
            await anyio.sleep_forever()

    with pytest.raises(ZeroDivisionError):
        await run()
    await anyio.lowlevel.checkpoint()


@slow
async def test_prepared_transaction_is_recovered_at_the_start(tmp_path):
    async with new_node(tmp_path) as node:
        node.register_participant("Purse", Purse())
        operations = [TransactionOperation("1", purse("ann"), "change", -10)]
        await node.transactions.participants.prepare(purse("ann"), TransactionId.generate(NodeId("lost")), operations)
    async with new_node(tmp_path) as node:
        assert (await report_of(node)).transactions.in_doubt == 1


@slow
async def test_commit_decision_is_recovered_at_the_start(tmp_path):
    async with new_node(tmp_path):
        pass
    with closing(DiskLog(tmp_path / "transactions" / "decisions")) as log:
        identity = TransactionId.generate(NodeId("a"), log_id=log.load().log_id, number=1)
        log.write([Decided(identity, (purse("ann"),))])
    async with new_node(tmp_path) as node:
        assert (await report_of(node)).transactions.coordinated == 1


@slow
@pytest.mark.parametrize("name", LOGS)
async def test_damaged_unused_log_fails_the_start(tmp_path, name):
    async with new_node(tmp_path):
        pass
    (tmp_path / name / "manifest").write_bytes(b"damaged")
    with pytest.raises(StorageError, match="manifest"):
        await new_node(tmp_path).open()
