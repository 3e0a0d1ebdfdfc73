"""Nodes of actors, their etcd and their clients in a world of bad luck."""

from __future__ import annotations

from support.simulation.actors.clients import Clients
from support.simulation.actors.convergence import Calm
from support.simulation.actors.database import Database
from support.simulation.actors.etcd import Etcd
from support.simulation.actors.faults import Troubles
from support.simulation.actors.ledger import Ledger
from support.simulation.actors.member import Member
from support.simulation.actors.variant import Variant
from support.simulation.clock import Clock
from support.simulation.world import World

__all__ = ["Cluster"]


_REST = 15.0
"""Seconds beside a lease after which all is well: what was stuck in a connection is sent again in ten at the latest."""


class Cluster:
    """``members`` by name: those that host actors, and ``z``, which only asks. A context manager, as its world is."""

    member_class, clients_class, troubles_class = Member, Clients, Troubles

    def __init__(self, seed, variant=None, *, static=False):
        self.world = world = World(seed)
        self.variant = variant = variant or Variant.of(world.random, static=static)
        world.network.conditions = variant.network
        self.calm = False
        self._set_up_storage()
        self.etcd = None
        if not variant.static:
            self.etcd = Etcd(self._host("etcd", 1 + variant.drift))
            self.etcd.boot()
        names = [*"abcdefg"[: variant.nodes], "z"]
        self.members = {
            name: self.member_class(self, self._host(name, 1 - variant.drift), hosts=name != "z") for name in names
        }
        for member in self.members.values():
            member.boot()
        self.clients = self.clients_class(self, 0.1)
        self.troubles = self.troubles_class(self)
        world.watch = self.troubles.look

    def _set_up_storage(self):
        self.ledger = Ledger(self)
        self.database = Database(self.world, self.ledger.check_kept)

    def _host(self, name, rate=1.0):
        return self.world.host(name, clock=Clock(self.world.random.uniform(0, 1e6), rate))

    def __enter__(self):
        return self

    def __exit__(self, *_):
        self.world.__exit__()

    def boot(self, host):
        """Start what runs on a host."""
        self.members.get(host.name, self.etcd).boot()

    def ended(self, member):
        """A node has left its block: it is started again."""
        self.troubles.kill(member.host)

    def run(self, seconds):
        """Let things happen for so many seconds, then let them calm down; raises :class:`Broken`."""
        world = self.world
        world.run(world.now + seconds)
        self.clients.end()
        self.troubles.end()
        self.database.slow = 0.0
        world.run(world.now + self.variant.etcd.lease + _REST)
        if down := [host for host in world.hosts.values() if not host.up]:  # a slow drain has outlasted the faults
            for host in down:
                self.troubles.revive(host)
            world.run(world.now + _REST)
        self.calm = True
        self._check()

    def _check(self):
        Calm(self).check()
