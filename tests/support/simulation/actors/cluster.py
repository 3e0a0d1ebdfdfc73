"""A simulated cluster of actor nodes, with etcd, clients and fault injection."""

from __future__ import annotations

from orbit_net.client import TransportConfig
from support.simulation.actors.clients import Clients
from support.simulation.actors.convergence import ConvergenceCheck
from support.simulation.actors.database import Database
from support.simulation.actors.etcd import Etcd
from support.simulation.actors.faults import ActorFaults
from support.simulation.actors.ledger import Ledger
from support.simulation.actors.member import Member
from support.simulation.actors.variant import DRIFT, Variant
from support.simulation.clock import Clock
from support.simulation.violation import InvariantViolation
from support.simulation.world import World

__all__ = ["Cluster"]


_REST = 15.0
"""Seconds beside a lease after which all is well: what was stuck in a connection is sent again in ten at the latest."""
_SILENCE = (TransportConfig().keep_alive_interval + TransportConfig().keep_alive_timeout) / (1 - DRIFT)
"""Seconds in which a node must notice a silent peer. The simulated network has no TCP keepalive, which is faster."""


class Cluster:
    """A context manager for the cluster. ``members`` has the actor hosts and the client-only node ``z``."""

    member_class, clients_class, faults_class = Member, Clients, ActorFaults
    provokes_stale_claims = True
    """Whether a run has calls through gateways, and the fault ``churn``."""

    def __init__(self, seed, variant=None, *, static=False, linearizable=False):
        self.world = world = World(seed)
        self.linearizable = linearizable
        if linearizable:
            self.provokes_stale_claims = False
        self.variant = variant = variant or Variant.of(world.random, static=static, gateways=self.provokes_stale_claims)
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
        self.troubles = self.faults_class(self)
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
        self.members.get(host.name, self.etcd).boot()

    def ended(self, member):
        """Restart a node that has shut down."""
        self.troubles.kill(member.host)

    def run(self, seconds):
        """Inject faults for the given time, then check convergence. Raises :class:`InvariantViolation`."""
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
        self.wait_for_keepalives()
        self.calm = True
        self._check()

    def wait_for_keepalives(self):
        """Wait until no node has a connection from before a peer's power loss. A call on it rightly fails."""
        world = self.world
        deadline = world.now + _SILENCE
        while half_open := self._half_open_between_nodes():
            if world.now > deadline:
                raise InvariantViolation(f"after {_SILENCE:.0f} s, no keepalive has closed {half_open}")
            world.run(world.now + 1.0)

    def _half_open_between_nodes(self):
        """Return the connections that get PINGs. A server, and an idle client of etcd, rely on TCP keepalive."""
        clients = [stream for stream in self.world.network.streams if stream.is_client]
        return [stream for stream in clients if stream.is_half_open and stream.peer.host.name in self.members]

    def _check(self):
        ConvergenceCheck(self).check()
