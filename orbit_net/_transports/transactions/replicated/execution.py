"""The rules by which the leader evaluates the requests of transactions. Sans-IO.

A mixed transaction's outcome is final once any member has reported it. A commit has a row until all its participants
have acknowledged it. An abort has none: it raises the coordinator's *epoch*, and a commit needs the epoch that its
coordinator has read before the first Prepare. So one abort also aborts that coordinator's other undecided
transactions, which are retried.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Any, Final, TypeAlias

from orbit_net._base.strict_json import read_own_json, write_json
from orbit_net._transports.common.replication import Evaluation, Route
from orbit_net._transports.transactions.core.behaviours import Behaviours
from orbit_net._transports.transactions.core.messages import new_operation
from orbit_net._transports.transactions.core.read import READ, asks_for_state, initial_state_in
from orbit_net._transports.transactions.core.records import REMOVED
from orbit_net._transports.transactions.core.refusals import OwnRefusal
from orbit_net._transports.transactions.core.texts import sendable
from orbit_net._transports.transactions.replicated.requests import (
    CommitRequest,
    Decision,
    Failure,
    FinishRequest,
    LookUpRequest,
    MoveRequest,
    OpenRequest,
    ResolveRequest,
)
from orbit_net._transports.transactions.replicated.rows import COMMIT, epoch_row, moved_row, state_row, type_row
from orbit_net._transports.transactions.transaction_id import reference_of
from orbit_net.errors import TransactionRefused

if TYPE_CHECKING:
    from collections.abc import Iterable, Sequence

    from orbit_net._transports.common.replication import Read, Routes
    from orbit_net._transports.transactions.core.messages import TransactionOperation

_ByActor: TypeAlias = "dict[tuple[str, str], list[TransactionOperation]]"

_NOT_REPLICATED: Final = "the Raft leader %s does not replicate %r: give all voters its participant"
_FENCED: Final = Failure("the Raft group has aborted it, because a participant could not reach its coordinator", True)


class Executor:
    """Evaluates requests with the ``behaviours`` of the node ``name``, while that is the leader."""

    def __init__(self, name: str, behaviours: Behaviours) -> None:
        self._name = name
        self._behaviours = behaviours

    def routes(self) -> Routes:
        """Return the requests that it evaluates."""
        return {
            "commit": Route(CommitRequest, self._commit),
            "resolve": Route(ResolveRequest, _resolve),
            "finish": Route(FinishRequest, _finish),
            "move": Route(MoveRequest, _move),
            "open": Route(OpenRequest, _open),
            "look up": Route(LookUpRequest, _look_up),
        }

    def _commit(self, request: CommitRequest, read: Read) -> Evaluation:
        decision = None if request.decision is None else Decision(*request.decision)
        writes: dict[str, str | None] = {}
        if decision is not None and read(epoch_row(decision.coordinator)) != decision.epoch:
            return Evaluation(False, _FENCED)
        found: list[Any] = []
        reads, changes = _by_actor(request.operations)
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
        states = [*request.states, *found]
        if not states and request.value is None:
            return Evaluation(True, None, writes)
        return Evaluation(True, (request.value, states), writes)


def routes_without_participants(name: str) -> Routes:
    """Return those of a node that replicates no type. It still decides the transactions of hosted ones."""
    return Executor(name, Behaviours({}, lambda actor, error: None)).routes()


def _by_actor(operations: Iterable[Sequence[Any]]) -> tuple[_ByActor, _ByActor]:
    """Return the reads of each actor, and its other operations."""
    reads: _ByActor = {}
    changes: _ByActor = {}
    for actor_type, key, identity, kind, data, undo in operations:
        actor = reference_of(actor_type, key)
        operation = new_operation(identity, actor, kind, read_own_json(data), undo and read_own_json(undo), data, undo)
        (reads if kind == READ else changes).setdefault((actor_type, key), []).append(operation)
    return reads, changes


def _resolve(request: ResolveRequest, read: Read) -> Evaluation:
    if read(COMMIT + request.uuid) is not None:
        return Evaluation(True, True)
    row = epoch_row(request.coordinator)
    return Evaluation(True, False, {row: str(int(read(row) or 0) + 1)})


def _finish(request: FinishRequest, read: Read) -> Evaluation:
    return Evaluation(True, None, {COMMIT + uuid: None for uuid in request.uuids})


def _move(request: MoveRequest, read: Read) -> Evaluation:
    actor_type = request.actor_type
    if read(type_row(actor_type)) is not None:  # transactions may have changed the states
        return Evaluation(False)
    writes: dict[str, str | None] = {state_row(actor_type, key): text for key, text in request.states.items()}
    if request.last_of is not None:
        writes[moved_row(actor_type, request.last_of)] = "moved"
    return Evaluation(True, None, writes)


def _open(request: OpenRequest, read: Read) -> Evaluation:
    return Evaluation(True, None, {type_row(request.actor_type): "open"})


def _look_up(request: LookUpRequest, read: Read) -> Evaluation:
    return Evaluation(False)
