"""Tables of text: what a screen shows, before anybody knows how it is drawn."""

from __future__ import annotations

from dataclasses import dataclass, replace
from enum import Enum, auto
from typing import TYPE_CHECKING, NamedTuple

if TYPE_CHECKING:
    from collections.abc import Sequence


class Tone(Enum):
    """What a text means for whoever looks at it."""

    PLAIN = auto()
    GOOD = auto()
    WARNING = auto()
    BAD = auto()


class Cell(NamedTuple):
    """A text of which nothing is trusted, and what it is sorted by: None comes last."""

    text: str
    order: float | str | None = None
    tone: Tone = Tone.PLAIN


class Column(NamedTuple):
    """A column; numbers stand on the right, and the greatest comes first when rows are sorted by it."""

    title: str
    is_number: bool = False
    spare: int = 0
    """Where the screen is too narrow, columns are left out, the greatest number first; 0 stays."""


class Row(NamedTuple):
    """Cells, one for each column, and the node that the row is about, if it can be looked into."""

    cells: Sequence[Cell]
    target: str = ""


@dataclass(frozen=True, slots=True)
class TextTable:
    """A table; one without rows is not shown."""

    title: str
    columns: Sequence[Column]
    rows: Sequence[Row]

    def sorted_by(self, column: int, *, is_reversed: bool) -> TextTable:
        """Return it with its rows in the order of a column, which is marked; what has no value there comes last."""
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
    """What is shown: a line on top, and tables."""

    heading: Sequence[Cell]
    tables: Sequence[TextTable]

    @property
    def targets(self) -> list[str]:
        """The nodes that can be looked into, from top to bottom."""
        return [row.target for table in self.tables for row in table.rows if row.target]
