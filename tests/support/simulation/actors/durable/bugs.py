"""Bugs to inject into durable actors, which the simulation must find."""

from __future__ import annotations

from orbit_net._actors.classes.turn import Turn
from orbit_net._actors.client.durable_ref import DurableRef
from orbit_net._orbit_node.durable.turns.runner import DurableRunner
from orbit_net._orbit_node.durable.turns.storage import Storage
from orbit_net._orbit_node.durable.turns.transaction import Transaction
from orbit_net._orbit_node.durable.turns.turn_context import TurnContext
from orbit_net._orbit_node.stores.memory import MemoryStore
from support.mutation import Bug

__all__ = ["DURABLE_BUGS", "UNFENCED"]

UNFENCED = "a save is guarded by neither version nor fencing token"

KEEP_OBJECT = (
    "kept = self.owner._actor.__dict__; state = self._state = kept['state'] = "
    "kept['state'] if kept.get('stored', 0) == self.document.state else state; kept['stored'] = self.document.state"
)

DURABLE_BUGS = {
    UNFENCED: Bug(
        MemoryStore,
        "apply",
        "    stored = [",
        "    writes = [one._replace(version=old.version, fence=max(one.fence, old.fence)) "
        "if (old := self.records.get(one.actor)) else one for one in writes]\n    stored = [",
    ),
    "a participant trusts its record after its lock has expired": Bug(
        DurableRunner, "_unlock", "self._storage.distrust()", "pass", seed=2
    ),
    "a loaded record is trusted before the first write": Bug(
        Storage, "is_current", "self._fresh > loads", "self._fresh > 0"
    ),
    "a re-entrant read ignores the lock": Bug(
        DurableRunner, "run_reentrant", "and self._locks.lock is None", "", seed=12
    ),
    "an unknown outcome is reported as a failure": Bug(Storage, "_commit", "SAVE_IN_DOUBT", "SAVE_FAILED"),
    "a transaction commits after a failed call": Bug(Transaction, "verdict", "return self.failure", "return result"),
    "a failed turn keeps its state object": Bug(Turn, "_read_state", "self.unknown = state.unknown", KEEP_OBJECT),
    "a retry has a new sequence number": Bug(
        DurableRef, "_retried", "repeated=True", "repeated=True, sequence=header.sequence + 1", seed=2
    ),
    "nested calls of a retried turn have new keys": Bug(
        TurnContext, "derived_header", "if not header.slot:", "if True:", seed=56
    ),
    "a reminder is not indexed": Bug(Storage, "_write", "data, due, snapshot", "data, None, snapshot"),
}
