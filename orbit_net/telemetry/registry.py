"""Storage for counters, gauges and histograms with bounded label cardinality."""

from __future__ import annotations

from bisect import bisect_left
from functools import partial
from typing import TYPE_CHECKING, Any, Final, TypeAlias, TypeVar

from orbit_net._base.fork import fork_safe_lock
from orbit_net._base.observe.histogram import Histogram

if TYPE_CHECKING:
    from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence

    from orbit_net.telemetry.instruments import Instrument

Cell = TypeVar("Cell")


Labels: TypeAlias = tuple[str, ...]

OTHER: Final = "other"
"""The label value for everything beyond the cardinality limits (gRFC A66)."""

COUNTING: Final = fork_safe_lock()
"""Held while a number changes: event loops in several threads share the cells, and ``+=`` is not atomic."""


class Tally:
    """The value of a counter or gauge."""

    __slots__ = ("number",)

    def __init__(self) -> None:
        self.number: float = 0


class Cells(dict[Labels, Cell]):
    """A dict that creates a cell with ``make(labels)`` on first access, such as ``cells["/a/b", "dns:///c:1"]``.

    ``fold`` maps a key to its labels. Beyond ``most`` label sets, new keys share the cell labelled ``other``, so that
    peers cannot grow the memory use.
    """

    __slots__ = ("_fold", "_make", "_most", "by_labels")

    def __init__(
        self, make: Callable[[Labels], Cell], most: int, fold: Callable[[Labels], Labels] | None = None
    ) -> None:
        super().__init__()
        self._make = make
        self._most = most
        self._fold = fold
        self.by_labels: dict[Labels, Cell] = {}
        """The cells by label set, for export. The dict itself caches the cell of each key."""

    def __missing__(self, key: Labels) -> Cell:
        labels = key if self._fold is None else self._fold(key)
        with COUNTING:
            if labels not in self.by_labels and len(self.by_labels) >= self._most:
                labels = (OTHER,) * len(key)
            cell = self.by_labels.get(labels)
            if cell is None:
                cell = self.by_labels[labels] = self._make(labels)
            if len(self) < self._most:
                self[key] = cell
        return cell


Readings: TypeAlias = "Sequence[tuple[Labels, float | Histogram]]"
"""What was counted for each set of labels."""

Family: TypeAlias = "tuple[Instrument, Readings]"


class Tallies:
    """Keeps the numbers of some instruments, each for at most ``most`` sets of labels."""

    def __init__(self, instruments: Iterable[Instrument], most: int) -> None:
        self._numbers: dict[Instrument, Cells[Tally]] = {}
        self._histograms: dict[Instrument, Cells[Histogram]] = {}
        for one in instruments:
            if one.kind == "histogram":
                self._histograms[one] = Cells(partial(_histogram, one), most)
            else:
                self._numbers[one] = Cells(lambda _: Tally(), most)

    def add(self, instrument: Instrument, *labels: str, number: float = 1) -> None:
        """Count one more, or change a gauge by ``number``."""
        with COUNTING:
            self._numbers[instrument][labels].number += number

    def set(self, instrument: Instrument, *labels: str, number: float) -> None:
        """Set a gauge."""
        self._numbers[instrument][labels].number = number

    def zero(self, instrument: Instrument, *labels: str) -> None:
        """Set a gauge to 0, if it has a series with these labels."""
        if (tally := self._numbers[instrument].by_labels.get(labels)) is not None:
            tally.number = 0

    def drop(self, instrument: Instrument, *labels: str) -> None:
        """Remove a series of a gauge, if there is one."""
        with COUNTING:
            self._numbers[instrument].pop(labels, None)
            self._numbers[instrument].by_labels.pop(labels, None)

    def replace(self, instrument: Instrument, first: str, numbers: Mapping[str, float]) -> None:
        """Set all series of a gauge with two labels whose first one is ``first``. ``numbers`` are by the second."""
        for labels in list(self._numbers[instrument].by_labels):
            if labels[0] == first and labels[1] not in numbers:
                self.drop(instrument, *labels)
        for second, number in numbers.items():
            self.set(instrument, first, second, number=number)

    def record(self, instrument: Instrument, *labels: str, value: float) -> None:
        """Count a value of a histogram."""
        with COUNTING:
            self._histograms[instrument][labels].record(value)

    def histograms(self, instrument: Instrument) -> Cells[Histogram]:
        """Return the cells of a histogram, for code that records too often to look them up. Hold ``COUNTING``."""
        return self._histograms[instrument]

    def counter(self, instruments: Mapping[type[Any], Instrument]) -> Callable[[type[Any], Labels, float], None]:
        """Return a function that records seconds in the histogram of a kind of event, without that event."""
        cells = {kind: self._histograms[instrument] for kind, instrument in instruments.items()}

        def count(kind: type[Any], labels: Labels, seconds: float) -> None:
            cell = cells[kind][labels]
            with COUNTING:
                cell.counts[bisect_left(cell.bounds, seconds)] += 1
                cell.total += seconds

        return count

    def forget_gauges(self) -> None:
        """Drop all gauges, which would go stale once observation stops."""
        for instrument, numbers in self._numbers.items():
            if instrument.kind == "gauge":
                numbers.clear()
                numbers.by_labels.clear()

    def families(self) -> Iterator[Family]:
        """Yield what was counted."""
        for instrument, numbers in self._numbers.items():
            yield instrument, [(labels, tally.number) for labels, tally in list(numbers.by_labels.items())]
        for instrument, histograms in self._histograms.items():
            yield instrument, list(histograms.by_labels.items())


def _histogram(instrument: Instrument, _: Labels) -> Histogram:
    return Histogram(instrument.bounds)
