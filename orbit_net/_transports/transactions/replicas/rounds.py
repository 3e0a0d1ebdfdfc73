"""The rules of the shared log, and the values that a replica exchanges with it.

Each running replica holds a *slot*, whose ID is the ``log_id`` of its transactions, and a *range* of their numbers.
Participants keep a horizon for each ``log_id``, so with one ID for all, a slow replica's numbers would look stale. A
slot has a *floor*, which only rises. These rules make presumed abort safe, and none involves time:

1. A commit is recorded only in the statement that updates its slot's row, and only while the floor is in its range.
2. The holder raises the floor, but never past its oldest undecided transaction.
3. Any replica may *fence* a slot: that raises the floor to the next range, and frees the slot.
4. A transaction is reported as aborted only if one snapshot shows it below the floor and without a record. A query
   changes nothing, because participants also query live transactions.

Recording and fencing lock the same row. If recording is first, each snapshot with the raised floor has the record. If
fencing is first, nothing is recorded. So "below the floor, without a record" is final. Time decides only when to fence,
and a mistaken fence costs retryable aborts.

All work is done in *rounds*: one database transaction in one round trip, so a frozen replica holds no lock.

5. Each round stores a higher *beat*. So a round that was given up does nothing after a later one, and a round may be
   repeated. What a round has read counts only if it has written, since only then has it waited for the standby.
6. A beat below one that was confirmed shows that the database has lost writes. All replicas then stop.

Once a second, a round is a *sweep*: it also fences silent slots, prunes finished commits, and lists the refused ones.
The lowest slot in use takes over the unfinished commits of fenced ranges. Two takers would do no harm.
"""

from __future__ import annotations

from dataclasses import dataclass, field
from typing import TYPE_CHECKING, Final, NamedTuple, Protocol

from orbit_net._transports.transactions.core.commits import NUMBER_BITS
from orbit_net._transports.transactions.core.coordinator import FORGOTTEN, PRESUMED_ABORTED
from orbit_net._transports.transactions.core.messages import StateKind, TransactionState
from orbit_net.errors import StorageError

if TYPE_CHECKING:
    from collections.abc import Sequence

    from orbit_net._transports.transactions.core.records import Decided, Failed, Finished
    from orbit_net._transports.transactions.transaction_id import TransactionId

SILENCE: Final = 5.0
"""Seconds without a round after which a slot is fenced: five sweeps, so that a busy replica keeps its slot."""
LONG_SILENCE: Final = 8.0
"""The same for a replica that has only just connected, and so may have missed a short outage of the log. Replicas
that never stay for :data:`SILENCE` must fence too, and in time for locks to be released within 15 s."""


class Rewound(StorageError):
    """The shared log may lack commits that it has confirmed, so it cannot prove an abort."""


class NotWritten(StorageError):
    """The database is read-only, so a round has certainly had no effect."""


class Slot(NamedTuple):
    """A replica's claim. Its transactions have this ``log_id``, and numbers in this ``range``."""

    log_id: int
    range: int

    def has(self, identity: TransactionId) -> bool:
        """Return whether a transaction began under this claim."""
        return identity.log_id == self.log_id and identity.number >> NUMBER_BITS == self.range


@dataclass(slots=True)
class Sweep:
    """The periodic part of a round.

    Attributes:
        adopted: The commits of fenced ranges that the replica already has.
        refusals: The digest of the refused commits that it knows.
        fences: Whether silent slots are fenced. After an outage, the other replicas first need time to reconnect.
        is_recent: Whether the replica has connected so recently that it fences only after :data:`LONG_SILENCE`.
    """

    adopted: Sequence[TransactionId]
    refusals: str
    fences: bool
    is_recent: bool = False


@dataclass(slots=True)
class Round:
    """One database transaction of a replica.

    Attributes:
        slot: The replica's claim.
        beat: The number of this round.
        confirmed: The last beat under this claim that the log has confirmed, or 0.
        floor: The lowest number in the slot that may yet need a record.
        decided: The commits to record.
        ended: The commits that all participants have acknowledged, or that some have refused.
        asked: The transactions whose states to read.
        sweep: The periodic work, if it is due.
        is_last: Whether to free the slot.
    """

    slot: Slot
    beat: int
    confirmed: int
    floor: int
    decided: Sequence[Decided] = ()
    ended: Sequence[Finished | Failed] = ()
    asked: Sequence[TransactionId] = ()
    sweep: Sweep | None = None
    is_last: bool = False


@dataclass(slots=True)
class Result:
    """The findings of a round, unless the replica's slot was fenced.

    Attributes:
        states: The state of each transaction that was asked for.
        replicas: From a sweep, the number of slots in use.
        fenced: The IDs of the slots that it has fenced.
        orphans: The commits that the replica should take over.
        refusals: The digest of the refused commits.
        refused: All of those, unless the replica has sent the same digest.
    """

    states: list[TransactionState]
    replicas: int = 1
    fenced: list[int] = field(default_factory=list)
    orphans: list[Decided] = field(default_factory=list)
    refusals: str = ""
    refused: list[Failed] | None = None


class SharedLog(Protocol):
    """One replica's access to the log. Its methods run one at a time, and raise :class:`StorageError`."""

    async def connect(self) -> None:
        """Connect, unless there is a connection. After a failure of this method, no round has been sent."""

    async def claim(self) -> Slot:
        """Take a free slot, or add one. If the response is lost, that slot is fenced like any silent one."""

    async def run(self, work: Round) -> Result | None:
        """Run a round, or return None if the slot was fenced. After an error, it may or may not have taken effect."""

    async def aclose(self, last: Round | None) -> None:
        """Try to run a last round, and disconnect. Never raises."""


def state_of(number: int, floor: int, horizon: int, *, finished: bool | None, refusal: str | None) -> TransactionState:
    """Apply rule 4. ``finished`` is None without a record. Finished records below ``horizon`` have been pruned."""
    if refusal is not None:
        return TransactionState(StateKind.FAILED, refusal)
    if finished is not None:
        return TransactionState(StateKind.COMMITTED if finished else StateKind.COMMITTING)
    if number >= floor:
        return TransactionState(StateKind.PREPARING)
    return PRESUMED_ABORTED if number >= horizon else FORGOTTEN


def has_lost_writes(work: Round, floor: int | None, beat: int, *, is_held: bool) -> bool:
    """Apply rule 6 to the slot's row, after a round has not matched it. ``floor`` is None without a row."""
    if floor is None or floor >> NUMBER_BITS <= work.slot.range:
        return True  # a fence would have raised it
    is_unclaimed_since = floor >> NUMBER_BITS == work.slot.range + 1 and not is_held
    return is_unclaimed_since and beat < work.confirmed
