"""Collects the writes of a transaction across actors, as its nested calls return. No I/O.

The actor that starts a transaction is its *root*, and the actors that are called within it are its *participants*. A
participant runs its method on tentative state, and saves nothing. Instead, it returns its write to its caller, together
with the result. The root finally commits all writes in one atomic operation of the store.

The root's commit fails if any record no longer has the version that was read. This version check is enough to make
transactions serializable.

Participants also lock themselves for the transaction (:mod:`.locks`), but only to make the version check fail less
often. Correctness does not depend on the locks, so a lock may safely expire at any time.

Rules
-----

- The transactional method runs again in three cases: its transaction conflicts with another, transactions wait for each
  other in a cycle, or one of the participating actors is lost. In a conflict, the older transaction wins.
- A timer that an actor sets within a transaction starts only when the transaction commits. This also holds for an actor
  without state.
- A timer that a ``@reentrant`` method sets starts only when that method returns.
- A transactional method that is called within a transaction joins that transaction.
- A transaction locks each actor that it calls. The locks expire, so that the actors are unlocked even if the actor that
  started the transaction is lost with its node. A lock lasts 2 s in the transaction's first attempt, even if the
  transaction is still running.
- A slow transaction that outlasts its locks still commits, unless another call has changed its actors meanwhile.
- A transaction that is retried gets longer locks. Each lock then lasts the usual 2 s, plus twice the duration of the
  longest earlier attempt. After an attempt of 5 s, for example, the locks last 12 s. No lock lasts longer than 60 s.

An ordinary method may call a transactional method of its own actor, such as ``self.pay()``:

- As soon as ``pay`` calls an actor, a transaction starts. The transaction lasts until the end of the turn, so it also
  covers the calls that the ordinary method makes after ``pay`` has returned.
- If that transaction conflicts with another, the whole turn runs again, including the ordinary method.
- If ``pay`` raises after it has changed any actor's state, reminders or timers, the turn fails with
  ``TransactionAborted``. The turn fails even if the ordinary method catches the exception from ``pay``.
- If ``pay`` raises before any change, the ordinary method can catch the error and continue.
- To detect a change, the runtime compares the state before and after ``pay``. State that does not fit its annotations
  cannot be compared, and counts as changed. With such state, an exception from ``pay`` always fails the turn.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Final, NamedTuple

from orbit_net._actors.classes.encoding.values import Converters
from orbit_net._actors.state.store import Write
from orbit_net._base.strict_json import read_json, write_unicode_json
from orbit_net._transports.streams.failure import refusal
from orbit_net._transports.streams.reply_to import ABORTED, CONFLICT
from orbit_net.model import InvocationFailure, InvocationValue

if TYPE_CHECKING:
    from orbit_net._actors.classes.header import Header

NOT_COMMITTED: Final = -2
UNKNOWN: Final = -1
"""Outcomes for a participant. Any other is the version of its record after the commit, or 0 if it has none."""
NO_RECORD: Final = -1
"""The version in the entry of an actor without state, which takes part only to be sent the outcome."""
EFFECT: Final = 1 << 32
"""Added to an entry's ``turns`` for each pending effect, such as a timer. 0.2.0 would reject a further field."""


class Entry(NamedTuple):
    """One actor's part of a transaction: the fields of its :class:`Write`, its lock, and its turns under that lock.

    ``lock`` is empty if the actor was only read by a re-entrant method.
    """

    actor: str
    version: int
    fence: int
    data: str | None
    due: int | None
    previous_due: int | None
    lock: str = ""
    turns: int = 0

    def write(self) -> Write:
        """Return the write for the store."""
        data = None if self.data is None else self.data.encode()
        return Write(self.actor, self.version, self.fence, data, self.due, self.previous_due)


_read_response: Final = Converters().of(tuple[str, list[Entry]]).decode


class Transaction:
    """One turn's view of a transaction: the entries of the actors that it has called, directly or not."""

    __slots__ = ("calls", "entries", "failure", "header", "opener_failure", "outcomes")

    def __init__(self, header: Header) -> None:
        self.header = header
        """The header of the calls that join it."""
        self.entries: dict[str, Entry] = {}
        self.calls = 0
        """The calls in progress."""
        self.failure: InvocationFailure | None = None
        """Why it cannot commit any more."""
        self.opener_failure = ""
        """Why the directly called method that began it has failed. It is reported unless the turn recovers."""
        self.outcomes: dict[str, int] | None = {}
        """The outcome for each participant after the turn, by default NOT_COMMITTED. None if the caller reports it."""

    def fail(self, reason: str, *, retry: bool) -> None:
        """Prevent the commit. A conflict takes precedence, since other errors may be its consequences."""
        if self.failure is None or (retry and self.failure.platform != CONFLICT):
            self.failure = refusal(reason, CONFLICT if retry else ABORTED)

    def committed(self, versions: dict[str, int]) -> None:
        """Record the commit, with the new versions of the actors that have a record."""
        self.outcomes = dict.fromkeys(self.entries, 0) | versions

    def aged(self, header: Header, seconds: float) -> Header:
        """Return the root's ``header`` for the attempt after this one, which took ``seconds``."""
        longest = max(self.header.longest, int(seconds * 1_000))
        return header._replace(started=self.header.started, longest=longest, attempt=header.attempt + 1)

    def add(self, entry: Entry) -> None:
        """Merge an entry with the one that the transaction already has of that actor."""
        known = self.entries.setdefault(entry.actor, entry)
        if known.version != entry.version or (known.lock and entry.lock and known.lock != entry.lock):
            self.fail(f"{entry.actor} lost its lock during the transaction", retry=True)
        if entry.turns > known.turns:
            self.entries[entry.actor] = entry

    def changes(self) -> dict[str, tuple[str | None, int]]:
        """Return the record and the number of effects of each participant that was not only read."""
        changed = (one for one in self.entries.values() if one.data is not None or one.turns >= EFFECT)
        return {one.actor: (one.data, one.turns // EFFECT) for one in changed}

    def response(self, value: str) -> InvocationValue:
        """Return a participant's response, which hands its entries over to the caller."""
        self.outcomes = None
        return InvocationValue(write_unicode_json([value, list(self.entries.values())]))

    def receive(self, response: str) -> str:
        """Take the entries from a participant's response, and return its result. Raises :class:`ValueError`."""
        value, entries = _read_response(read_json(response))
        for entry in entries:
            self.add(entry)
        return str(value)

    def verdict(self, result: InvocationValue | InvocationFailure) -> InvocationValue | InvocationFailure:
        """Return the outcome of a turn whose method gave ``result``."""
        if self.opener_failure and isinstance(result, InvocationFailure):
            self.fail(self.opener_failure, retry=False)
        if self.calls:
            self.fail("the transaction was aborted: its method returned before all its calls did", retry=False)
        if self.failure is None or (isinstance(result, InvocationFailure) and self.failure.platform == ABORTED):
            return result
        return self.failure
