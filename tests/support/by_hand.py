"""A bank that is built as Orbit-RS's document shows: from public names, with its own resolver and participants."""

import asyncio
from contextlib import AsyncExitStack, asynccontextmanager

import anyio
import sniffio

from orbit_net import orbit_rs as orbit
from orbit_net.errors import TransactionRefused
from orbit_net.server import Server
from orbit_net.testing import MemoryNetwork
from orbit_net.transactions import (
    MemoryLog,
    MemoryVoteLog,
    ParticipantRegistry,
    TransactionCoordinator,
    TransactionNode,
    TransactionService,
    VoteKind,
)
from support.tx_logs import memory_logs

APP = orbit.NodeId("app")
CHECKING = orbit.AddressableReference("b", orbit.StringKey("checking"))
SAVINGS = orbit.AddressableReference("c", orbit.StringKey("savings"))
LEDGER = orbit.AddressableReference("own", orbit.StringKey("ledger"))


def actor(node, key):
    """Return an actor of a node. The resolver takes the actor type for the node's name."""
    return orbit.AddressableReference(node, orbit.StringKey(key))


async def nothing():
    pass


def without_streams(node):
    """Have a node send only unary calls, as it does while no batching stream is open. Returns the node."""
    node.sender._messenger._exchanges.find = lambda peer: None
    return node


class Resolver:
    """Has only the two methods of the owner's trait. Each lookup first awaits ``before(subject)``."""

    def __init__(self):
        self.before = lambda subject: nothing()

    async def resolve_node(self, node_id):
        await self.before(node_id)
        return f"{node_id.key}:1"

    async def resolve_addressable(self, reference):
        await self.before(reference)
        return orbit.NodeId(reference.addressable_type)


class Account:
    """Starts with 100. ``on_apply`` is called before each vote."""

    def __init__(self, on_apply=lambda: None):
        self._on_apply = on_apply

    def initial(self, actor):
        return 100

    def apply(self, balance, operation):
        self._on_apply()
        if balance + operation.operation_data < 0:
            raise TransactionRefused("not enough money")
        return balance + operation.operation_data


class Ledger:
    """A participant that stores its state itself. Each method ends by awaiting ``after(its name)``."""

    def __init__(self, after=lambda method: nothing()):
        self.balance = 100
        self.prepared = {}
        self._ended = set()
        self._after = after

    async def prepare(self, transaction_id, operations, timeout):
        if transaction_id in self._ended:
            return orbit.TransactionVote.no("it has ended")
        self.prepared[transaction_id] = sum(operation.operation_data for operation in operations)
        await self._after("prepare")
        return orbit.TransactionVote.yes()

    async def commit(self, transaction_id):
        self.balance += self.prepared.pop(transaction_id, 0)
        self._ended.add(transaction_id)
        await self._after("commit")

    async def abort(self, transaction_id, reason):
        self.prepared.pop(transaction_id, None)
        self._ended.add(transaction_id)
        await self._after("abort")

    async def get_transaction_state(self, transaction_id):
        return None


class World:
    """Processes on an in-memory network. Their logs survive a restart.

    The process ``own`` serves ``registry``. Every other one is a ``TransactionNode`` with the actor type of its name.
    """

    def __init__(self, tasks):
        self.tasks = tasks
        self.network = MemoryNetwork(tasks)
        self.resolver = Resolver()
        self.registry = ParticipantRegistry()
        self.account = Account()
        self.nodes = {}
        self._logs = {}
        self._running = {}

    async def start(self, name, *, settings=None, resolver=None, actor_type=None, **options):
        """Start a process, and return its node. ``options`` are those of ``TransactionNode``."""
        log, votes = self._logs.setdefault(name, (MemoryLog(), MemoryVoteLog()))
        options = {"log": log, "votes": votes} | options
        await self.tasks.start(self._run, name, settings, resolver or self.resolver, actor_type or name, options)
        return self.nodes.get(name)

    def pool(self, config=None):
        return orbit.ConnectionPool(config, connector=self.network.connect)

    async def _run(self, name, settings, resolver, actor_type, options, *, task_status):
        stop, ended = self._running[name] = anyio.Event(), anyio.Event()
        node_id = orbit.NodeId(name)
        async with AsyncExitStack() as stack:
            stack.callback(ended.set)
            if name == "own":
                service = TransactionService(node_id, self.registry)
            else:
                pool = await stack.enter_async_context(self.pool(options.pop("transport", None)))
                node = self.nodes[name] = TransactionNode(node_id, resolver, pool=pool, **memory_logs(**options))
                node.register(actor_type, self.account)
                await stack.enter_async_context(node)
                service = node.service
            server = await stack.enter_async_context(Server([service], settings=settings))
            self.network.serve(f"{name}:1", server.serve_stream)
            self.network.down.discard(f"{name}:1")
            task_status.started()
            await stop.wait()
            self.network.down.add(f"{name}:1")
            server.close()

    async def stop(self, name):
        stop, ended = self._running.pop(name)
        stop.set()
        await ended.wait()

    async def restart(self, name, *, downtime=0.0, **options):
        await self.stop(name)
        await anyio.sleep(downtime)
        return await self.start(name, **options)

    async def close(self):
        for name in list(self._running):
            await self.stop(name)
        await self.network.close()

    def balance(self, reference):
        return self.nodes[reference.addressable_type].state(reference)

    def in_doubt(self):
        return sum(node.participants.in_doubt for node in self.nodes.values())


@asynccontextmanager
async def running(*names):
    """Yield a :class:`World` with these processes. Use it on virtual time."""
    async with anyio.create_task_group() as tasks:
        world = World(tasks)
        try:
            with anyio.fail_after(100_000):
                for name in names:
                    await world.start(name)
                yield world
        finally:
            with anyio.CancelScope(shield=True):
                await world.close()
            tasks.cancel_scope.cancel()


@asynccontextmanager
async def coordinating(world, wrap):
    """Run the node ``app`` from its parts, and yield its coordinator. That sends with ``wrap(the node's sender)``."""
    async with world.pool() as pool, orbit.GrpcTransactionMessageSender(APP, world.resolver, pool=pool) as sender:
        coordinator = TransactionCoordinator(APP, wrap(sender), log=MemoryLog())
        service = TransactionService(
            APP, ParticipantRegistry(), coordinator=coordinator, sender=sender, resolver=world.resolver
        )
        async with coordinator, Server([service]) as server:
            world.network.serve("app:1", server.serve_stream)
            yield coordinator


def prepare_of(changes, *, timeout=30.0):
    """Return the Prepare of a new manual transaction that adds an amount to each actor."""
    operations = [orbit.TransactionOperation(str(each), each, "add", amount) for each, amount in changes.items()]
    return orbit.Prepare(orbit.TransactionId.new(APP), operations, timeout=timeout)


def is_yes(reply):
    return isinstance(reply, orbit.Vote) and reply.vote.kind is VoteKind.YES


async def run_transaction(node, changes, *, begun=lambda transaction_id: None, timeout=None):
    """Add an amount to each actor through the node's coordinator, and return the transaction's ID."""
    async with node.coordinator.transaction(timeout=timeout) as transaction:
        begun(transaction.id)
        for each, amount in changes.items():
            await transaction.add_operation(each, "add", amount)
    return transaction.id


async def under_anyio_scope(operation, arm):
    """Await ``operation()``, and pass ``arm`` a function that cancels it. Return whether it ended by that."""
    with anyio.CancelScope() as scope:
        arm(scope.cancel)
        await operation()
    return scope.cancelled_caught


async def under_native_scope(operation, arm):
    """Do the same with ``trio.CancelScope`` or ``asyncio.timeout()``."""
    if sniffio.current_async_library() == "trio":
        import trio

        with trio.CancelScope() as scope:
            arm(scope.cancel)
            await operation()
        return scope.cancelled_caught
    try:
        async with asyncio.timeout(None) as limit:
            arm(lambda: limit.reschedule(0))
            await operation()
    except TimeoutError:
        if not limit.expired():
            raise
        return True
    assert not limit.expired(), "the cancellation was swallowed"
    return False
