"""Renders the tables of ``orbit-net status`` and ``top`` with rich, which handles character widths and colours."""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

from rich.cells import cell_len, set_cell_size
from rich.text import Text

from orbit_net._base.log.escape import printable
from orbit_net._tools.cli.cluster.table import Tone

if TYPE_CHECKING:
    from collections.abc import Iterable, Sequence

    from rich.console import Console, ConsoleOptions, RenderResult

    from orbit_net._tools.cli.cluster.table import Cell, Column, Screen, TextTable


_STYLES: Final = {Tone.PLAIN: "", Tone.GOOD: "green", Tone.WARNING: "yellow", Tone.BAD: "bold red"}
_GAP: Final = "  "
_NARROW: Final = 24
"""The width to which text columns, except the last, shrink on a narrow terminal."""


def heading_line(cells: Iterable[Cell]) -> Text:
    """Return the heading of a screen."""
    return Text("  ·  ").join(_text(cell) for cell in cells)


def _text(cell: Cell) -> Text:
    # Text has no markup and control characters are escaped, so a peer's text cannot act on the terminal.
    return Text(printable(cell.text), _STYLES[cell.tone])


def table_lines(table: TextTable, width: int | None = None, chosen: str = "") -> list[Text]:
    """Return the title, the columns' titles and a line for each row, ``width`` wide at most; nothing without rows.

    The row about the node ``chosen`` is marked.
    """
    if not table.rows:
        return []
    texts = [[_text(cell) for cell in row.cells] for row in table.rows]
    widths = _widths(table.columns, texts, width)
    lines = [Text(table.title, "bold")] if table.title else []
    titles = [Text(column.title) for column in table.columns]
    if any(column.title for column in table.columns):
        lines.append(_line(titles, table.columns, widths, "dim"))
    for row, cells in zip(table.rows, texts, strict=True):
        lines.append(_line(cells, table.columns, widths, "reverse" if row.target and row.target == chosen else ""))
    for line in lines:
        if width is not None:
            line.truncate(width, overflow="ellipsis")
    return lines


def _widths(columns: Sequence[Column], rows: Sequence[Sequence[Text]], room: int | None) -> dict[int, int]:
    """Return the width of each column that fits into ``room``, by index."""
    widths = {
        place: max(cell_len(column.title), *(cell_len(row[place].plain) for row in rows))
        for place, column in enumerate(columns)
    }
    if room is None or _total(widths) <= room:
        return widths
    for place in list(widths)[:-1]:
        if not columns[place].is_number:
            widths[place] = min(widths[place], _NARROW)
    for place in sorted(widths, key=lambda place: -columns[place].spare):
        if _total(widths) <= room or not columns[place].spare:
            break
        del widths[place]
    return widths


def _total(widths: dict[int, int]) -> int:
    return sum(widths.values()) + len(_GAP) * (len(widths) - 1)


def _line(cells: Sequence[Text], columns: Sequence[Column], widths: dict[int, int], style: str) -> Text:
    line = Text(style=style)
    last = max(widths)
    for place, width in widths.items():
        text = cells[place].copy()
        missing = width - cell_len(text.plain)
        if missing < 0:
            text = Text(f"{set_cell_size(text.plain, width - 1)}…", text.style)
        if columns[place].is_number:
            text.pad_left(max(0, missing))
        elif place != last or style == "reverse":
            text.pad_right(max(0, missing))
        line.append_text(text)
        if place != last:
            line.append(_GAP)
    line.rstrip()
    return line


class Picture:
    """A full-screen renderable: the heading, the visible lines of the tables, and the key help.

    ``first`` is the scroll position, which rendering adjusts so that the row of the node ``chosen`` stays visible.
    """

    def __init__(self, screen: Screen, keys: str, *, chosen: str = "", first: int = 0) -> None:
        self._screen = screen
        self._keys = keys
        self._chosen = chosen
        self.first = first

    def __rich_console__(self, console: Console, options: ConsoleOptions) -> RenderResult:
        width, height = options.max_width, options.height or console.height
        heading = heading_line(self._screen.heading)
        heading.truncate(width, overflow="ellipsis")
        lines = [Text()]
        marked = 0
        for table in self._screen.tables:
            rows = table_lines(table, width, self._chosen)
            places = [place for place, row in enumerate(reversed(table.rows)) if row.target == self._chosen != ""]
            if places:
                marked = len(lines) + len(rows) - 1 - places[0]
            lines += [*rows, Text()] if rows else []
        room = max(1, height - 2)
        self.first = min(max(self.first, marked - room + 1), max(0, len(lines) - room))
        shown = lines[self.first : self.first + room]
        yield from (heading, *shown, *[Text()] * (room - len(shown)))
        keys = Text(self._keys, "dim", end="")
        keys.truncate(width, overflow="ellipsis")
        yield keys
