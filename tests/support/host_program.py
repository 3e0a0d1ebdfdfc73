"""A program that takes the four transports and the pool through an outage and a stop: ``host_program.py HOST``.

It imports nothing of the tests, so that it can be frozen or run in another environment. It prints each stage that has
passed, and the errors in the log go to stderr.
"""

import asyncio
import logging
import sys
import tempfile
from contextlib import AsyncExitStack, asynccontextmanager
from functools import partial
from importlib import import_module

import anyio

from orbit_net import raft
from orbit_net.actors import OrbitConnectionService
from orbit_net.client import BreakerPolicy, ConnectionPool, TransportConfig
from orbit_net.directory import StaticNodeResolver
from orbit_net.errors import OrbitError
from orbit_net.health import OrbitHealthService
from orbit_net.model import (
    AddressableReference,
    AddressableReferenceConverter,
    NodeCapabilities,
    NodeId,
    NodeInfo,
    StringKey,
)
from orbit_net.proto.orbit.shared import HealthCheckRequest, InvocationRequestProto, MessageContentProto, MessageProto
from orbit_net.proto.orbit.shared.services import ConnectionServiceStub, HealthServiceStub
from orbit_net.server import Server
from orbit_net.transactions import TransactionConfig, TransactionNode

STAGES = ["started", "outage", "recovered", "stopped"]
A, B = NodeId("a"), NodeId("b")
ANN = AddressableReference("Account", StringKey("ann"))
YEAR = 365 * 86_400
"""A timeout beyond what Qt's timers can hold."""
BANK = TransactionConfig(timeout=2)
TRANSPORT = TransportConfig(retry_attempts=0)
RAFT = raft.RaftConfig(election_timeout=(0.5, 1), forward=True, proposal_timeout=2)


class Account:
    def initial(self, actor):
        return 0

    def apply(self, balance, operation):
        return balance + operation.operation_data


class Site:
    """Two nodes with durable logs. ``a`` calls ``b``, which has the account and keeps its port over a restart."""

    def __init__(self, folder):
        self.folder = folder
        self.ports = {}
        self.resolver = StaticNodeResolver([])
        self.transports = {}
        self.blocked = []

    async def block(self, what):
        self.blocked.append(what)
        await anyio.Event().wait()

    async def invoke(self, request):
        if request.method == "block":
            await self.block("invocation")
        return request.arguments

    @asynccontextmanager
    async def node(self, name, handlers=()):
        bank = TransactionNode(
            name, self.resolver, directory=f"{self.folder}/{name.key}/bank", config=BANK, transport=TRANSPORT
        )
        hosted = ("Account",) if name == B else ()
        if hosted:
            bank.register("Account", Account())
        store, storage = raft.KeyValueStore(), raft.DurableStorage(f"{self.folder}/{name.key}/raft")
        consensus = raft.RaftConsensus(name, [A, B], RAFT, state_machine=store, storage=storage, handlers=handlers)
        services = [OrbitConnectionService(name, self.invoke), OrbitHealthService(), raft.RaftService(consensus)]
        async with bank, consensus, Server([*services, bank.service]) as server:
            [address] = await server.listen(f"127.0.0.1:{self.ports.get(name, 0)}")
            self.ports[name] = int(address.rpartition(":")[2])
            self.resolver.add(NodeInfo(name, "127.0.0.1", self.ports[name], NodeCapabilities(hosted)))
            for transport in self.transports.values():
                transport.update_node_address(name, address)
            addresses = {node: f"127.0.0.1:{port}" for node, port in self.ports.items()}
            self.transports[name] = raft.GrpcRaftTransport(name, addresses)
            await consensus.start(self.transports[name])
            yield bank.coordinator, raft.ReplicatedKeyValue(consensus, store)


async def invoke(connection, method="echo"):
    reference = AddressableReferenceConverter.to_proto(ANN)
    request = InvocationRequestProto(reference=reference, method=method, arguments="[1]")
    message = MessageProto(message_id=1, content=MessageContentProto(invocation_request=request))
    replies = [reply.content async for reply in ConnectionServiceStub(connection).open_stream([message], timeout=YEAR)]
    assert [reply.invocation_response.value for reply in replies if reply.invocation_response] == ["[1]"]


async def watch(connection):
    async with HealthServiceStub(connection).watch(HealthCheckRequest(), timeout=YEAR) as changes:
        assert (await anext(changes)).status.name == "SERVING"


async def succeeds(use):
    try:
        await use()
    except OrbitError:
        return False
    return True


async def use_all(uses):
    with anyio.fail_after(60):
        for use in uses:
            while not await succeeds(use):
                await anyio.sleep(0.1)


async def through_outage(site, last_step=None, handlers=()):
    pool = ConnectionPool(TRANSPORT, breaker=BreakerPolicy(isolation=1))
    async with pool, site.node(A, handlers) as (coordinator, values), AsyncExitStack() as second:
        await second.enter_async_context(site.node(B))
        connection = await pool.get_connection(f"127.0.0.1:{site.ports[B]}")
        uses = [
            partial(invoke, connection),
            partial(watch, connection),
            partial(coordinator.transact, [(ANN, "add", 1)]),
            partial(values.put, "key", 1),
        ]
        await use_all(uses)
        print("started")
        await second.aclose()
        for use in uses:
            with anyio.move_on_after(3):  # a transaction is retried for longer
                assert not await succeeds(use)
        print("outage")
        await second.enter_async_context(site.node(B))
        await use_all(uses)
        print("recovered")
        if last_step is not None:
            await last_step(connection)


async def leave_running(site):
    """Return while the nodes run in a task, with a watch, an invocation and a Raft event handler under way."""

    class Handler(raft.RaftEventHandler):
        async def on_leader_elected(self, leader, term):
            await site.block("handler")

    async def stay_busy(connection):
        async with HealthServiceStub(connection).watch(HealthCheckRequest()) as changes:
            await anext(changes)
            await invoke(connection, "block")

    task = asyncio.create_task(through_outage(site, stay_busy, [Handler()]))
    while len(site.blocked) < 2:
        if (await asyncio.wait([task], timeout=0.05))[0]:
            task.result()


def on_qt(site):
    # By computed names, which keep these packages out of a frozen program.
    application = import_module("PySide6.QtCore").QCoreApplication([])
    with import_module("qasync").QEventLoop(application) as loop:
        asyncio.set_event_loop(loop)
        loop.run_until_complete(through_outage(site))


def on_trio_asyncio(site, *, is_asyncio):
    async def in_task():
        await asyncio.create_task(through_outage(site))

    trio_asyncio = import_module("trio_asyncio")
    trio_asyncio.run(trio_asyncio.aio_as_trio(in_task) if is_asyncio else partial(through_outage, site))


HOSTS = {
    "asyncio": lambda site: anyio.run(through_outage, site),
    "trio": lambda site: anyio.run(through_outage, site, backend="trio"),
    "end-of-asyncio-run": lambda site: asyncio.run(leave_running(site)),
    "qasync": on_qt,
    "trio-side-of-trio-asyncio": partial(on_trio_asyncio, is_asyncio=False),
    "asyncio-side-of-trio-asyncio": partial(on_trio_asyncio, is_asyncio=True),
}

if __name__ == "__main__":
    logging.basicConfig(level=logging.ERROR)
    with tempfile.TemporaryDirectory() as data:
        HOSTS[sys.argv[1]](Site(data))
    print("stopped")
