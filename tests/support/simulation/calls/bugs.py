"""Bugs to inject into a group's actors, which the simulation must detect."""

from orbit_net._actors.replicated import executor
from orbit_net._actors.replicated.documents import Documents
from orbit_net._actors.replicated.firing import Firing
from orbit_net._actors.replicated.indexes import Index
from orbit_net._actors.replicated.states import GroupStates
from orbit_net._transports.raft.forwarding.core import ForwardingCore
from orbit_net._transports.raft.forwarding.intake import ForwardIntake
from orbit_net._transports.streams import session
from support.mutation import Bug

__all__ = ["BUGS"]

_WITHOUT_LANE = """'' if messages and header.count(",") == 2 else header, trace"""
"""Only the first call of a batch, and those with a key, keep the header that has their lane."""

BUGS = {
    "a deposed leader answers a read": Bug(
        ForwardIntake, "_release_unlogged", "held.confirmation.result is not None", "True"
    ),
    "a read shows a write that never commits": Bug(
        ForwardIntake,
        "_release_unlogged",
        "is_confirmed and held.log_index <=",
        "is_confirmed or held.log_index >",
        seed=3,
    ),
    "a batch is applied twice after a lost response": Bug(session, "invocations_in", "header, trace", _WITHOUT_LANE),
    "a retry runs again": Bug(executor, "_earlier_outcome", "if stored.sequence == lane.sequence:", "if False:"),
    "a late first attempt runs": Bug(executor, "_earlier_outcome", "if stored.sequence > lane.sequence", "if False"),
    "a call that has committed is appended again in a later term": Bug(
        ForwardingCore, "_end_terms_before", "seen.get(identity_of(command))", "None"
    ),
    "a scan reads a replica that is behind": Bug(
        GroupStates, "_selection", "await self.store.load(SCHEMAS + alone) is None", "False"
    ),
    "a query does not wait for its index": Bug(GroupStates, "scan", "await index.catch_up()", "pass"),
    "an index outlives a snapshot": Bug(Index, "_note", "self._clear()", "pass", seed=0),
    "a reminder's changes overwrite others": Bug(Firing, "_swap", "{stored.row: version_of(stored.text)}", "{}"),
    "a reminder is left out of the index": Bug(
        Documents, "writes", "if after.reminders and", "if not before.reminders and"
    ),
}
