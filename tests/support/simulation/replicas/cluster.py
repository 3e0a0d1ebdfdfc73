"""Three replicas of a coordinator that freeze, die and lose responses, and three nodes with databases of their own."""

from __future__ import annotations

from contextlib import suppress
from copy import deepcopy
from random import Random

import anyio

from orbit_net._transports.transactions.coordinating.coordinator import CoordinatorView
from orbit_net._transports.transactions.replicas.coordinator import CoordinatorReplica
from orbit_net._transports.transactions.serving.authorization import TransactionGate
from orbit_net._transports.transactions.transport import coordinator_of
from orbit_net.directory import StaticNodeResolver
from orbit_net.errors import ConfigurationError, StorageError, TransactionAborted, TransactionError
from orbit_net.model import NodeCapabilities, NodeId, NodeInfo
from orbit_net.transactions import (
    GrpcTransactionMessageSender,
    ParticipantRegistry,
    TransactionConfig,
    TransactionService,
)
from support.simulation.faults import Faults
from support.simulation.network import Conditions
from support.simulation.replicas.database import Connection, Database
from support.simulation.runs import annotate_failure
from support.simulation.transactions.accounts import account
from support.simulation.transactions.calls import Calls
from support.simulation.transactions.own_participants import Table
from support.simulation.transactions.variant import Variant
from support.simulation.violation import InvariantViolation
from support.simulation.world import World

SHOP = NodeId("shop")
_REPLICAS = ("r1", "r2", "r3")
_PARTICIPANTS = "abc"
_CALM = 60.0
"""Seconds after the last fault in which everything has to be over."""


class _SharedAddress(Calls):
    """Each call to the coordinator reaches any replica, whether that runs or not."""

    async def attempt(self, target, method, message):
        if target == SHOP.key:
            target = self.host.world.random.choice(_REPLICAS)
        return await super().attempt(target, method, message)


def _sender(node_id, resolver, pool):
    async def ask_replicas(node, message):  # there are no connections to replace
        return await sender.send_message(coordinator_of(node), message, node=node, timeout=1)

    sender = GrpcTransactionMessageSender(node_id, resolver, pool=pool)
    sender._messenger._ask_replicas = ask_replicas
    return sender


class _Cluster:
    def __init__(self, world):
        self.world = world
        self.is_faulty = True
        self.variant = Variant(
            network=Conditions(loss=world.random.choice([0.0, 0.05]), repeat=0.05, spread=0.05),
            transactions=TransactionConfig(timeout=world.random.choice([4.0, 30.0]), resend_max=4.0),
        )
        self.database = Database(world)
        self.tables = {name: [Table(self, account(name, number)) for number in range(8)] for name in _PARTICIPANTS}
        infos = [NodeInfo(NodeId(name), name, 1, NodeCapabilities((f"Account-{name}",))) for name in _PARTICIPANTS]
        self.resolver = StaticNodeResolver([NodeInfo(SHOP, SHOP.key, 1), *infos])
        self.services = {}
        self.stops = {}
        self.begun = {}
        self.reported = {}
        """For each transaction: whether it has committed, as its client or any replica has reported."""

    def boot(self, host):
        self.stops.pop(host.name, None)
        host.boot(self._replica if host.name in _REPLICAS else self._participant, host)

    def _serve(self, host, node, calls, sender, **parts):
        service = TransactionService(node, sender=sender, clock=anyio.current_time, **parts)
        service.gate = TransactionGate(node, self.resolver, sender=sender, clock=anyio.current_time)
        self.services[host.name] = service
        calls.serve(service)
        return service

    async def _participant(self, host):
        node, tables, registry = NodeId(host.name), self.tables[host.name], ParticipantRegistry()
        for table in tables:
            registry.add(table.actor, table)
        calls = _SharedAddress(host, self.variant.transport, lambda message: None, old=False)
        service = self._serve(host, node, calls, _sender(node, self.resolver, pool=calls), participants=registry)
        try:
            async with service.recovering(lambda: sorted(name for table in tables for name in table.held)):
                await anyio.sleep_forever()
        except Exception:
            if host.up:
                raise

    async def _replica(self, host):
        calls = _SharedAddress(host, self.variant.transport, lambda message: None, old=False)
        sender, random = _sender(SHOP, self.resolver, pool=calls), Random(self.world.random.random())
        while host.up:  # a supervisor starts it again after a stop
            log = Connection(self.database, host)
            replica = CoordinatorReplica(SHOP, sender, log, config=self.variant.transactions, random=random)
            coordinator = CoordinatorView(replica)
            try:
                async with coordinator:
                    self._serve(host, SHOP, calls, sender, coordinator=coordinator)
                    with anyio.CancelScope() as self.stops[host.name]:
                        await self._work(host, coordinator, random)
                    calls.serve(None)
            except StorageError:
                await anyio.sleep(1)
            except Exception:
                if host.up:
                    raise

    async def _work(self, host, coordinator, random):
        while self.is_faulty:
            host.spawn(self._transact, host, coordinator)
            if self.begun:
                host.spawn(self._query, host, coordinator, random.choice(list(self.begun)[-20:]))
            await anyio.sleep(random.expovariate(1.5))
        await anyio.sleep_forever()

    async def _transact(self, host, coordinator):
        random = self.world.random
        tables = [random.choice(self.tables[name]) for name in random.sample(_PARTICIPANTS, 2)]
        with suppress(TransactionError, ConfigurationError):  # in doubt, or stopped
            try:
                async with coordinator.transaction() as transaction:
                    self.begun[transaction.id] = tables
                    for table in tables:
                        await transaction.add_operation(table.actor, "change")
                self._report(host, transaction.id, True)
            except TransactionAborted:
                self._report(host, transaction.id, False)

    async def _query(self, host, coordinator, identity):
        with suppress(TransactionError, ConfigurationError):
            kind = (await coordinator.get_transaction_state(identity)).kind
            if kind.commits or kind.aborts:
                self._report(host, identity, kind.commits)

    def _report(self, host, identity, has_committed):
        if host.up:  # a killed process reports no outcome
            self.reported.setdefault(identity, set()).add(has_committed)

    def freeze(self):
        host = self.world.hosts[self.world.random.choice(_REPLICAS)]
        self.world.say(f"{host.name} freezes")
        host.pause(self.world.random.uniform(4, 20))

    def stop(self):
        name = self.world.random.choice(_REPLICAS)
        if name in self.stops:
            self.world.say(f"{name} stops")
            self.world.hosts[name].call(self.stops.pop(name).cancel)

    def interrupt_database(self):
        self.world.say("the database is down")
        self.database.is_down = True
        self.world.after(self.world.random.uniform(0, 8), setattr, self.database, "is_down", False)

    def check(self):
        for identity, tables in self.begun.items():
            outcomes = {identity.to_name(table.actor) in table.committed for table in tables}
            if len(outcomes | self.reported.get(identity, set())) > 1:
                raise InvariantViolation(f"the participants and the replicas disagree on {identity}")
        left = [name for tables in self.tables.values() for table in tables for name in table.held]
        left += [row for row in self.database.tables.decisions.values() if not row.finished]
        for name in _REPLICAS:
            coordinator = self.services[name].coordinator
            if coordinator.under_way or not coordinator.serving:
                left.append(coordinator)
        if left:
            raise InvariantViolation(f"unfinished after {_CALM:g} s without faults: {left}")

    def rewind(self):
        """Restore an older copy of the log, which every replica must notice."""
        copy = deepcopy(self.database.tables)
        self.world.run(self.world.now + 2)
        self.database.tables = copy
        self.world.run(self.world.now + 3)
        if any(self.services[name].coordinator.failure is None for name in _REPLICAS):
            raise InvariantViolation("a replica goes on although its log has lost writes")


def simulate_replicas(seed, transactions=150):
    """Simulate one seed, and return what was reported of each transaction. Raises :class:`InvariantViolation`."""
    with World(seed) as world, annotate_failure(world, f"replay: make sim-replicas SEED={seed} RUNS=1"):
        cluster = _Cluster(world)
        world.network.conditions = cluster.variant.network
        for name in (*_REPLICAS, *_PARTICIPANTS):
            cluster.boot(world.host(name))
        faults = Faults(world, 4.0, cluster.boot)
        faults.kinds = (faults.crash, faults.kill, faults.pause, faults.split, faults.heal, faults.heal, faults.drift)
        faults.kinds += (cluster.freeze, cluster.stop, cluster.interrupt_database)
        world.run(when=lambda: len(cluster.begun) >= transactions or cluster.database.tables.is_rewound)
        cluster.is_faulty = cluster.database.is_faulty = False
        faults.end()
        world.run(world.now + _CALM)
        cluster.check()
        cluster.rewind()
        return [outcome for outcomes in cluster.reported.values() for outcome in outcomes]
