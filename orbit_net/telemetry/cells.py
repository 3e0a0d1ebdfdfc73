"""Where numbers are kept: a cell for each set of labels, and never more cells than there may be."""

from __future__ import annotations

from typing import TYPE_CHECKING, Final, TypeAlias, TypeVar

from orbit_net._base.fork import fork_safe_lock

if TYPE_CHECKING:
    from collections.abc import Callable, Sequence

    from orbit_net._base.observe.histogram import Histogram
    from orbit_net.telemetry.instruments import Instrument

__all__ = ["COUNTING", "OTHER", "Cells", "Family", "Labels", "Readings", "Tally"]

Cell = TypeVar("Cell")

Labels: TypeAlias = tuple[str, ...]

OTHER: Final = "other"
"""The label of what has none of its own (gRFC A66)."""

COUNTING: Final = fork_safe_lock()
"""Held while a number changes: event loops in several threads share the cells, and ``+=`` is not atomic."""


class Tally:
    """A number that goes up, or up and down."""

    __slots__ = ("number",)

    def __init__(self) -> None:
        self.number: float = 0


class Cells(dict[Labels, Cell]):
    """A cell for each key, ``cells["/a/b", "dns:///c:1"]``: ``make(labels)`` is called when it is first asked for.

    ``fold`` gives the labels of a key. With ``most`` of them there are no new ones: what comes then shares the cell
    whose labels are all ``other``, so that neither who calls nor who is called decides how much memory this takes.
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
        """What there is to show. The dictionary itself remembers which cell a key has."""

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
