"""A simulated host that runs an ``EmbeddedNode``, across restarts."""

from __future__ import annotations

from contextlib import suppress
from functools import partial

import anyio

from orbit_net.errors import OrbitError, StorageError
from orbit_net.model import NodeId
from orbit_net.node import EmbeddedNode
from support.simulation.group.machines import DATA
from support.simulation.group.program import Account, Journal
from support.simulation.violation import InvariantViolation

__all__ = ["Member"]


class Member:
    """A node. ``node`` and ``journal`` belong to its current process, and ``node`` is None until that has opened."""

    def __init__(self, cluster, name):
        self.name = name
        self.host = cluster.world.host(name)
        self.is_voter = name in cluster.variant.voters
        self.keeps_disk = name in cluster.variant.hosts.values()
        """Whether it hosts actors, whose states no other disk has."""
        self.is_whole = False
        """Whether it has been ready since it has got its disk."""
        self.is_gone = False
        self.node = self.journal = None
        self._cluster = cluster

    @property
    def is_open(self):
        return self.host.up and self.node is not None

    def boot(self):
        self.node = None
        if not self.is_gone:
            self.host.boot(self._live)

    def _build(self):
        variant = self._cluster.variant
        types = [*["Account"] * self.is_voter, *(each for each, host in variant.hosts.items() if host == self.name)]
        self.journal = Journal() if self.is_voter else None
        return EmbeddedNode(
            self.name,
            {name: f"{name}:1" for name in variant.names},
            data=DATA,
            participants=dict.fromkeys(types, Account(partial(self._cluster.ambush, self))),
            hosts=variant.hosts,
            voters=list(variant.voters),
            state_machine=self.journal,
            insecure=True,
        )

    async def _live(self):
        life = self.host.lives
        try:
            async with self._build() as self.node:
                await self.node.wait_ready()
                self.is_whole = True
                await anyio.sleep_forever()
        except Exception as error:  # noqa: BLE001 - only a disk fault may end it
            if self.host.up and self.host.lives == life:  # otherwise this is the cleanup of a killed process
                self._cluster.world.after(0, self._ended, error)

    def _ended(self, error):
        disk = self.host.disk
        if not (isinstance(error, StorageError) and disk.failures):
            raise InvariantViolation(f"{self.name} has ended with {error!r}") from error
        disk.errors, disk.failures = 0.0, 0
        self._cluster.faults.crash(self.host)  # after a failed sync, cached data is not durable

    async def hand_over(self, target=None):
        """Transfer the leadership, if the node still has it."""
        with suppress(OrbitError):
            await self.node.raft.transfer_leadership(target and NodeId(target))

    def unfinished(self):
        """Return the node's locks and transactions."""
        if not self.is_open:
            return [f"{self.name} is not open"]
        transactions = self.node.transactions
        left = [*transactions.service.in_doubt_transactions, *transactions.coordinator.refused_commits]
        return left + [f"{self.name} coordinates"] * transactions.coordinator.under_way
