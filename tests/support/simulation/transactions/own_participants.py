"""A simulated cluster whose participants keep their state in databases of their own, and bugs that it must detect."""

from __future__ import annotations

from contextlib import AsyncExitStack, suppress
from pathlib import Path
from random import Random

import anyio

from orbit_net._base.aio.tasks import TaskOwner
from orbit_net._transports.transactions.serving.authorization import TransactionGate
from orbit_net._transports.transactions.serving.branches import Branches
from orbit_net._transports.transactions.serving.recovery import Recovery
from orbit_net.directory import StaticNodeResolver
from orbit_net.errors import TransactionAborted, TransactionInDoubt, TransactionRefused
from orbit_net.model import NodeCapabilities, NodeId, NodeInfo
from orbit_net.transactions import (
    DiskLog,
    GrpcTransactionMessageSender,
    ParticipantRegistry,
    TransactionCoordinator,
    TransactionId,
    TransactionService,
    TransactionVote,
)
from support.mutation import Bug
from support.simulation.faults import Faults
from support.simulation.runs import annotate_failure
from support.simulation.transactions.accounts import account
from support.simulation.transactions.calls import Calls
from support.simulation.transactions.variant import Variant
from support.simulation.violation import InvariantViolation
from support.simulation.world import World

__all__ = ["OWN_BUGS", "Table", "simulate_own"]

_NAMES = "abc"
_PLAIN = "d"
_CALM = 150.0
"""Seconds after the last fault in which everything has to be over. A message may be 100 s late."""

OWN_BUGS = {
    "a scan adds nothing": Bug(Branches, "end_scan", "in found.items()", "in ()"),
    "the database is scanned only at the start": Bug(Recovery, "_keep_scanning", "await self._scan(prepared)", "pass"),
    "nobody queries": Bug(Recovery, "_recover", "await self._query(identity)", "None"),
    "silence is an abort": Bug(Recovery, "_recover", "None if state is None", "Abort(identity) if state is None"),
    "each response is a commit": Bug(Recovery, "_recover", "decision_of(identity, state)", "Commit(identity)"),
    "a stored name lacks the log": Bug(TransactionId, "to_name", "self.log_id, self.number", "0, 0"),
    "the service repeats an abort during another transaction": Bug(
        Recovery, "_execute", "needs_gap = branch.may_be_finished", "needs_gap = False"
    ),
    "a resent Abort runs during another transaction": Bug(
        Recovery, "_check_resent_abort", "if obstacles:", "if False:"
    ),
    "a resent Abort that has succeeded runs during a prepare": Bug(
        Recovery, "_check_resent_abort", "not branch.was_executed", "True", seed=326
    ),
}


class Table:
    """A participant whose database outlives its process. A statement may fail, lose its reply, or run much later."""

    def __init__(self, cluster, actor):
        self._cluster = cluster
        self.actor = actor
        self.held = set()
        self.committed = set()

    async def run(self, statement):
        world = self._cluster.world
        fault = world.random.random() if self._cluster.is_faulty else 1.0
        if fault < 0.03:
            world.after(world.random.uniform(0, 8), statement)
        await anyio.sleep(world.random.choice([0.001] * 20 + [1.5]))
        if fault < 0.06:
            raise ConnectionError("no connection")
        result = statement()
        await anyio.sleep(0.001)
        if fault < 0.09:
            raise ConnectionError("the reply is lost")
        return result

    async def prepare(self, transaction_id, operations, timeout):
        name = transaction_id.to_name(self.actor)
        await self.run(lambda: self.held.update({name} - self.committed))
        return TransactionVote.yes()

    async def commit(self, transaction_id):
        name = transaction_id.to_name(self.actor)

        def statement():
            self.committed |= self.held & {name}
            self.held.discard(name)

        await self.run(statement)

    async def abort(self, transaction_id, reason):
        await self.run(lambda: self.held.discard(transaction_id.to_name(self.actor)))

    async def get_transaction_state(self, transaction_id):
        return None


class _Connection:
    """A participant with one open transaction at most, which does not use ``recovering()``.

    Its first ``abort`` of a transaction checks the ID, since an Abort may come without a Prepare. A repeated one rolls
    back whatever is open, and raises if nothing is.
    """

    def __init__(self, cluster, actor):
        self._cluster = cluster
        self.actor = actor
        self.held = set()
        self.committed = set()
        self._aborted = set()

    async def prepare(self, transaction_id, operations, timeout):
        name, random = transaction_id.to_name(self.actor), self._cluster.world.random
        if name in self.committed:
            return TransactionVote.yes()
        if self.held - {name}:
            return TransactionVote.no("busy", retryable=True)
        is_repeated, self.held = name in self.held, {name}
        if self._cluster.is_faulty and not is_repeated and random.random() < 0.1:
            self.held = set()
            raise ValueError("an invalid operation")
        with anyio.CancelScope(shield=True):
            await anyio.sleep(random.choice([0.001] * 5 + [0.5, 4.0]))
        return TransactionVote.yes()

    async def commit(self, transaction_id):
        name = transaction_id.to_name(self.actor)
        self.committed |= self.held & {name}
        self.held.discard(name)

    async def abort(self, transaction_id, reason):
        name = transaction_id.to_name(self.actor)
        undone = set(self.held) if name in self._aborted else self.held & {name}
        self._aborted.add(name)
        self.held -= undone
        if not undone and self._cluster.is_faulty:
            raise RuntimeError("no transaction is active")


class _Cluster:
    """Nodes that each have a coordinator and several tables, and a node with single connections that never restarts."""

    def __init__(self, world):
        self.world = world
        self.is_faulty = True
        self.variant = Variant.of(world.random)
        self.tables = {name: [Table(self, account(name, number)) for number in range(4)] for name in _NAMES}
        self.tables[_PLAIN] = [_Connection(self, account(_PLAIN, number)) for number in range(2)]
        self.resolver = StaticNodeResolver(
            [NodeInfo(NodeId(name), name, 1, NodeCapabilities((f"Account-{name}",))) for name in self.tables]
        )
        self.services = {}
        self.begun = {}
        self.reported = {}
        """Whether each transaction has committed, if its client has learned that."""

    def boot(self, host):
        host.boot(self._live, host)

    async def _live(self, host):
        node, tables, random = NodeId(host.name), self.tables[host.name], Random(self.world.random.random())
        calls = Calls(host, self.variant.transport, lambda message: None, old=False)
        sender = GrpcTransactionMessageSender(node, self.resolver, pool=calls)
        log = DiskLog(Path("/decisions"), files=host.disk, random=random)
        coordinator = TransactionCoordinator(node, sender, log=log, config=self.variant.transactions, random=random)
        registry = ParticipantRegistry()
        for table in tables:
            registry.add(table.actor, table)
        service = TransactionService(node, registry, coordinator=coordinator, sender=sender, clock=anyio.current_time)
        service.gate = TransactionGate(node, self.resolver, sender=sender, clock=anyio.current_time)
        self.services[host.name] = service

        async def prepared():
            return await tables[0].run(lambda: sorted(name for table in tables for name in table.held))

        try:
            async with AsyncExitStack() as stack:
                await stack.enter_async_context(coordinator)
                if host.name == _PLAIN:
                    service._accept_server_tasks(await stack.enter_async_context(TaskOwner("a server")))
                else:
                    await stack.enter_async_context(service.recovering(prepared))
                calls.serve(service)
                while self.is_faulty:
                    host.spawn(self._transact, host, coordinator)
                    await anyio.sleep(random.expovariate(1.0))
                await anyio.sleep_forever()
        except Exception:
            if host.up:
                raise

    async def _transact(self, host, coordinator):
        random = self.world.random
        tables = [random.choice(self.tables[name]) for name in random.sample(list(self.tables), 2)]
        with suppress(TransactionInDoubt, TransactionRefused):
            try:
                async with coordinator.transaction() as transaction:
                    self.begun[transaction.id] = tables
                    for table in tables:
                        await transaction.add_operation(table.actor, "change")
                self.reported[transaction.id] = True
            except TransactionAborted:
                if host.up:  # a killed process reports no outcome
                    self.reported[transaction.id] = False

    def check(self):
        for identity, tables in self.begun.items():
            outcomes = {identity.to_name(table.actor) in table.committed for table in tables}
            if identity in self.reported:
                outcomes.add(self.reported[identity])
            if len(outcomes) > 1:
                raise InvariantViolation(f"the participants and the client of {identity} disagree")
        for name, service in self.services.items():
            held = [table.held for table in self.tables[name] if table.held]
            if held or service.in_doubt_transactions or service.coordinator.under_way:
                left = f"{service.coordinator!r}, prepared {held}, in doubt {service.in_doubt_transactions}"
                raise InvariantViolation(f"unfinished after {_CALM:g} s without faults: {left}")


def simulate_own(seed, transactions=80):
    """Simulate one seed, and return whether each transaction has committed. Raises :class:`InvariantViolation`."""
    with World(seed) as world, annotate_failure(world, f"replay: make sim-tx SEED={seed} RUNS=1"):
        cluster = _Cluster(world)
        world.network.conditions = cluster.variant.network
        for name in cluster.tables:
            cluster.boot(world.host(name))
        faults = Faults(world, 2.0, cluster.boot)

        def stop():
            how = world.random.choice([faults.crash, faults.kill])
            how(world.hosts[world.random.choice(_NAMES)])

        faults.kinds = (stop, stop, faults.pause, faults.split, faults.heal, faults.heal)
        world.run(when=lambda: len(cluster.begun) >= transactions)
        cluster.is_faulty = False
        faults.end()
        world.run(world.now + _CALM)
        cluster.check()
        return list(cluster.reported.values())
