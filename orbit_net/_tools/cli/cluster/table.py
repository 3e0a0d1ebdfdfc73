"""The table model of ``orbit-net status`` and ``top``, independent of rendering."""

from __future__ import annotations

from dataclasses import dataclass, replace
from enum import Enum, auto
from typing import TYPE_CHECKING, NamedTuple

if TYPE_CHECKING:
    from collections.abc import Sequence


class Tone(Enum):
    """The severity of a cell, which sets its colour."""

    PLAIN = auto()
    GOOD = auto()
    WARNING = auto()
    BAD = auto()


class Cell(NamedTuple):
    """A table cell: untrusted text and a sort key. None sorts last."""

    text: str
    order: float | str | None = None
    tone: Tone = Tone.PLAIN


class Column(NamedTuple):
    """A table column. Numeric columns are right-aligned and sort in descending order."""

    title: str
    is_number: bool = False
    spare: int = 0
    """On a narrow screen, columns are dropped from the highest value down; 0 is never dropped."""


class Row(NamedTuple):
    """A table row, and the target of the node that selecting it opens, if any."""

    cells: Sequence[Cell]
    target: str = ""


@dataclass(frozen=True, slots=True)
class TextTable:
    """A table; one without rows is not shown."""

    title: str
    columns: Sequence[Column]
    rows: Sequence[Row]

    def sorted_by(self, column: int, *, is_reversed: bool) -> TextTable:
        """Return the table sorted by a column, which is marked. Rows without a value come last."""
        column %= len(self.columns)
        sorting = self.columns[column]
        descending = sorting.is_number != is_reversed
        known = [row for row in self.rows if row.cells[column].order is not None]
        known.sort(key=lambda row: row.cells[column].order, reverse=descending)  # type: ignore[arg-type, return-value]
        unknown = [row for row in self.rows if row.cells[column].order is None]
        columns = list(self.columns)
        columns[column] = sorting._replace(title=f"{sorting.title}{'▼' if descending else '▲'}", spare=0)
        return replace(self, columns=columns, rows=[*known, *unknown])


@dataclass(frozen=True, slots=True)
class Screen:
    """One screen: a heading line and tables."""

    heading: Sequence[Cell]
    tables: Sequence[TextTable]

    @property
    def targets(self) -> list[str]:
        """The targets of the selectable nodes, from top to bottom."""
        return [row.target for table in self.tables for row in table.rows if row.target]
