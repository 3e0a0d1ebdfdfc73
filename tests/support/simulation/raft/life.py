"""The whole life of a Raft cluster: founded, changed by an operator, forced from a survivor, and restored.

Forcing and restoring may lose acknowledged writes. So each ends an *era*: the clients' history so far is checked, and
the ledger is rewound to what the new cluster starts with.
"""

from __future__ import annotations

from contextlib import closing
from dataclasses import replace
from pathlib import Path
from random import Random
from tempfile import TemporaryDirectory
from unittest import mock

from orbit_net._orbit_node.node.backup import recovery
from orbit_net.node import NodeConfig, NodeSettings
from orbit_net.raft import DurableStorage, HardState, Membership, Snapshot
from support.forced_logs import force_without_a_snapshot
from support.simulation.raft.cluster import Cluster
from support.simulation.raft.procedures import Procedures
from support.simulation.raft.variant import LIFE

__all__ = ["Life", "variant_of"]

_LOG = Path("/raft")
_DOWNTIME = 6.0
"""Seconds between two eras, in which the old packets arrive and the clients turn to new keys."""
_BUMP = 5
"""Added to the index of a restored or forced snapshot. The ledger has a row for each index, so it is small."""


def variant_of(seed, base=LIFE):
    """Return the variant of a seed: most compact late or never, and some forward or lack the pre-vote."""
    random = Random(seed)
    core = replace(LIFE.config.core, pre_vote=random.random() < 0.8)
    config = replace(LIFE.config, core=core, snapshot_threshold=random.choice([10_000, 10_000, 150, 30]))
    return replace(base, config=replace(config, forward=random.random() < 0.3))


class Life(Cluster):
    """A cluster with three eras. ``founder`` was the first voter of the log, and ``era`` counts the ended ones."""

    fault_kinds = Procedures

    def __init__(self, seed, variant):
        self.era = 0
        self._is_forced_by_old_release = seed % 2 == 1
        self._is_stopped = False
        self._backup = None
        super().__init__(seed, variant)
        self.founder = self.members["a"]
        for member in self.members.values():
            for other in self.members.values():
                member.update_node_address(other.id, other.host.name)

    def boot(self, host):
        if not self._is_stopped:
            super().boot(host)

    def run_with_faults(self, turns):
        world = self.world
        for recover in world.random.sample([self._force, self._restore], 2):
            world.run(turns=turns // 6)
            self._back_up()
            world.run(turns=turns // 6)
            self._stop_all()
            recover()
            self._start_all()
        world.run(turns=turns // 3)

    def _stop_all(self):
        self.world.say("all nodes are stopped")
        self._is_stopped = True
        self.era += 1
        for member in self.members.values():
            self.faults.crash(member.host)
        self.world.run(self.world.now + _DOWNTIME)
        self.clients.check([])
        self.clients.history.clear()

    def _start_all(self):
        self._highest = self.ledger.highest
        self._is_stopped = False
        self.faults.heal()
        for member in self.members.values():
            self.world.after(self.world.random.random(), self.faults.revive, member.host)

    def _empty(self, members):
        for member in members:
            member.empty()
            member.witness.lost = False

    def _install(self, member, folder):
        """Put an offline command's result on a node's disk, and return what it has stored."""
        member.host.disk.copy_in(folder, _LOG)
        with closing(DurableStorage(folder)) as storage:
            stored = storage.load()
            member.witness.adopt(stored)
        return stored

    def _force(self):
        """Run ``force-new-cluster`` on any node with a log, even one that was copying or removed."""
        survivor = self.world.random.choice([member for member in self.members.values() if member.witness.last])
        self.world.say(f"{survivor.host.name} is forced to be a new cluster")
        self._empty(member for member in self.members.values() if member is not survivor)
        with TemporaryDirectory() as data, mock.patch.object(recovery, "randbits", self.world.random.getrandbits):
            survivor.host.disk.copy_out(_LOG, Path(data, "raft"))
            with closing(DurableStorage(Path(data, "raft"))) as storage:
                old = storage.load()
            if self._is_forced_by_old_release:
                with closing(DurableStorage(Path(data, "raft"))) as storage:
                    force_without_a_snapshot(storage, survivor.id, 1 + self.world.random.getrandbits(63))
            else:
                config = NodeConfig(node=NodeSettings(name=survivor.host.name, data=data))
                recovery.force_new_cluster(config, bump=_BUMP)
            stored = self._install(survivor, Path(data, "raft"))
        self.ledger.rewind(old.snapshot.index, stored.hard_state.term - 1)
        if not self._is_forced_by_old_release:
            for entry in old.entries:
                self.ledger.commit(survivor.name, entry)
            self.ledger.skip_to(stored.snapshot)
        self._backup = None

    def _back_up(self):
        """Copy the state of the leader, as soon as there is one that is between two commands."""

        def leaders():
            nodes = [member for member in self._all() if member.leads and member.consensus.status().applied]
            return [member for member in nodes if member.consensus._node.driver.can_snapshot()]

        self.world.run(when=leaders)
        leader = max(leaders(), key=lambda one: one.consensus.status().applied)
        status = leader.consensus.status()
        self._backup = status.applied, status.term, leader.machine.snapshot()

    def _all(self):
        return self.members.values()

    def _restore(self):
        """Give one to three empty nodes the backup as their snapshot, as ``orbit-net restore`` does."""
        index, term, data = self._backup
        random = self.world.random
        nodes = random.sample(list(self._all()), random.randint(1, 3))
        self.world.say(f"the backup at {index} is restored on {' '.join(node.host.name for node in nodes)}")
        self._empty(self._all())
        membership = replace(Membership.of(node.name for node in nodes), cluster=1 + random.getrandbits(63))
        snapshot = Snapshot(index + _BUMP, term + 1, membership, (data,))
        for node in nodes:
            with TemporaryDirectory() as folder:
                with closing(DurableStorage(folder, random=Random(random.random()))) as storage:
                    storage.load()
                    storage.persist(HardState(term + 1), snapshot, ())
                self._install(node, Path(folder))
        self.ledger.rewind(index, term)
        self.ledger.skip_to(snapshot)
        self.founder = nodes[0]
