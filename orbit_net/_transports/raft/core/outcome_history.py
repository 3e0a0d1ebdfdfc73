"""A node's history of the outcomes of ``apply``, which it stores so that a replay cannot change them. It does no I/O.

The history has two uses, with different standards of proof:

- **A replay** must repeat what this log's earlier runs have done. An entry that has succeeded must not raise, and a
  *binding* exception must not turn into a success.
- **Other nodes** get only first-hand outcomes: those of entries that no earlier run can have applied. A state machine
  that stores its index skips a replayed command without an exception, even one that has raised.

An exception is binding if it is first-hand on this node or on a voter. Any other may come from new code that replays a
log without a history, and a return to the earlier code must then apply the command.
"""

from __future__ import annotations

from bisect import bisect_left, bisect_right
from collections import deque
from dataclasses import dataclass
from typing import TYPE_CHECKING, Final

from orbit_net._transports.raft.core.outcomes import SURVEY, OutcomeReport

if TYPE_CHECKING:
    from collections.abc import Iterable, Sequence

_MAX_RAISED: Final = 100_000
"""The entries with an exception that a node retains: ten times the default length of the log."""
_MAX_REPORTED: Final = 1_000
"""The entries with an exception in one report, which spares a node that replays its log a round trip for each."""
_MAX_RESULTS: Final = 1_048_576
"""Characters of the latest results of keyed commands that a node retains. Each record has all of them."""
_RESULT: Final = 20
"""Characters that a result needs in a record beside its text."""


@dataclass(frozen=True, slots=True)
class OutcomeRecord:
    """The stored outcomes of the entries after ``after``, up to ``applied``. Those in neither list have succeeded.

    Attributes:
        binding: The entries with a binding exception.
        replayed: The entries with any other exception.
        first_hand: The first and the last index of each range whose outcomes are first-hand.
        results: The index and the JSON text in the receipt of each keyed command that a replay would apply.
    """

    after: int = 0
    applied: int = 0
    binding: Sequence[int] = ()
    replayed: Sequence[int] = ()
    first_hand: Sequence[tuple[int, int]] = ()
    results: Sequence[tuple[int, str]] = ()


class OutcomeHistory:
    """The outcomes of ``apply`` on ``node``, in this run and in those of a loaded record.

    Attributes:
        known_from: The first index that no earlier run can have applied, or None while that is unknown.
        applied: The last entry that any run has finished, as far as :meth:`advance` has reported it.
        last_binding: The last entry with a binding exception.
    """

    def __init__(self, node: str) -> None:
        self.known_from: int | None = None
        self.applied = 0
        self.last_binding = 0
        self._node = node
        self._forgotten = 0
        self._raised: list[int] = []
        self._binding: set[int] = set()
        self._first_hand: Sequence[tuple[int, int]] = ()  # in earlier runs
        self._earlier_results: dict[int, str] = {}
        self._results: deque[tuple[int, str]] = deque()
        self._results_size = 0

    # --- changes ---------------------------------------------------------------------------------

    def load(self, record: OutcomeRecord) -> None:
        """Take over the outcomes of the earlier runs."""
        self.applied = record.applied
        self._forgotten = record.after
        self._raised = sorted([*record.binding, *record.replayed])
        self._first_hand = record.first_hand
        self._earlier_results = dict(record.results)
        self.bind(record.binding)
        for index, text in record.results:
            self.record_result(index, text)

    def advance(self, applied: int) -> None:
        """Record that the entries up to ``applied`` are finished."""
        self.applied = max(self.applied, applied)

    def record(self, index: int) -> None:
        """Record an exception at ``index``."""
        if not self.has_raised(index):
            self._raised.insert(bisect_left(self._raised, index), index)
        if self.known_from is not None and index >= self.known_from:
            self.bind([index])
        if len(self._raised) > _MAX_RAISED:
            self.forget(self._raised[_MAX_REPORTED])

    def bind(self, raised: Iterable[int]) -> None:
        """Record exceptions that are first-hand on some node. This node's own success overrules them."""
        for index in raised:
            if not self.has_succeeded(index):
                self._binding.add(index)
                self.last_binding = max(self.last_binding, index)

    def unbind(self, index: int) -> None:
        """Let a replay apply the entry at ``index``, because it has succeeded on a voter."""
        self._binding.discard(index)

    def record_success(self, index: int) -> None:
        """Record the success of a replayed entry, which replaces an exception that is not binding."""
        if self.has_raised(index):
            del self._raised[bisect_left(self._raised, index)]

    def record_result(self, index: int, text: str) -> None:
        """Record the result in the receipt of a keyed command, unless an earlier run has."""
        results = self._results
        if results and index <= results[-1][0]:
            return
        results.append((index, text))
        self._results_size += len(text) + _RESULT
        while self._results_size > _MAX_RESULTS:
            self._drop_result()

    def _drop_result(self) -> None:
        _, text = self._results.popleft()
        self._results_size -= len(text) + _RESULT

    def forget(self, index: int) -> None:
        """Know nothing about the entries up to ``index``, as when a snapshot has replaced them."""
        if index > self._forgotten:
            self._forgotten = index
        del self._raised[: bisect_right(self._raised, index)]
        self._binding = {each for each in self._binding if each > index}

    # --- queries ---------------------------------------------------------------------------------

    def has_raised(self, index: int) -> bool:
        """Return whether the entry at ``index`` has raised on this node."""
        at = bisect_left(self._raised, index)
        return at < len(self._raised) and self._raised[at] == index

    def has_succeeded(self, index: int) -> bool:
        """Return whether this node is known to have applied the entry at ``index`` without an exception."""
        return self._forgotten < index <= self.applied and not self.has_raised(index)

    def is_binding(self, index: int) -> bool:
        """Return whether the outcome of the entry at ``index`` must be an exception."""
        return index in self._binding

    def earlier_result(self, index: int) -> str | None:
        """Return the result that an earlier run has put into the receipt of the keyed command at ``index``."""
        return self._earlier_results.get(index)

    def report(self, index: int, applied: int) -> OutcomeReport | None:
        """Return the outcomes from ``index`` on, or None if the node has not got there."""
        applied = max(applied, self.applied)
        if index == SURVEY:
            finished = frozenset(each for each in self._binding if each <= applied)
            return OutcomeReport(self._node, SURVEY, applied, SURVEY, finished)
        last = max([applied, *self._raised[-1:]])  # the node may be paused at an exception of its own
        if last < index:
            return None
        known_from = self.known_from
        for first, end in self._first_hand:
            if end >= index:
                known_from, last = first, min(last, end)
                break
        start = bisect_left(self._raised, index)
        raised = self._raised[start : min(start + _MAX_REPORTED, bisect_right(self._raised, last))]
        if len(raised) == _MAX_REPORTED:
            last = raised[-1]
        known_from = last + 1 if known_from is None else max(known_from, self._forgotten + 1)
        return OutcomeReport(self._node, index, last, known_from, frozenset(raised))

    def to_record(self, base: int, snapshot: int) -> OutcomeRecord:
        """Return what a node must store whose log continues after ``base``, and whose replay after ``snapshot``."""
        after = max(self._forgotten, base)
        raised = self._raised[bisect_right(self._raised, after) : bisect_right(self._raised, self.applied)]
        first_hand = [each for each in self._first_hand if each[1] > after]
        if self.known_from is not None and self.known_from <= self.applied:
            first_hand.append((self.known_from, self.applied))
        while self._results and self._results[0][0] <= snapshot:
            self._drop_result()
        return OutcomeRecord(
            after,
            self.applied,
            [each for each in raised if each in self._binding],
            [each for each in raised if each not in self._binding],
            first_hand,
            list(self._results),
        )
