"""Counters, gauges and histograms of what is rare beside calls: connections, actors, transactions, terms of Raft."""

from __future__ import annotations

from functools import partial
from typing import TYPE_CHECKING

from orbit_net._base.observe.histogram import Histogram
from orbit_net.telemetry.cells import COUNTING, Cells, Tally

if TYPE_CHECKING:
    from collections.abc import Iterable, Iterator

    from orbit_net.telemetry.cells import Family, Labels
    from orbit_net.telemetry.instruments import Instrument

__all__ = ["Tallies"]


class Tallies:
    """Keeps the numbers of some instruments, each for at most ``most`` sets of labels."""

    def __init__(self, instruments: Iterable[Instrument], most: int) -> None:
        self._numbers: dict[Instrument, Cells[Tally]] = {}
        self._spreads: dict[Instrument, Cells[Histogram]] = {}
        for one in instruments:
            if one.kind == "histogram":
                self._spreads[one] = Cells(partial(_spread, one), most)
            else:
                self._numbers[one] = Cells(_tally, most)

    def add(self, instrument: Instrument, *labels: str, number: float = 1) -> None:
        """Count one more, or change a gauge by ``number``."""
        with COUNTING:
            self._numbers[instrument][labels].number += number

    def set(self, instrument: Instrument, *labels: str, number: float) -> None:
        """Have a gauge say ``number``."""
        self._numbers[instrument][labels].number = number

    def record(self, instrument: Instrument, *labels: str, value: float) -> None:
        """Count a value of a histogram."""
        with COUNTING:
            self._spreads[instrument][labels].record(value)

    def forget_gauges(self) -> None:
        """Forget how things are: nobody tells any more how they change."""
        for instrument, numbers in self._numbers.items():
            if instrument.kind == "gauge":
                numbers.clear()
                numbers.by_labels.clear()

    def families(self) -> Iterator[Family]:
        """Yield what was counted."""
        for instrument, numbers in self._numbers.items():
            yield instrument, [(labels, tally.number) for labels, tally in list(numbers.by_labels.items())]
        for instrument, spreads in self._spreads.items():
            yield instrument, list(spreads.by_labels.items())


def _tally(_: Labels) -> Tally:
    return Tally()


def _spread(instrument: Instrument, _: Labels) -> Histogram:
    return Histogram(instrument.bounds)
