"""Bugs to inject into a group, which the simulation must detect."""

from __future__ import annotations

from orbit_net._transports.common.repetition import FunctionRun
from orbit_net._transports.group import evaluator
from orbit_net._transports.group.client import SystemClient
from orbit_net._transports.group.clock import KeyClock
from orbit_net._transports.group.evaluator import Evaluator
from orbit_net._transports.group.receipts import Receipts
from orbit_net._transports.group.shared_entry import SharedEntry
from orbit_net._transports.group.state import SystemState
from orbit_net._transports.raft.applying.applier import Applier
from orbit_net._transports.raft.core.log import RaftLog
from orbit_net._transports.raft.core.outcome_history import OutcomeHistory
from orbit_net._transports.raft.forwarding.shared_call import SharedCall
from orbit_net._transports.raft.snapshots import reader
from orbit_net._transports.transactions.coordinating import committers, two_phases
from orbit_net._transports.transactions.coordinating.engine import CoordinatorEngine
from orbit_net._transports.transactions.core import behaviours, read
from orbit_net._transports.transactions.replicated import execution
from orbit_net._transports.transactions.replicated.actors import ReplicatedActors
from orbit_net._transports.transactions.replicated.decisions import GroupDecisions
from orbit_net._transports.transactions.replicated.execution import Executor
from support.mutation import Bug

__all__ = ["BUGS", "STRANDING_BUGS"]

_EARLY_REFUSAL = """node = self._node
    if node.is_leader() and key is None and request[0] == "commit":
        node.evaluator._trim_overlay(node.driver.core.term, node.driver.applied)
        fields = __import__("json").loads(encode_part(None, request)[1:])[-1]
        early = node.requests.evaluate(fields, node.evaluator._read)
        if not early.is_success:
            return Outcome(Verdict.FAILED, early.result, 0)
    forwarder ="""

BUGS = {
    # --- the leader
    "the overlay is kept across terms": Bug(Evaluator, "_trim_overlay", "if term != self._term:", "if False:", seed=2),
    "a request is evaluated before earlier terms are applied": Bug(
        Evaluator, "append", "if applied < core.tracker.start:", "if False:", seed=19
    ),
    "a refusal is reported from uncommitted state": Bug(SystemClient, "submit", "forwarder =", _EARLY_REFUSAL, seed=4),
    "the overlay has no rows": Bug(Evaluator, "_read", "if row in self._rows", "if False"),
    "a read is not validated": Bug(Executor, "_commit", "*reads.items(), ", "*(), "),
    # --- shared entries
    "a request does not see the earlier ones of its entry": Bug(
        SharedEntry, "read", "if row in self.writes", "if False"
    ),
    "a key is used twice in one entry": Bug(Evaluator, "_answer_for_key", " or in_entry.get(key.name)", ""),
    "a shared entry leaves no receipts": Bug(SystemState, "_write", "if receipts is not None:", "if False:"),
    "the parts that the leader has taken are sent again": Bug(
        SharedCall, "cut", "in self.parts[taken:] if", "in self.parts[max(0, taken - 1) :] if"
    ),
    "the callers of an entry get each other's outcomes": Bug(
        SharedCall, "succeed", "outcomes_in(result), strict=True", "outcomes_in(result)[::-1], strict=True"
    ),
    # --- keys
    "a snapshot lacks the receipts": Bug(reader, "section_of", "state.receipts.by_name.copy()", "{}"),
    "the overlay has no receipts": Bug(
        Evaluator, "_answer_for_key", "stored or self._receipts.get(key.name)", "stored"
    ),
    "a command in flight is applied again": Bug(SystemState, "_admit", "if may_be_used and", "if False and", seed=4),
    "a refusal is reported although the key has committed meanwhile": Bug(
        two_phases, "look_up", "outcome.verdict in (Verdict.REPEATED, Verdict.KEY_REUSED)", "False", seed=10
    ),
    "a function's key answers any request": Bug(committers, "digest_of", "write_sorted_json(request)", "''", seed=3),
    "a function proposes without a key": Bug(FunctionRun, "__enter__", "self.is_over = False", "self.is_over = True"),
    # --- the time of keys
    "a key holds for ten minutes": Bug(evaluator, "_stamp", "now + key.ttl", "now + min(key.ttl, 600_000)"),
    "a key with its own time is evicted": Bug(Receipts, "add", "expires % 1 != 0", "True"),
    "keys expire by the leader's wall clock": Bug(
        Evaluator, "_key_time", "self._clock.now(core.term, row)", "wall", seed=4
    ),
    "a new leader follows the latest clock": Bug(KeyClock, "estimate", "min(self._walls", "max(self._walls"),
    "a start makes up for a clock that was behind": Bug(KeyClock, "estimate", " - lag", "", seed=9),
    "no key expires while the group is stopped": Bug(
        KeyClock, "estimate", "min(self._walls.values()) - lag", "-1e15", seed=3
    ),
    "a transaction is resent after its key has expired": Bug(SystemClient, "settle", "_CERTAIN * holds", "1e9", seed=5),
    # --- mixed transactions
    "a recorded commit is resolved as aborted": Bug(
        execution, "_resolve", "if read(COMMIT + request.uuid) is not None:", "if False:", seed=5
    ),
    # --- reads
    "a member reads without a read index": Bug(
        ReplicatedActors, "catch_up", "await self.group.read_index(timeout)", "pass", seed=2
    ),
    "the reads of a function that raises are not validated": Bug(
        CoordinatorEngine, "_check_reads_of_failed", "if reads.is_one_instant or", "if True or"
    ),
    "an unwritten actor is validated by the leader's initial state": Bug(
        read, "_is_of_unwritten", "return ", "return False and ", seed=3
    ),
    "a first write starts from the leader's initial state": Bug(
        Executor, "_commit", "initial_state_in(reads[name])", "None", seed=13
    ),
    "two first writes do not conflict": Bug(behaviours, "check_unchanged", "if is_unwritten and", "if"),
    # --- replicas
    "a start forgets the outcomes of earlier runs": Bug(
        OutcomeHistory, "load", "self.applied = record.applied", "return", seed=3
    ),
    "a replay applies a command that has failed": Bug(
        Applier, "_apply", "if self._history.is_binding(entry.index):", "if False:", seed=9
    ),
    "an empty node starts from its constructor's state": Bug(
        RaftLog, "first_snapshot", "if self.initial_state is None or", "if True or", seed=3
    ),
}

STRANDING_BUGS = {
    "a commit ignores the coordinator's epoch": Bug(
        Executor, "_commit", "read(epoch_row(decision.coordinator)) != decision.epoch", "False"
    ),
    "only the coordinator reports an outcome": Bug(
        GroupDecisions,
        "state_for_participant",
        "if known is not None and",
        "if identity.coordinator != self.node_id or known is not None and",
    ),
}
"""These need a coordinator that stops just before its decision, which ordinary runs seldom have."""
