"""How a node begins: with what its storage has."""

from __future__ import annotations

from typing import TYPE_CHECKING

from orbit_net._cluster.raft.applier import restoring
from orbit_net._cluster.raft.core.log import RaftLog
from orbit_net._cluster.raft.core.messages import HardState, Snapshot
from orbit_net._cluster.raft.core.raft import RaftCore

if TYPE_CHECKING:
    from random import Random

    from orbit_net._cluster.raft.core.config import CoreConfig
    from orbit_net._cluster.raft.core.membership import Membership
    from orbit_net._cluster.raft.state_machine import AnyStateMachine
    from orbit_net._cluster.raft.storage.memory import Storage


def recover(
    node: str, first: Membership, storage: Storage, machine: AnyStateMachine, *, config: CoreConfig, random: Random
) -> RaftCore:
    """Load what ``storage`` has, restore the state of ``machine`` from it, and return the core. Blocks.

    ``first`` are the members of a new cluster; they count where nothing was ever stored. Raises :class:`StorageError`,
    and what the machine raises.
    """
    stored = storage.load()
    snapshot, hard_state = stored.snapshot, stored.hard_state
    if stored.empty:
        # The cluster may have a log, and this node a part in it that it has forgotten: the others will tell.
        hard_state = HardState(newcomer=True)
    if stored.empty and first.voters:
        # The first members stand in a snapshot of nothing: later ones are known even if this list changes.
        snapshot = Snapshot(membership=first)
        storage.persist(hard_state, snapshot, ())
    if snapshot.index:
        for _ in restoring(machine, snapshot.data):
            pass
    return RaftCore(
        node, RaftLog(snapshot, stored.entries, log_id=stored.log_id), hard_state, config=config, random=random
    )
