"""Transactions that a program coordinates manually, by sending Prepare and then Commit or Abort itself.

Their participants query the node that the transaction's ID names, as for any other transaction. But that node's
coordinator has no log record of them, so presumed abort does not apply: the program may still send Commit, even after a
restart. The node therefore reports only what its sender has seen:

- after an Abort, or a Commit to each target of its Prepares, that decision, so that a participant that has missed it
  still executes it. A query does not name its actor, and the program may have left one out of the Commit on purpose;
- before that, PREPARING until the Prepare's timeout has passed;
- otherwise UNKNOWN. The participant keeps its vote, logs a warning, and lets an operator resolve the transaction.

Built-in participants abort after any Abort. A program's own do so only if the state says that the Abort went to every
target, because the program may still send them Commit.

No timer aborts such a transaction. The abort would be in no log, so a Commit after a restart would take effect only on
the participants that had not yet queried.
"""

from __future__ import annotations

from collections import OrderedDict
from dataclasses import dataclass
from math import inf
from typing import TYPE_CHECKING, Final

from orbit_net._base.lru import BoundedDict
from orbit_net._transports.transactions.core.messages import (
    Abort,
    Commit,
    Prepare,
    StateKind,
    TransactionState,
    abort_of_all,
)
from orbit_net._transports.transactions.transaction_id import name_of
from orbit_net.model import Int32Key, Int64Key, StringKey

if TYPE_CHECKING:
    from collections.abc import Sequence

    from orbit_net._transports.transactions.core.messages import TransactionMessage
    from orbit_net._transports.transactions.transaction_id import TransactionId
    from orbit_net.model import AddressableReference


_RETAINED: Final = 4_096
"""Transactions that are retained, in about 2 MB once they are decided. An evicted one is UNKNOWN."""
_RETAINED_ACTORS: Final = 16_384
"""Prepared actors with integer keys that are retained, also in about 2 MB."""

UNDECIDED: Final = TransactionState(StateKind.PREPARING, "the program that sent the Prepare has not decided yet")
NOT_COORDINATED: Final = TransactionState(StateKind.UNKNOWN, "the node's coordinator has not run this transaction")
_COMMITTING: Final = TransactionState(StateKind.COMMITTING)
_OVERDUE: Final = TransactionState(
    StateKind.UNKNOWN, "the program that sent the Prepare has sent no Commit or Abort within its timeout"
)
_PARTLY_COMMITTED: Final = TransactionState(
    StateKind.UNKNOWN, "the program has sent Commit, but possibly not to all the actors that it has prepared"
)
_CONTRADICTORY: Final = TransactionState(StateKind.UNKNOWN, "the program has sent both Commit and Abort")


@dataclass(slots=True)
class _Record:
    state: TransactionState = UNDECIDED
    deadline: float = -inf
    uncommitted: set[tuple[str, str]] | None = None
    """The names of the prepared actors to which no Commit has been sent, or None if they are not known."""
    unaborted: set[tuple[str, str]] | None = None
    """The names of the prepared actors to which no Abort has been sent, or None before the first Abort."""
    knows_targets: bool = True
    """False if the Prepare was sent before a restart, or by another sender."""


class ManualTransactions:
    """The most recent transactions without a log ID for which one sender has sent a Prepare or a decision."""

    def __init__(self) -> None:
        self._records: BoundedDict[TransactionId, _Record] = BoundedDict(_RETAINED)
        self._numbered: OrderedDict[TransactionId, list[AddressableReference]] = OrderedDict()
        self._numbered_count = 0

    def record(
        self, message: TransactionMessage, targets: Sequence[AddressableReference], now: float
    ) -> Sequence[AddressableReference]:
        """Record a message that is about to be sent, and return the references by which to resolve its targets.

        A vote names its participant by the text of the key, which a resolver may map to another node. So a decision
        is resolved by the references that the Prepare had.
        """
        if not isinstance(message, (Prepare, Commit, Abort)):
            return targets
        identity = message.transaction_id
        record = self._records.get(identity)
        if record is None:
            record = _Record(uncommitted=set()) if isinstance(message, Prepare) else _Record(knows_targets=False)
        self._records[identity] = record
        if isinstance(message, Prepare):
            if record.uncommitted is not None:
                record.uncommitted.update(_names(targets))
            if record.unaborted is not None:
                record.unaborted.update(_names(targets))
            record.state = UNDECIDED
            record.deadline = now + message.timeout
            if numbered := _with_key(targets, (Int32Key, Int64Key)):
                self._add_numbered(identity, numbered)
            return targets
        if isinstance(message, Abort):
            record.unaborted = record.unaborted or record.uncommitted or set()
            record.unaborted.difference_update(_names(targets))
            record.uncommitted = None
        elif record.uncommitted:
            record.uncommitted.difference_update(_names(targets))
        decision = _COMMITTING if isinstance(message, Commit) else TransactionState(StateKind.ABORTING, message.reason)
        is_consistent = record.state is UNDECIDED or record.state.kind is decision.kind
        record.state = decision if is_consistent else _CONTRADICTORY
        if identity not in self._numbered or not (with_text := _with_key(targets, StringKey)):
            return targets
        by_name = {name_of(actor): actor for actor in self._numbered[identity]}
        originals = {target: by_name.get(name_of(target), target) for target in with_text}
        return [originals.get(target, target) for target in targets]

    def _add_numbered(self, identity: TransactionId, actors: list[AddressableReference]) -> None:
        self._numbered.setdefault(identity, []).extend(actors)
        self._numbered_count += len(actors)
        while self._numbered_count > _RETAINED_ACTORS:
            _, evicted = self._numbered.popitem(last=False)
            self._numbered_count -= len(evicted)

    def state(self, transaction_id: TransactionId, now: float) -> TransactionState | None:
        """Return the state to report to a participant, or None if the transaction is not retained."""
        record = self._records.get(transaction_id)
        if record is None:
            return None
        if record.state is _COMMITTING and record.uncommitted != set():
            return _PARTLY_COMMITTED if now > record.deadline else UNDECIDED
        if record.state.kind is StateKind.ABORTING and record.knows_targets and not record.unaborted:
            return abort_of_all(record.state.details)
        return _OVERDUE if record.state is UNDECIDED and now > record.deadline else record.state

    def __repr__(self) -> str:
        return f"<ManualTransactions of {len(self._records)}>"


def _names(targets: Sequence[AddressableReference]) -> list[tuple[str, str]]:
    """Return :func:`name_of` each valid target, without a function call for each."""
    names = []
    for target in targets:
        if hasattr(target, "addressable_type"):
            key = target.key
            names.append((target.addressable_type, key.key if type(key) is StringKey else str(key)))
    return names


def _with_key(targets: Sequence[AddressableReference], kind: type | tuple[type, ...]) -> list[AddressableReference]:
    """Return the targets with a kind of key. Some may be invalid, and have none."""
    return [target for target in targets if isinstance(getattr(target, "key", None), kind)]
