"""The simulated cluster with durable actors, and its clients."""

from __future__ import annotations

from contextlib import suppress

import anyio

from orbit_net.errors import InvocationFailed, OrbitError, Overloaded, SaveFailed, SaveInDoubt, TransactionAborted
from support.simulation.actors.clients import Clients
from support.simulation.actors.cluster import Cluster
from support.simulation.actors.durable.ledger import Ledger
from support.simulation.actors.durable.store import RemoteStore
from support.simulation.actors.durable.wallet import Wallet
from support.simulation.actors.faults import ActorFaults
from support.simulation.actors.member import Member
from support.simulation.violation import InvariantViolation

__all__ = ["DurableCluster"]

_KINDS = ("write", "keyed", "keyed", "pay", "pay", "pay", "abort", "decline", "relay", "plan", "read", "read", "peek")
_DEFINITE = (InvocationFailed, Overloaded, SaveFailed, TransactionAborted)
"""The errors which promise that nothing has changed."""
_WALLETS = 8


class WalletMember(Member):
    """A node that hosts wallets."""

    types = ("Wallet",)

    def _register(self, node):
        if self.info.capabilities.addressable_types:
            node.store = self.cluster.database
            node.register(Wallet)


class WalletClients(Clients):
    """Reports every outcome to the ledger. A ``keyed`` operation is repeated with its idempotency key."""

    def _ask(self):
        self._next()
        self.ask_somewhere(self._random.choice(_KINDS), self.key(), self._random.choice([0, 0, 0, 0, 0.05, 0.05, 0.5]))

    def key(self):
        """Return the key of a wallet."""
        return str(self._random.randrange(_WALLETS))

    async def _run(self, member, operation, seconds):
        self._world.say(f"{member.host.name}: calls", operation)
        try:
            await self._invoke(member, operation, seconds)
            self.answered += 1
        except OrbitError as error:
            self.failed += 1
            operation.outcome = error
            self._world.say(f"{member.host.name}: {operation.number} fails", error)
            if isinstance(error, _DEFINITE) and operation.kind != "keyed":
                self._cluster.ledger.denied(operation.number, operation.key)
        operation.returned = self._world.now

    async def _invoke(self, member, operation, seconds):
        ledger, kind, key, number = self._cluster.ledger, operation.kind, operation.key, operation.number
        wallet = member.node.actor(
            Wallet, key, timeout=operation.timeout, idempotency_key=str(number) if kind == "keyed" else None
        )
        others = self._random.sample(
            [one for one in map(str, range(_WALLETS)) if one != key], self._random.choice([1, 2])
        )
        match kind:
            case "watch":
                await self._watch(wallet, key, number)
            case "read" | "peek":
                before = ledger.entries.get(key, [])
                ledger.read(key, before, await getattr(wallet, kind)())
            case "pay":
                ledger.acknowledged(number, key, await wallet.pay(number, seconds, others), others)
            case "relay":
                ledger.acknowledged(number, key, await wallet.relay(number, seconds, others[0]), others[:1])
            case "abort":
                await wallet.pay(number, seconds, others, declined=True)
                self._broken(f"{operation} commits although one of its calls failed")
            case "decline":
                await wallet.decline(number, seconds)
            case "plan":
                ledger.acknowledged(number, key, await wallet.plan(number, seconds), ())
            case _:
                for _ in range(2 if kind == "keyed" else 0):
                    try:
                        ledger.acknowledged(number, key, await wallet.deposit(number, seconds), ())
                    except OrbitError:
                        await anyio.sleep(0.1)
                ledger.acknowledged(number, key, await wallet.deposit(number, seconds), ())

    async def _watch(self, wallet, key, number):
        """Read a wallet while a save of its previous activation arrives. Under load, another write would hide that."""
        ledger = self._cluster.ledger
        self._cluster.database.late.add(f"Wallet/{key}")
        with suppress(SaveInDoubt):
            await wallet.deposit(number, 0)
        for _ in range(3):
            before = ledger.entries.get(key, [])
            ledger.read(key, before, await wallet.read())
            await anyio.sleep(0.4)


class StoreFaults(ActorFaults):
    """Adds store outages and the loss of all nodes. Wall clocks step by a second, so that reminders stay due."""

    def __init__(self, cluster):
        super().__init__(cluster)
        self.kinds = (*self.kinds, self.lose_store, self.lose_store, self.kill_all, self.reset, self.reset)

    def step_wall(self):
        self._host().clock.step_wall(self._random.choice([-1, 1]))

    def lose_store(self):
        """Let the store reject all requests for a while."""
        self.world.say("the store is down")
        self._cluster.database.down_until = self.world.now + self._span() / 2

    def kill_all(self):
        for member in self._cluster.members.values():
            if member.host.up:
                self.kill(member.host)


class DurableCluster(Cluster):
    """Nodes with leases that share one store."""

    member_class, clients_class, faults_class = WalletMember, WalletClients, StoreFaults
    provokes_stale_claims = False

    def _set_up_storage(self):
        self.ledger = Ledger(self.world)
        self.database = RemoteStore(self.world, self.ledger.committed)

    def _check(self):
        """After the faults, all reminders have fired, concurrent transfers succeed, and reads see a late save."""
        world, members = self.world, list(self.members.values())
        world.run(world.now + 60, when=lambda: not self.ledger.unfired())
        if unfired := self.ledger.unfired():
            raise InvariantViolation(f"reminders were lost: {unfired}")
        for kind in ("pay", "read", "watch"):
            operations = [
                self.clients.ask(members[key % len(members)], kind, key=str(key), timeout=30.0)
                for key in range(_WALLETS)
            ]
            world.run(world.now + 31, when=lambda all_=operations: all(one.returned is not None for one in all_))
            for one in operations:
                if one.returned is None or one.outcome is not None:
                    raise InvariantViolation(f"after the last fault, {one} fails")

    def count(self):
        """Return the figures of this run."""
        ledger, clients = self.ledger, self.clients
        return {
            "answered": clients.answered,
            "failed": clients.failed,
            "commits": ledger.commits,
            "transactions": ledger.transactions,
            "rejected": self.database.rejected,
            "reminders": ledger.reminders,
        }
