"""Bugs to inject into a group's actors, which the simulation must detect."""

from orbit_net._actors.replicated import executor
from orbit_net._actors.replicated.documents import Documents
from orbit_net._actors.replicated.firing import Firing
from orbit_net._actors.replicated.states import GroupStates
from orbit_net._transports.group.client import SystemClient
from orbit_net._transports.raft.forwarding.core import ForwardingCore
from support.mutation import Bug

__all__ = ["BUGS"]

_EARLY_READ = """node = self._node
    if node.is_leader() and request[0] == "call" and request[3] == "read":
        node.evaluator._trim_overlay(node.driver.core.term, node.driver.applied)
        early = node.requests.evaluate(request, node.evaluator._read)
        if early.is_success:
            return Outcome(Verdict.SUCCEEDED, early.result, 0)
    return await"""

BUGS = {
    "a read is answered from the overlay": Bug(SystemClient, "submit", "return await", _EARLY_READ),
    "a retry runs again": Bug(executor, "_earlier_outcome", "if stored.sequence == lane.sequence:", "if False:"),
    "a late first attempt runs": Bug(
        executor, "_earlier_outcome", "if stored.sequence > lane.sequence", "if False", seed=4
    ),
    "a call that has committed is appended again in a later term": Bug(
        ForwardingCore, "_end_terms_before", "seen.get(identity_of(command))", "None", seed=80
    ),
    "a scan reads a replica that is behind": Bug(
        GroupStates, "_selection", "await self.store.load(SCHEMAS + alone) is None", "False"
    ),
    "a reminder's changes overwrite others": Bug(Firing, "_swap", "{stored.row: version_of(stored.text)}", "{}"),
    "a reminder is left out of the index": Bug(
        Documents, "writes", "if after.reminders and", "if not before.reminders and"
    ),
}
