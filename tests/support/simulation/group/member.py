"""A simulated host that runs an ``EmbeddedNode``, across restarts."""

from __future__ import annotations

from contextlib import suppress
from dataclasses import replace
from functools import partial

import anyio

from orbit_net.errors import OrbitError, StateMachineFailed, StorageError
from orbit_net.model import NodeId
from orbit_net.node import EmbeddedNode
from support.simulation.group.machines import DATA
from support.simulation.group.program import Account, Journal, Past, Tally
from support.simulation.violation import InvariantViolation

__all__ = ["RAFT", "Member"]

RAFT = replace(EmbeddedNode.DEFAULT_RAFT, election_timeout=(0.5, 1.0), heartbeat_interval=0.15, tick=0.05)
"""Fewer ticks and heartbeats leave more of the CPU time to transactions."""


class Member:
    """A node. ``node`` and ``journal`` belong to its current process, and ``node`` is None until that has opened."""

    def __init__(self, cluster, name, *, is_voter):
        self.name = name
        self.host = cluster.world.host(name)
        self.address = f"{name}:1"
        self.is_voter = is_voter
        self.keeps_disk = name in cluster.variant.hosts.values()
        """Whether it hosts actors, whose states no other disk has."""
        self.is_whole = False
        """Whether it has been ready since it has got its disk."""
        self.is_gone = False
        self.edition = 0
        """The version of the program in its next process, which decides the initial states."""
        self.past = Past()
        self.node = self.journal = None
        self._has_caught_up = False
        self._cluster = cluster

    @property
    def is_open(self):
        return self.host.up and self.node is not None

    @property
    def is_ready(self):
        return self.is_open and self._has_caught_up

    def boot(self):
        self.node, self._has_caught_up = None, False
        if not (self.is_gone or self._cluster.is_stopped):
            self.host.boot(self._live)

    def wipe(self):
        """Give the stopped node an empty disk."""
        self.host.disk.wipe()
        self.is_whole, self.past = False, Past()

    def _build(self):
        cluster, variant = self._cluster, self._cluster.variant
        on_apply = partial(cluster.ambush, self)
        participants = {each: Account(on_apply) for each, host in variant.hosts.items() if host == self.name}
        if self.is_voter:
            participants |= {"Account": Account(on_apply), "Tally": Tally(self.edition, on_apply)}
            self.journal = Journal(self.edition, self.past, on_apply)
        return EmbeddedNode(
            self.name,
            {name: each.address for name, each in cluster.members.items() if name not in cluster.dropped},
            data=DATA,
            participants=participants,
            hosts=variant.hosts,
            voters=[each.name for each in cluster.voters],
            state_machine=self.journal,
            insecure=True,
            raft=replace(RAFT, snapshot_threshold=variant.snapshot_threshold),
        )

    async def _live(self):
        life = self.host.lives
        try:
            async with self._build() as self.node:
                await self.node.wait_ready()
                self.is_whole, self._has_caught_up = True, True
                await anyio.sleep_forever()
        except Exception as error:  # noqa: BLE001 - only a disk fault or unreadable commands may end it
            if self.host.up and self.host.lives == life:  # otherwise this is the cleanup of a killed process
                self._cluster.world.after(0, self._ended, error)

    def _ended(self, error):
        disk = self.host.disk
        if isinstance(error, StateMachineFailed) and self.past.unreadable:
            self._cluster.world.say(f"{self.name} is rolled back")
            self._cluster.rollbacks += 1
            self.past.unreadable = frozenset()
            self._cluster.faults.kill(self.host)
            return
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
