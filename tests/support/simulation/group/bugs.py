"""Bugs to inject into a group, which the simulation must detect."""

from __future__ import annotations

from orbit_net._transports.raft.snapshots import reader
from orbit_net._transports.raft.system.evaluator import Evaluator
from orbit_net._transports.raft.system.state import SystemState
from orbit_net._transports.raft.system_client import SystemClient
from orbit_net._transports.transactions.replicated import execution
from orbit_net._transports.transactions.replicated.actors import ReplicatedActors
from orbit_net._transports.transactions.replicated.attempts import GroupAttempts
from orbit_net._transports.transactions.replicated.engine import GroupEngine
from orbit_net._transports.transactions.replicated.execution import Executor
from support.mutation import Bug

__all__ = ["BUGS"]

_EARLY_REFUSAL = """node = self._node
    if node.is_leader() and key is None and request[0] == "commit":
        node.evaluator._trim_overlay(node.driver.core.term, node.driver.applied)
        early = node.evaluator.execute(__import__("json").loads(data)[-1], node.evaluator._read)
        if not early.is_success:
            return Outcome(Verdict.FAILED, early.result, 0)
    outcome: Outcome ="""

BUGS = {
    # --- the leader
    "the overlay is kept across terms": Bug(Evaluator, "_trim_overlay", "if term != self._term:", "if False:", seed=3),
    "a request is evaluated before earlier terms are applied": Bug(
        Evaluator, "append", "if applied < core.tracker.start:", "if False:"
    ),
    "a refusal is reported from uncommitted state": Bug(
        SystemClient, "submit", "outcome: Outcome =", _EARLY_REFUSAL, seed=3
    ),
    "the overlay has no rows": Bug(Evaluator, "_read", "self._rows.get(row)", "None"),
    "a read is not validated": Bug(Executor, "_commit", "(True, False) if has_reads else (False,)", "(False,)"),
    # --- keys
    "a snapshot lacks the receipts": Bug(reader, "section_of", "state.receipts.by_name.copy().items()", "()"),
    "the overlay has no receipts": Bug(
        Evaluator, "_answer_for_key", "stored or self._receipts.get(key.name)", "stored"
    ),
    "a command in flight is applied again": Bug(SystemState, "_admit", "if may_be_used and", "if False and"),
    "a refusal is reported although the key has committed meanwhile": Bug(
        GroupAttempts, "_look_up", "outcome.verdict in (Verdict.REPEATED, Verdict.KEY_REUSED)", "False", seed=5
    ),
    # --- mixed transactions
    "a commit ignores the coordinator's epoch": Bug(
        Executor, "_commit", "read(epoch_row(decision.coordinator)) != decision.epoch", "False", seed=14
    ),
    "a recorded commit is resolved as aborted": Bug(
        execution, "_resolve", "if read(COMMIT + uuid) is not None:", "if False:", seed=27
    ),
    "only the coordinator reports an outcome": Bug(
        GroupEngine,
        "state_in_group",
        "if known is not None and",
        "if identity.coordinator != self.node_id or known is not None and",
        seed=4,
    ),
    # --- reads
    "a member reads without a read index": Bug(
        ReplicatedActors, "catch_up", "await self.group.read_index(timeout)", "pass", seed=2
    ),
}
