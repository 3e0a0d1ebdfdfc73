"""A simulated cluster of transaction nodes, with clients and fault injection."""

from __future__ import annotations

from dataclasses import replace
from functools import partial

from orbit_net.directory import StaticNodeResolver
from orbit_net.errors import StorageError, TransactionError
from orbit_net.model import NodeCapabilities, NodeId, NodeInfo
from support.simulation.faults import Faults
from support.simulation.network import Conditions
from support.simulation.transactions.accounts import account
from support.simulation.transactions.clients import Clients
from support.simulation.transactions.faults import TransactionFaults
from support.simulation.transactions.ledger import Ledger
from support.simulation.transactions.member import Member
from support.simulation.transactions.variant import Variant
from support.simulation.violation import InvariantViolation
from support.simulation.world import World

__all__ = ["Bank", "resolver_of"]

_CALM = 40.0
"""Seconds after the last fault in which everything has to be over: several times what any timer waits."""
_BUSY = 1_000
"""Turns of event loops in a calm second: with more, messages breed messages."""
_CALM_NETWORK = Conditions(spread=0.003)
"""Two messages may still overtake each other."""
_CROWD = 3
"""Transactions of each node that want the same two accounts at one moment."""
_TURNS = 0.45
"""Seconds in which most of them commit: less than they would wait for one that does nothing."""


def resolver_of(hosted):
    """Return a resolver for nodes that each host the accounts which are named after ``hosted[node]``."""
    return StaticNodeResolver(
        [NodeInfo(NodeId(name), name, 1, NodeCapabilities((f"Account-{kind}",))) for name, kind in hosted.items()]
    )


def _variant_of(seed, random):
    """Return a random variant. Every second seed has streams, and every eighth also a program's own resolver."""
    return replace(Variant.of(random), exchanges=seed % 2 == 0, own_resolver=seed % 8 == 6)


class Bank:
    """A context manager for the nodes, clients and fault injector of one run."""

    def __init__(self, seed, variant=None):
        self.world = world = World(seed)
        self.variant = variant = variant or _variant_of(seed, world.random)
        world.network.conditions = variant.network
        names = "abcdefg"[: variant.nodes]
        self.resolver = resolver_of(dict(zip(names, names, strict=True)))
        self.accounts = [account(name, number) for name in names for number in range(variant.accounts)]
        self.ledger = Ledger(self.accounts)
        self.troubles = TransactionFaults(self)
        self.has_faults = True
        self.stopped = set()
        """The names of the nodes whose automatic restart is turned off."""
        self.members = {}
        for place, name in enumerate(names):
            member = self.members[name] = Member(self, world.host(name), old=place < variant.old)
            member.boot()
        self.start_load()
        world.after(2.0, self._operate)

    def __enter__(self):
        return self

    def __exit__(self, *_):
        self.world.__exit__()

    def start_load(self):
        """Start clients and faults, which last until the end of :meth:`run`."""
        self.has_faults = True
        self.world.network.conditions = self.variant.network
        self.clients = Clients(self, self.variant.pace)
        self.faults = Faults(self.world, self.variant.trouble, self.boot)
        self.faults.kinds += self.troubles.kinds

    def run(self, transactions):
        """Run transactions under faults, then check convergence. Raises :class:`InvariantViolation`."""
        world = self.world
        world.run(when=lambda: self.clients.begun >= transactions)
        self.clients.end()
        self.troubles.end()
        self.faults.end()
        self.has_faults = False
        world.network.conditions = _CALM_NETWORK
        self.settle()
        self._try_all()
        self._crowd()

    def settle(self):
        """Let time pass, and check that everything has finished and that the balances are right."""
        self._calm(_CALM)
        self.clients.check()
        if left := [idle for member in self.members.values() if (idle := member.idle())]:
            raise InvariantViolation(f"unfinished after {_CALM:g} s without faults: {left}")
        self._close()

    def _calm(self, seconds):
        until = self.world.now + seconds
        self.world.run(until, turns=seconds * _BUSY)
        if self.world.now < until:
            raise InvariantViolation(f"livelock: over {seconds * _BUSY:g} iterations in {seconds:g} s without faults")

    def _close(self):
        members = self.members.values()
        self.ledger.close({actor: member.participants.state(actor) for member in members for actor in member.accounts})

    def _try_all(self):
        """Check that no lock is left: each node can read all accounts atomically, and write."""
        committed = self.clients.committed + self.clients.snapshots
        for member in self.members.values():
            for kind in (self.clients.snapshot, self.clients.touch):
                member.host.spawn(self.clients.run, member, kind)
                self._calm(3.0)
                committed += 1
        if self.clients.committed + self.clients.snapshots != committed:
            raise InvariantViolation("new transactions do not commit after the faults ended")

    def _crowd(self):
        """Check that contending transactions all commit, and most of them promptly."""
        crowd = _CROWD * len(self.members)
        # Repeated conflicts cause a random backoff of up to half a second, which delays one crowd in a few hundred.
        if all(self._late_of_crowd() > crowd // 3 for _ in range(2)):
            raise InvariantViolation(f"over a third of {crowd} contending transactions did not commit promptly, twice")

    def _late_of_crowd(self):
        """Run a crowd to its end, and return how many of its transactions were late."""
        clients, members = self.clients, self.members.values()
        touch = partial(clients.touch, accounts=(self.accounts[0], self.accounts[-1]))
        committed = clients.committed + _CROWD * len(members)
        for member in members:
            for _ in range(_CROWD):
                member.host.spawn(clients.run, member, touch)
        self.world.run(self.world.now + _TURNS)
        late = committed - clients.committed
        self.world.run(self.world.now + 5.0)
        if committed > clients.committed:
            raise InvariantViolation(f"{committed - clients.committed} contending transactions did not commit")
        return late

    # --- what members ask ------------------------------------------------------------------------

    def boot(self, host):
        """Start the node of a host."""
        if host.name not in self.stopped:
            self.members[host.name].boot()

    def ended(self, member, error):
        """Handle a node's exit. Only a disk fault may make it fail."""
        disk = member.host.disk
        if error is not None and not member.heal(error) and not (isinstance(error, StorageError) and disk.failures):
            self.world.broke(InvariantViolation(f"{member.host.name} has ended with {error!r}"))
        # After a failed sync, cached data looks durable but is not, so reboot the host.
        disk.errors, disk.failures = 0.0, 0
        self.faults.crash(member.host)

    def _operate(self):
        """Resolve stuck in-doubt transactions as an operator would, following the other participants."""
        for member in self.members.values():
            if member.host.up and member.serving:
                for identity in member.participants.in_doubt_transactions:
                    if self.members[identity.coordinator.key].leaves_in_doubt(identity):
                        member.host.spawn(self._resolve, member, identity)
        self.world.after(2.0, self._operate)

    async def _resolve(self, member, identity):
        try:
            await member.participants.resolve(identity, commit=identity in self.ledger.decisions)
        except (TransactionError, StorageError) as error:
            self.world.say(f"{member.host.name} does not end {identity}:", error)
