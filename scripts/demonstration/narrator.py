"""What the demo prints: the story, and the cluster as ``orbit-net top`` shows it."""

from __future__ import annotations

import textwrap
from collections.abc import Sequence
from dataclasses import replace
from pathlib import Path
from typing import Final

import anyio
from rich.console import Console, ConsoleOptions, RenderResult
from rich.live import Live
from rich.rule import Rule
from rich.text import Text

from orbit_net._tools.cli.cluster import NodeList, Screen
from orbit_net._tools.cli.cluster.cluster_screen import cluster_screen
from orbit_net._tools.cli.cluster.overview import overview
from orbit_net._tools.cli.cluster.picture import Picture, heading_line, table_lines
from orbit_net._tools.cli.cluster.table import Cell
from orbit_net._tools.cli.cluster.watch import ClusterWatch

from .nodes import new_channel
from .portrait import draw

_WIDEST: Final = 100
_MARGIN: Final = "   "
_HEIGHT: Final = 18
"""Lines of the live view, where there is room for them and for as many of the story."""

_LEISURE: Final = 40.0
"""Seconds after which readers get no time of their own any more: a busy machine gives them enough."""


class Narrator:
    """Prints lines that stay. At a terminal there is the live view below them; elsewhere, tables between them."""

    def __init__(self, targets: Sequence[str], command: str) -> None:
        self._census = NodeList(targets, anyio.current_time())
        self._watch = ClusterWatch(self._census, new_channel, interval=0.5, patience=1.0)
        self._console = Console(highlight=False)
        self._command = command
        self._steps = 0
        self._hurry = anyio.current_time() + _LEISURE

    async def run(self) -> None:
        """Watch the nodes, and show them where that is possible, until cancelled."""
        async with anyio.create_task_group() as tasks:
            tasks.start_soon(self._watch.run)
            if self._console.is_terminal:
                await self._show()

    async def _show(self) -> None:
        with Live(console=self._console, auto_refresh=False, transient=True) as live:
            while True:
                live.update(_Below(self._screen(), self._command), refresh=True)
                await self._watch.changed.wait()
                await anyio.sleep(0.1)  # three nodes answer in the same moment

    def _screen(self) -> Screen:
        """Return the screen of ``top`` without the links, for which there is no room, and without nodes to come."""
        known = [sighting for sighting in self._census if sighting.report is not None]
        if not known:
            return Screen([Cell("no node runs yet")], [])
        screen = cluster_screen(overview(known, anyio.current_time()))
        return replace(screen, tables=[table for table in screen.tables if table.title != "LINKS"])

    # --- the story -------------------------------------------------------------------------------------

    async def announce(self, title: str, text: str, command: str = "") -> None:
        """Begin a step: say what is about to happen, and by which command; leave a reader the time to read it."""
        self._steps += 1
        self._console.print(f"\n[bold]{self._steps}  {title}[/]", soft_wrap=True)
        self._print(text, _MARGIN, _MARGIN)
        if command:
            self._console.print(f"{_MARGIN}$ {command}", style="cyan", markup=False, soft_wrap=True)
        if self._console.is_terminal and anyio.current_time() < self._hurry:
            await anyio.sleep(2.0)

    def note(self, text: str) -> None:
        """Say what has happened, as it should."""
        self._print(text, f"{_MARGIN}✓ ", f"{_MARGIN}  ", "green")

    def _print(self, text: str, first: str, further: str, style: str = "") -> None:
        width = min(_WIDEST, self._console.width) if self._console.is_terminal else _WIDEST
        lines = textwrap.wrap(text, width, initial_indent=first, subsequent_indent=further, break_on_hyphens=False)
        self._console.print(Text("\n".join(lines), style), soft_wrap=True)

    async def show_nodes(self, *, amid: bool = False) -> None:
        """Print the nodes as they are now, where they are not seen all the time; ``amid`` a step, which goes on."""
        if self._console.is_terminal:
            return
        before = {sighting.target: sighting.asked for sighting in self._census}
        while any(sighting.asked < before.get(sighting.target, 0) + 2 for sighting in self._census):
            await self._watch.changed.wait()  # until both reports that make a rate are new
        screen = self._screen()
        tables = [table_lines(table, _WIDEST) for table in screen.tables if table.title != "ACTORS"]
        lines = [heading_line(screen.heading), *(line for table in tables for line in table)]
        self._console.print()
        for line in lines:
            self._console.print(Text(_MARGIN).append_text(line), soft_wrap=True)
        if amid:
            self._console.print()

    def draw(self, path: Path) -> None:
        """Write what ``orbit-net top`` shows now into a file."""
        draw(cluster_screen(overview(self._census, anyio.current_time())), path)


class _Below:
    """The live view, below the story."""

    def __init__(self, screen: Screen, command: str) -> None:
        self._picture = Picture(screen, f"the same at any time: {command}")

    def __rich_console__(self, console: Console, options: ConsoleOptions) -> RenderResult:
        height = max(6, min(_HEIGHT, console.height // 2 + 1))
        yield Rule(style="dim")
        yield from self._picture.__rich_console__(console, options.update(height=height))
