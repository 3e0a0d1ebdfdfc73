"""The rules by which the leader evaluates the requests of transactions. Sans-IO.

A mixed transaction's outcome is final once any member has reported it. A commit has a row until all its participants
have acknowledged it. An abort has none: it raises the coordinator's *epoch*, and a commit needs the epoch that its
coordinator has read before the first Prepare. So one abort also aborts that coordinator's other undecided
transactions, which are retried.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Any, Final, TypeAlias

from orbit_net._base.strict_json import read_own_json, write_json
from orbit_net._transports.common.replication import Evaluation
from orbit_net._transports.transactions.core.messages import new_operation
from orbit_net._transports.transactions.core.read import READ, asks_for_state, initial_state_in
from orbit_net._transports.transactions.core.records import REMOVED
from orbit_net._transports.transactions.core.refusals import OwnRefusal
from orbit_net._transports.transactions.core.texts import sendable
from orbit_net._transports.transactions.replicated.requests import Decision, Failure
from orbit_net._transports.transactions.replicated.rows import COMMIT, epoch_row, moved_row, state_row, type_row
from orbit_net._transports.transactions.transaction_id import reference_of
from orbit_net.errors import TransactionRefused

if TYPE_CHECKING:
    from orbit_net._transports.common.replication import Read
    from orbit_net._transports.transactions.core.behaviours import Behaviours
    from orbit_net._transports.transactions.core.messages import TransactionOperation

_ByActor: TypeAlias = "dict[tuple[str, str], list[TransactionOperation]]"

_NOT_REPLICATED: Final = "the Raft leader %s does not replicate %r: give all voters its participant"
_FENCED: Final = Failure("the Raft group has aborted it, because a participant could not reach its coordinator", True)


class Executor:
    """Evaluates requests with the ``behaviours`` of the node ``name``, while that is the leader."""

    def __init__(self, name: str, behaviours: Behaviours) -> None:
        self._name = name
        self._behaviours = behaviours

    def execute(self, request: list[Any], read: Read) -> Evaluation:
        """Return the result and the writes of a request. Raises :class:`ValueError` for an unknown one."""
        match request:
            case ["commit", operations, decision, value, states]:
                return self._commit(read, operations, decision and Decision(*decision), value, states)
            case ["resolve", uuid, coordinator]:
                return _resolve(read, uuid, coordinator)
            case ["finish", uuids]:
                return Evaluation(True, None, {COMMIT + uuid: None for uuid in uuids})
            case ["move", actor_type, states, last_of]:
                return _move(read, actor_type, states, last_of)
            case ["open", actor_type]:
                return Evaluation(True, None, {type_row(actor_type): "open"})
            case ["look up"]:
                return Evaluation(False)
        raise ValueError("it is of an unknown kind")

    def _commit(
        self, read: Read, operations: list[list[Any]], decision: Decision | None, value: Any, states: list[Any]
    ) -> Evaluation:
        writes: dict[str, str | None] = {}
        if decision is not None and read(epoch_row(decision.coordinator)) != decision.epoch:
            return Evaluation(False, _FENCED)
        found: list[Any] = []
        reads, changes = _by_actor(operations)
        # Stale reads come first: a refusal of operations that rest on one must not be final.
        for name, own in (*reads.items(), *changes.items()):
            actor, row = own[0].target_actor, state_row(*name)
            try:
                if name[0] not in self._behaviours.by_type:
                    raise TransactionRefused(_NOT_REPLICATED % (self._name, name[0]), retryable=True)
                stored = read(row)
                if stored is None and reads.get(name, own) is not own:
                    stored = initial_state_in(reads[name])
                text, after = self._behaviours.attempt(actor, stored, own)
            except TransactionRefused as error:
                refusal = sendable(str(error)) or "refused" if isinstance(error, OwnRefusal) else None
                return Evaluation(
                    False, Failure(sendable(f"{actor} voted NO: {error}"), error.retryable, refusal, name)
                )
            if after is not None:
                writes[row] = None if after == REMOVED else after
            elif asks_for_state(own):
                found.append((*name, text))
        if decision is not None:
            writes[COMMIT + decision.uuid] = f"{decision.record}\n{write_json(found)}" if found else decision.record
        states = states + found
        return Evaluation(True, (value, states) if states or value is not None else None, writes)


def _by_actor(operations: list[list[Any]]) -> tuple[_ByActor, _ByActor]:
    """Return the reads of each actor, and its other operations."""
    reads: _ByActor = {}
    changes: _ByActor = {}
    for actor_type, key, identity, kind, data, undo in operations:
        actor = reference_of(actor_type, key)
        operation = new_operation(identity, actor, kind, read_own_json(data), undo and read_own_json(undo), data, undo)
        (reads if kind == READ else changes).setdefault((actor_type, key), []).append(operation)
    return reads, changes


def _resolve(read: Read, uuid: str, coordinator: str) -> Evaluation:
    """Return whether a transaction has committed. If not, it never will."""
    if read(COMMIT + uuid) is not None:
        return Evaluation(True, True)
    row = epoch_row(coordinator)
    return Evaluation(True, False, {row: str(int(read(row) or 0) + 1)})


def _move(read: Read, actor_type: str, states: dict[str, str], last_of: str | None) -> Evaluation:
    """Store states of a former host, unless transactions may have changed them. ``last_of`` has no further ones."""
    if read(type_row(actor_type)) is not None:
        return Evaluation(False)
    writes: dict[str, str | None] = {state_row(actor_type, key): text for key, text in states.items()}
    if last_of is not None:
        writes[moved_row(actor_type, last_of)] = "moved"
    return Evaluation(True, None, writes)
