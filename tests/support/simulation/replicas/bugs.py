"""Each rule of the shared log, removed. The simulation must detect all of these."""

from __future__ import annotations

from orbit_net._transports.transactions.replicas import rounds
from orbit_net._transports.transactions.replicas.coordinator import CoordinatorReplica
from orbit_net._transports.transactions.replicas.core import ReplicaCore
from support.mutation import Bug
from support.simulation.replicas.model import Tables

BUGS = {
    # --- rule 1
    "a commit is recorded without comparing the floor": Bug(Tables, "_write", "row.range != work.slot.range", "False"),
    "a commit is sent before it is recorded": Bug(
        ReplicaCore,
        "_decide",
        "self._start_recording(transaction, now)",
        "self._start_recording(transaction, now).then(self.recorded(transaction.id, now))",
    ),
    # --- rule 2
    "the floor passes undecided transactions": Bug(ReplicaCore, "floor", "transaction.phase in _OPEN", "False"),
    # --- rule 3
    "no slot is fenced": Bug(CoordinatorReplica, "_round", "self._refusals, fences)", "self._refusals, False)"),
    "a fence leaves the floor": Bug(
        Tables, "_fence", "self._free(self.slots[log_id], now)", "self.slots[log_id].is_held = False"
    ),
    "a fenced replica claims no new slot": Bug(
        CoordinatorReplica, "_round", "self._has_slot, self._is_sweep_due = False, True", "pass"
    ),
    "a fenced replica commits its former transactions": Bug(
        CoordinatorReplica, "_settle", "kind.commits or kind is StateKind.FAILED", "True"
    ),
    # --- rule 4
    "no record means aborted": Bug(rounds, "state_of", "number >= floor", "False"),
    "a pruned commit is reported as aborted": Bug(rounds, "state_of", "number >= horizon", "True"),
    "an unfinished commit is pruned": Bug(Tables, "_prune", " and row.finished", ""),
    # --- rule 5
    "a round that was given up runs after a later one": Bug(Tables, "_write", "row.beat >= work.beat", "False"),
    "a commit whose response was lost is aborted": Bug(
        CoordinatorReplica, "_abort_unwritten", "identity not in self._unsure", "True"
    ),
    # --- rule 6
    "a lost beat is not noticed": Bug(Tables, "_write", "row.beat < work.confirmed", "False"),
    "lost writes are taken for a fence": Bug(rounds, "has_lost_writes", "return True", "return False"),
    # --- sweeps
    "the commits of a fenced replica are not taken over": Bug(ReplicaCore, "adopt", "in orphans", "in ()"),
}
