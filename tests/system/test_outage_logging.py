"""Log volume during an hour-long outage, in virtual time."""

import logging
from collections import Counter
from contextlib import asynccontextmanager

import anyio
import pytest

from orbit_net._base.log.rate_limit import OUTAGE
from orbit_net._transports.raft.core.messages import AppendEntriesRequest, Role
from orbit_net._transports.raft.events.notifications import LeaderChangeLog
from orbit_net._transports.raft.sending.peer import RaftPeer
from orbit_net.actors import LinkSettings
from orbit_net.client import BackoffPolicy, Channel, ChannelSettings, ConnectionPool
from orbit_net.directory import EtcdNodeResolver, EtcdSettings
from orbit_net.errors import OrbitError, TransactionAborted
from orbit_net.model import NodeCapabilities, NodeId, NodeInfo
from orbit_net.server import Server
from orbit_net.testing import MemoryNetwork, virtual_time
from orbit_net.transactions import TransactionConfig
from support.cluster import cluster
from support.echo import Echo, EchoStub, RawCodec
from support.etcd_double import EtcdDouble
from support.txnet import account, bank

pytestmark = pytest.mark.anyio

HOUR = 3_600.0


@asynccontextmanager
async def away(network, target):
    """Take a node away for an hour, within which the block may do what it does when it is there."""
    network.down.add(target)
    await network.cut()
    with anyio.move_on_after(HOUR) as scope:
        yield
    assert scope.cancelled_caught
    network.down.clear()


async def often(ask):
    """Ask for ever, once a second; nobody answers."""
    while True:
        with pytest.raises(OrbitError):
            await ask()
        await anyio.sleep(1.0)


@asynccontextmanager
async def echo():
    """Give a network with one server."""
    async with (
        virtual_time(),
        Server([Echo()], codec=RawCodec()) as server,
        anyio.create_task_group() as tasks,
    ):
        network = MemoryNetwork(tasks)
        network.serve("a:1", server.serve_stream)
        yield network
        await network.close()
        tasks.cancel_scope.cancel()


async def channel():
    """Calls are made again and again, and attempts too: the default backoff makes less than one a minute."""
    eager = ChannelSettings(backoff=BackoffPolicy(maximum=5.0))
    async with echo() as network:
        async with Channel("a:1", codec=RawCodec(), settings=eager, connector=network.connector("a:1")) as there:
            stub = EchoStub(there)
            await stub.unary(b"x")
            async with away(network, "a:1"):
                await often(lambda: stub.unary(b"x"))


async def pool():
    """The same by a pool, which retries, and leaves the node alone in between."""
    async with echo() as network, ConnectionPool(codec=RawCodec(), connector=network.connect) as there:
        stub = EchoStub(await there.get_connection("a:1"))
        await stub.unary(b"x")
        async with away(network, "a:1"):
            await often(lambda: stub.unary(b"x"))


async def actor_link():
    """Invocations of an actor on the node that is away."""
    async with virtual_time(), cluster("n1", "c1", hang=2 * HOUR, settings=LinkSettings()) as ([_, caller], network):
        ledger = caller.ref("Ledger", "a", timeout=0.5)
        await ledger.invoke("add", 1)
        async with away(network, "n1:1"):
            await often(lambda: ledger.invoke("add", 1))


class Receiver:
    """What a node of Raft is to its transport."""

    def receive(self, message): ...

    def unreachable(self, peer): ...


async def raft():
    """A leader sends heartbeats."""
    async with echo() as network:
        peer = RaftPeer(
            "default:b",
            "default:a",
            "a:1",
            Receiver(),
            make_channel=lambda address: Channel(address, connector=network.connector(address)),
            metadata=dict,
            report_cluster=lambda foreign: None,
            silence=10.0,
        )
        async with away(network, "a:1"), anyio.create_task_group() as tasks:
            tasks.start_soon(peer.run)
            while True:
                peer.send(AppendEntriesRequest(1, "default:b", "default:a", 0, 0))
                await anyio.sleep(5.0)


async def transactions():
    """A coordinator tells one who does not answer how some transactions have ended, until he does."""
    async with virtual_time(), bank("a", "b", hang=2 * HOUR, config=TransactionConfig(timeout=1.0)) as nodes:

        async def credit():
            async with nodes.nodes["a"].coordinator.transaction() as transaction:
                await transaction.add_operation(account("b"), "credit", {"amount": 1})

        await credit()
        async with away(nodes.wires, "b:1"):
            for _ in range(3):
                with pytest.raises(TransactionAborted):
                    await credit()
            await anyio.sleep_forever()


async def etcd():
    """A node loses its lease, tries to register again, and looks for actors."""
    info = NodeInfo(NodeId("n1"), "n1", 1, NodeCapabilities(("Book",)))
    async with virtual_time(), EtcdDouble() as double, anyio.create_task_group() as tasks:
        network = MemoryNetwork(tasks)
        network.serve("etcd:1", double.serve_stream)
        settings = EtcdSettings(lease=10, pause=2.0)
        async with EtcdNodeResolver(["etcd:1"], node=info, settings=settings, connector=network.connect) as directory:
            async with away(network, "etcd:1"):
                await often(lambda: directory.resolve_addressable(account("b")))
        await network.close()


@pytest.mark.release
@pytest.mark.parametrize("story", [channel, pool, actor_link, raft, transactions, etcd])
async def test_hour_long_outage_logs_about_one_warning_per_minute(story, caplog):
    caplog.set_level(logging.INFO)
    await story()
    warnings = Counter(record.msg for record in caplog.records if record.levelno > logging.INFO)
    assert HOUR / OUTAGE / 2 <= max(warnings.values()) <= HOUR / OUTAGE + 1
    assert len(caplog.records) <= 4 * HOUR / OUTAGE


def test_repeated_failed_elections_are_logged_once_per_minute(caplog):
    caplog.set_level(logging.INFO)
    notice = LeaderChangeLog("a")
    for term in range(1, 3_601):
        notice.update(Role.CANDIDATE, term, None, float(term))
    assert len(caplog.records) == HOUR / OUTAGE
    notice.update(Role.LEADER, 3_600, NodeId("a"), HOUR)
    notice.update(Role.CANDIDATE, 3_602, None, HOUR + 2)
    assert len(caplog.records) == HOUR / OUTAGE + 3
