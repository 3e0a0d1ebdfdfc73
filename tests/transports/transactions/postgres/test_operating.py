"""A PostgresParticipant in operation: on an OrbitNode, with metrics and commands, and over many transactions."""

import gc
import sys
import threading

import anyio
import pytest
from anyio.to_thread import run_sync

from orbit_net._transports.transactions.serving.service import TransactionService
from orbit_net.cli import main
from orbit_net.errors import ConfigurationError
from orbit_net.model import NodeId
from orbit_net.node import NodeConfig, OrbitNode
from orbit_net.telemetry import Metrics
from orbit_net.transactions import PostgresParticipant, TransactionId
from support.metric_values import counted
from support.postgres_bank import (
    ANN,
    BOB,
    CONNECTIONS,
    VISITS,
    Counter,
    account,
    change,
    change_and_report,
    nodes,
    order,
)
from support.settle import until

pytestmark = [pytest.mark.anyio, pytest.mark.slow, pytest.mark.once, pytest.mark.posix("needs PostgreSQL")]

one_loop = pytest.mark.parametrize("anyio_backend", ["asyncio"])


def orbit_node(folder):
    node = {"name": "a", "data": str(folder), "listen": "127.0.0.1:0"}
    return OrbitNode(NodeConfig.load(environment={}, node=node))


def in_doubt(metrics):
    return sum(counted(metrics, "orbit.transactions.in_doubt").values())


def own_threads():
    return [thread for thread in threading.enumerate() if thread.name in ("orbit_net apply", "orbit_net decisions")]


@pytest.mark.parametrize(("is_open", "anyio_backend"), [(False, "asyncio"), (True, "trio")])
async def test_orbit_node_hosts_it_and_its_operator_ends_a_transaction_in_doubt(bank, tmp_path, is_open, capsys):
    async def command(name, *arguments):
        assert await run_sync(main, ["tx", name, "--plaintext", node.address, *arguments]) == 0
        return capsys.readouterr().out

    def register():
        node.register_participant("Account", PostgresParticipant(bank.url, change))
        node.register_participant("Counter", Counter())

    lost = TransactionId.generate(NodeId("lost"), log_id=1, number=1)
    bank.sql(f"BEGIN; UPDATE accounts SET amount = 7 WHERE key = 'bob'; PREPARE TRANSACTION '{lost.to_name(BOB)}'")
    node = orbit_node(tmp_path)
    if not is_open:
        register()
    with Metrics() as metrics:
        async with node:
            if is_open:
                register()
            await node.wait_ready()
            await order(node.transactions, {ANN: 1, VISITS: 1})
            await until(lambda: node.transactions.service.in_doubt_transactions == [lost] and in_doubt(metrics) == 1)
            [_, row] = (await command("list", "--in-doubt")).splitlines()
            assert (row.split()[0], row.split()[-1]) == (lost.id, "Account/bob")
            assert await command("outcome", lost.to_name(BOB)) == "a: prepared\n"
            bank.sql("INSERT INTO orbit_commits VALUES (:name)", name=lost.to_name(ANN))  # its other part
            assert await command("outcome", lost.id[:8]) == "a: committed\n"
            assert await command("resolve", lost.id[:8], "--commit") == f"{lost.id} is committed for Account/bob\n"
            assert (in_doubt(metrics), await bank.balances()) == (0, {"ann": 101, "bob": 7})
        phases = counted(metrics, "orbit.transaction.phase")
    assert phases["participant", "vote", "yes"][0] == 2
    assert phases["participant", "commit", "done"][0] == 3
    await bank.wait_for(CONNECTIONS, [[0]])


@one_loop
async def test_orbit_node_does_not_open_with_a_database_that_cannot_be_used(bank, tmp_path):
    node = orbit_node(tmp_path)
    node.register_participant("Account", PostgresParticipant(bank.server.url("missing"), change))
    with pytest.raises(ConfigurationError, match='"missing" does not exist'):
        await node.open()


@one_loop
async def test_transaction_that_is_ended_in_the_database_is_no_longer_in_doubt(bank, monkeypatch):
    monkeypatch.setattr("orbit_net._transports.transactions.serving.recovery._SCAN_INTERVAL", 0.02)
    monkeypatch.setattr("orbit_net._transports.transactions.postgres.database._YOUNG", 0)
    name = TransactionId.generate(NodeId("lost"), log_id=1, number=1).to_name(ANN)
    bank.sql(f"BEGIN; PREPARE TRANSACTION '{name}'")
    with Metrics() as metrics:
        async with nodes(bank.url) as [node]:
            await until(lambda: node.service.in_doubt_transactions and in_doubt(metrics) == 1)
            bank.sql(f"ROLLBACK PREPARED '{name}'")
            await until(lambda: not node.service.in_doubt_transactions and in_doubt(metrics) == 0)


async def test_built_in_participants_beside_a_database_are_served_without_a_task(bank, monkeypatch):
    served, broadcast = [], TransactionService.broadcast_transaction_message

    async def record(self, request):
        served.extend(target.actor_type for target in request.targets)
        return await broadcast(self, request)

    async def needs_a_task(actor):
        served.clear()
        await order(shop, {actor: 1})
        return actor.addressable_type in served

    monkeypatch.setattr(TransactionService, "broadcast_transaction_message", record)
    async with nodes(bank.url, shops=1) as [_, shop]:
        for _ in range(100):  # the first messages open the stream, and confirm the coordinator
            if not await needs_a_task(VISITS):
                break
        assert [await needs_a_task(actor) for actor in (ANN, VISITS) * 3] == [True, False] * 3


@pytest.mark.release
@pytest.mark.cpython
@pytest.mark.parametrize(("driver", "anyio_backend"), [("string", "asyncio"), ("psycopg", "trio")])
async def test_memory_connections_and_threads_stay_flat_at_ten_times_the_transactions(
    bank, driver, anyio_backend, monkeypatch
):
    """The node's bounded histories are shortened, so that the first round fills them."""
    for limit in ("serving.branches._RETAINED", "core.coordinator.RETAINED", "core.commits.RETAINED"):
        monkeypatch.setattr(f"orbit_net._transports.transactions.{limit}", 50)
    monkeypatch.setattr("orbit_net._transports.common.directory.static._OWNERS", 50)
    callers, each = 8, 25
    bank.sql("INSERT INTO accounts SELECT number, 0 FROM generate_series(0, 1999) AS number")

    async def call(first, count):
        for number in range(first, first + count):
            await order(node, {account(str(number)): 1})

    async def memory_after(count):
        async with anyio.create_task_group() as tasks:
            for caller in range(callers):
                tasks.start_soon(call, caller * count, count)
        await bank.balances()
        assert max(len(own_threads()), bank.sql(CONNECTIONS)[0][0]) <= 3 + 4
        gc.collect()
        return sys.getallocatedblocks()

    async with nodes(bank.connector(driver), change_and_report, connections=3) as [node]:
        first, second = await memory_after(each), await memory_after(10 * each)
    sawtooth = 3_000  # both loops discard cancelled deadlines in batches
    assert (second - first - sawtooth) / (10 * each * callers) < 0.5, "memory blocks for each transaction"
    assert sum((await bank.balances()).values()) == 200 + 11 * each * callers
    await until(lambda: not own_threads())
