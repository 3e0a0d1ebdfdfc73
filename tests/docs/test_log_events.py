"""The log records that the Orbit-RS page lists have the documented logger, level and fields."""

import logging
import re
from contextlib import asynccontextmanager
from pathlib import Path

import anyio
import pytest

import orbit_net._rpc.client.pool.connection_pool as pool_module
from orbit_net.client import BackoffPolicy, Channel, ChannelSettings, ConnectionPool
from orbit_net.errors import NetworkError
from orbit_net.model import NodeId
from orbit_net.raft import AppendEntriesRequest, GrpcRaftTransport, RaftConsensus
from orbit_net.server import Server
from orbit_net.testing import MemoryNetwork
from orbit_net.transactions import ParticipantConfig, Prepare, TransactionId, TransactionOperation
from support.cluster import FAST, cluster, owned_by
from support.delays import retrying
from support.echo import Echo, EchoStub, RawCodec
from support.etcd_server import free_ports
from support.raftmembers import running
from support.settle import until
from support.timeouts import HANG
from support.txnet import account, bank, transfer

pytestmark = [pytest.mark.anyio, pytest.mark.once]

PAGE = (Path(__file__).parents[2] / "docs" / "transports" / "orbit-rs.md").read_text("utf-8")
ROWS = re.findall(r"^\| `([a-z]+)` \| (.+?) \| ([A-Z]+) \| (.*)\|$", PAGE, re.MULTILINE)
EVENTS = {text: (logger, level, set(re.findall(r"`(\w+)`", fields))) for logger, text, level, fields in ROWS}
STANDARD = {*logging.makeLogRecord({}).__dict__, "message", "asctime"}


def found(caplog, event):
    """Return whether a record has the logger, the level and exactly the extra fields of an event."""
    logger, level, fields = EVENTS[event]
    return any(
        record.name.startswith(f"orbit_net.{logger}")
        and record.levelname == level
        and record.__dict__.keys() - STANDARD == fields
        for record in caplog.records
    )


@asynccontextmanager
async def echo():
    """Give the connector of a network with one server, which a test may put ``down``."""
    async with Server([Echo()], codec=RawCodec()) as server, anyio.create_task_group() as tasks:
        network = MemoryNetwork(tasks)
        network.serve("a:1", server.serve_stream)
        yield network
        await network.close()


async def connections(caplog):
    """A channel connects, loses its server, tries for a call that waits, and tries another one again."""
    settings = ChannelSettings(backoff=BackoffPolicy(initial=0.001, maximum=0.001))
    async with (
        echo() as network,
        Channel(
            "a:1",
            codec=RawCodec(),
            connector=network.connector("a:1"),
            settings=settings,
            service_config=retrying(initialBackoff="0.001s"),
        ) as channel,
        anyio.create_task_group() as tasks,
    ):
        stub = EchoStub(channel)
        await stub.unary(b"x")
        network.down.add("a:1")
        await network.cut()
        with pytest.raises(NetworkError):
            await stub.unary(b"x")
        tasks.start_soon(stub.with_options(wait_for_ready=True).unary, b"x")
        await until(lambda: found(caplog, "connection failed"))
        network.down.clear()


async def cleanup(caplog, monkeypatch):
    """The clock of a pool fails."""
    monkeypatch.setattr(pool_module, "CLEANUP_INTERVAL", 0.01)
    times = []

    async with ConnectionPool(clock=lambda: times[0]) as pool:
        times.append(1.0)
        await pool.get_connection("a:1")
        times.clear()
        await until(lambda: found(caplog, "pool cleanup failed"))
        times.append(1.0)


async def transactions(caplog):
    """A transfer between two nodes, and one message."""
    async with bank("a", "b") as nodes:
        await transfer(nodes.nodes["a"], account("a"), account("b"), 1)
        operation = TransactionOperation("1", account("b"), "debit", {"amount": 1})
        await nodes.nodes["a"].sender.send_message(account("b"), Prepare(TransactionId.new(NodeId("a")), [operation]))


async def elections(caplog):
    """Three nodes elect one, which is gone then; and one that nobody answers."""
    async with running() as members:
        leader = await members.leader()
        other = next(member for member in members if member is not leader)
        await until(lambda: other.consensus.get_leader() == leader.consensus.node_id)
        await leader.consensus.transfer_leadership(other.consensus.node_id)
        await until(lambda: all(member.consensus.get_leader() == other.consensus.node_id for member in members))
        await other.consensus.aclose()
        await until(lambda: found(caplog, "leader lost"))
    nodes = [NodeId("a"), NodeId("b")]
    async with RaftConsensus(nodes[0], nodes) as consensus:
        transport = GrpcRaftTransport(nodes[0], {nodes[1]: f"127.0.0.1:{free_ports(1)[0]}"})
        await consensus.start(transport)
        await transport.broadcast_heartbeat(nodes[1:], AppendEntriesRequest(1, "default:a", "default:b", 0, 0))
        await until(lambda: found(caplog, "peer unreachable"))


async def actors(caplog):
    """One is invoked by way of a node that it is not on, and moves; and there is a node that is away."""
    async with cluster("n1", "n2", "c1", settings=FAST) as ([one, two, caller], network):
        [key] = owned_by(two)
        await caller.ref("Ledger", key, via=[one.node_id]).invoke("add", 1)
        caller.directory.disowned(caller.ref("Ledger", key).reference, two.node_id)
        await caller.ref("Ledger", key).invoke("add", 1)
        await two.drain()
        network.down.add("n1:1")
        await network.cut()
        with anyio.move_on_after(HANG):
            async with anyio.create_task_group() as tasks:
                tasks.start_soon(caller.ref("Ledger", "x", idempotent=["add"]).invoke, "add", 1)
                await until(lambda: found(caplog, "link failed"))
                network.down.clear()


@pytest.mark.slow
async def test_documented_log_events_have_their_logger_level_and_fields(caplog, monkeypatch):
    assert EVENTS
    caplog.set_level(logging.DEBUG)
    monkeypatch.setattr("orbit_net._base.log.rate_limit.PASSING", 0.0)
    await connections(caplog)
    with monkeypatch.context() as patch:
        await cleanup(caplog, patch)
    await transactions(caplog)
    await elections(caplog)
    await actors(caplog)
    assert [event for event in EVENTS if not found(caplog, event)] == []


async def test_successful_calls_log_nothing_above_debug(caplog):
    caplog.set_level(logging.INFO)
    async with echo() as network, ConnectionPool(codec=RawCodec(), connector=network.connect) as pool:
        stub = EchoStub(await pool.get_connection("a:1"))
        await stub.unary(b"x")
        caplog.clear()
        for _ in range(10):
            await stub.unary(b"x")
        assert caplog.records == []
    async with cluster("n1", "c1") as ([_, caller], _):
        await caller.ref("Ledger", "a").invoke("add", 1)
        caplog.clear()
        for number in range(10):
            await caller.ref("Ledger", f"a{number}").invoke("add", 1)
        assert caplog.records == []
    async with bank("a", "b", participant_config=ParticipantConfig()) as nodes:
        operation = TransactionOperation("1", account("b"), "debit", {"amount": 1})
        sender, message = nodes.nodes["a"].sender, Prepare(TransactionId.new(NodeId("a")), [operation])
        await sender.send_message(account("b"), message)
        caplog.clear()
        for _ in range(10):
            await sender.send_message(account("b"), message)
        assert caplog.records == []
