"""An actor's lock for transactions, and the decision which transaction runs, waits or aborts. No I/O.

Deadlocks are prevented by a variant of wait-die. A transaction that finds the lock taken waits for a limited time, and
aborts if it still lacks the lock. Older transactions may wait longer:

- If the transaction is younger than the lock's holder, it waits only about 10 ms. In plain wait-die, it would abort
  immediately.
- If it is older than the holder, it waits for up to 1 s. In plain wait-die, it would wait without a limit. But a
  deadlock can also involve an ordinary actor call, which never aborts, and only the limit ends such a deadlock.

After an abort, the actor that started the transaction (its *root*) ends its turn. If the caller's deadline leaves
enough time, the root then starts the transaction again. The new attempt keeps the start time of the first, so the
transaction eventually is the oldest, and gets its locks.
"""

from __future__ import annotations

from dataclasses import dataclass, field
from typing import TYPE_CHECKING, Final

from orbit_net._actors.classes.header import Header
from orbit_net._base.strict_json import read_json
from orbit_net._orbit_node.durable.turns.transaction import EFFECT, UNKNOWN, Transaction

if TYPE_CHECKING:
    from collections.abc import Callable, Iterable

    from orbit_net._actors.classes.records.document import Document

GRACE: Final = 0.01
"""Seconds that a transaction waits for an older one."""
_MAX_WAIT: Final = 1.0
"""Seconds that a transaction waits for anything else, since a cycle may also pass through an ordinary turn."""
_LOCK: Final = 2.0
"""Seconds after which a lock expires, plus twice the duration of the transaction's longest earlier attempt."""
_MAX_LOCK: Final = 60.0
_OVERTAKE: Final = 8
"""Turns of transactions that may overtake the head of the mailbox in a row. They go first because they hold locks."""
_MAX_BACKOFF: Final = 0.25
"""Maximum seconds before a transaction is attempted again."""


@dataclass(slots=True)
class Lock:
    """A participant's tentative changes. Until it is released or expires, the actor runs only that transaction."""

    transaction: str
    token: str
    document: Document
    written: bool = False
    turns: int = 0
    effects: list[Callable[[], None]] = field(default_factory=list)

    @property
    def progress(self) -> int:
        """The ``turns`` of the actor's entry in the transaction."""
        return self.turns + EFFECT * len(self.effects)


class Locks:
    """The lock of one activation, and the age of the transaction that runs a turn there or holds it."""

    __slots__ = ("_aborted", "_overtaken", "_owner", "lock")

    def __init__(self) -> None:
        self.lock: Lock | None = None
        self._owner: Header | None = None
        self._aborted: dict[str, Header] = {}
        """By method, the age of the transactions of timers and reminders that will be attempted again."""
        self._overtaken = 0

    def is_held_by(self, header: Header) -> bool:
        """Return whether a call belongs to the transaction that holds the lock."""
        return self.lock is not None and self.lock.transaction == header.transaction

    def must_give_up(self, header: Header, waited: float) -> bool:
        """Return whether a queued call of a transaction has waited too long."""
        owner = self._owner
        return waited >= (GRACE if owner is not None and _rank(owner) < _rank(header) else _MAX_WAIT)

    def choose(self, queued: Iterable[Header]) -> int | None:
        """Return the index of the queued call of the oldest transaction that may overtake the others, or None."""
        if self.lock is None and self._overtaken >= _OVERTAKE:
            return None
        may_run = self.is_held_by if self.lock is not None else lambda header: bool(header.transaction)
        ranks = [(_rank(header), index) for index, header in enumerate(queued) if may_run(header)]
        self._overtaken += bool(ranks)
        return min(ranks)[1] if ranks else None

    def take_in_order(self) -> None:
        """Record that the head of the mailbox runs."""
        self._overtaken = 0

    def begin(self, header: Header, name: str, now: int, scheduled: str = "") -> Transaction:
        """Join or start the transaction ``name``. ``scheduled`` is the method of a timer or reminder."""
        header = self._aborted.pop(scheduled, header)
        self._owner = Header(transaction=name, started=header.started or now, longest=header.longest)
        return Transaction(self._owner)

    def keep_age(self, scheduled: str, header: Header) -> None:
        """Record the age for the next attempt of a timer's or reminder's transaction."""
        self._aborted[scheduled] = header

    def end_turn(self) -> None:
        """Record the end of a turn."""
        if self.lock is None:
            self._owner = None

    def join(self, name: str, token: str, before: Document, after: Document | None) -> Lock:
        """Add a successful turn to the lock, which is taken with ``token`` unless it is held."""
        lock = self.lock = self.lock or Lock(name, token, before)
        if after is not None:
            lock.document, lock.written = after, True
        lock.turns += 1
        return lock

    def outcome_in(self, arguments: str) -> int | None:
        """Return the outcome that a root reports for the current lock, or None if the report is about another."""
        try:
            token, turns, outcome = read_json(arguments)
        except (ValueError, TypeError):
            return None
        if self.lock is None or token != self.lock.token or type(outcome) is not int:
            return None
        return outcome if turns == self.lock.progress else UNKNOWN

    def release(self) -> Lock | None:
        """Release the lock, and return it."""
        lock, self.lock = self.lock, None
        if lock is not None:
            self._owner = None
        return lock


def lock_seconds(header: Header) -> float:
    """Return how long a participant keeps its lock for a transaction."""
    return min(_LOCK + header.longest / 500, _MAX_LOCK)


def retry_delay(attempt: int, took: float, left: float, jitter: float) -> float | None:
    """Return the seconds until a root tries again after a conflict; ``jitter`` is from 0.5 to 1.

    It is None if that attempt could end after the ``left`` seconds, which would leave the caller without an outcome.
    """
    delay: float = jitter * min(GRACE / 2 * 2 ** min(attempt, 10), _MAX_BACKOFF)
    return delay if delay + 2 * took < left else None


def _rank(header: Header) -> tuple[int, str]:
    """Return the order of transactions, the oldest first."""
    return header.started, header.transaction
