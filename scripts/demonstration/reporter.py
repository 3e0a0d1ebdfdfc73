"""The demo's output: its steps, and the cluster as ``orbit-net top`` shows it."""

from __future__ import annotations

import textwrap
from collections.abc import Sequence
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
from .screenshot import save_screenshot

_MAX_WIDTH: Final = 100
_MARGIN: Final = "   "
_HEIGHT: Final = 18
"""Maximum height of the live view, in lines."""

_PAUSE_CUTOFF: Final = 40.0
"""Seconds after which the demo no longer pauses for reading, so that a slow run does not get longer."""


class Reporter:
    """Prints steps and results, with a live view below them on a terminal and tables between them otherwise."""

    def __init__(self, targets: Sequence[str], command: str) -> None:
        self._nodes = NodeList(targets, anyio.current_time())
        self._watch = ClusterWatch(self._nodes, new_channel, interval=0.5, patience=1.0)
        self._console = Console(highlight=False)
        self._command = command
        self._steps = 0
        self._pause_cutoff = anyio.current_time() + _PAUSE_CUTOFF

    async def run(self) -> None:
        """Poll the nodes and update the live view, until cancelled."""
        async with anyio.create_task_group() as tasks:
            tasks.start_soon(self._watch.run)
            if self._console.is_terminal:
                await self._show()

    async def _show(self) -> None:
        with Live(console=self._console, auto_refresh=False, transient=True) as live:
            while True:
                live.update(_LiveView(self._screen(), self._command), refresh=True)
                await self._watch.changed.wait()
                await anyio.sleep(0.1)  # redraw once for all three responses

    def _screen(self) -> Screen:
        """Return the screen of ``top`` without the nodes that have not started."""
        known = [node for node in self._nodes if node.report is not None]
        if not known:
            return Screen([Cell("no node is running yet")], [])
        return cluster_screen(overview(known, anyio.current_time()))

    async def start_step(self, title: str, text: str, command: str = "") -> None:
        """Print the title, description and command of a step. On a terminal, pause for reading."""
        self._steps += 1
        self._console.print(f"\n[bold]{self._steps}  {title}[/]", soft_wrap=True)
        self._print(text, _MARGIN, _MARGIN)
        if command:
            self._console.print(f"{_MARGIN}$ {command}", style="cyan", markup=False, soft_wrap=True)
        if self._console.is_terminal and anyio.current_time() < self._pause_cutoff:
            await anyio.sleep(2.0)

    def result(self, text: str) -> None:
        """Print a successful result."""
        self._print(text, f"{_MARGIN}✓ ", f"{_MARGIN}  ", "green")

    def _print(self, text: str, first: str, further: str, style: str = "") -> None:
        width = min(_MAX_WIDTH, self._console.width) if self._console.is_terminal else _MAX_WIDTH
        lines = textwrap.wrap(text, width, initial_indent=first, subsequent_indent=further, break_on_hyphens=False)
        self._console.print(Text("\n".join(lines), style), soft_wrap=True)

    async def show_nodes(self) -> None:
        """Print the cluster's status unless there is a live view."""
        if self._console.is_terminal:
            return
        before = {node.target: node.asked for node in self._nodes}
        while any(node.asked < before.get(node.target, 0) + 2 for node in self._nodes):
            await self._watch.changed.wait()  # a rate needs two fresh reports
        screen = self._screen()
        tables = [table_lines(table, _MAX_WIDTH) for table in screen.tables if table.title != "ACTORS"]
        lines = [heading_line(screen.heading), *(line for table in tables for line in table)]
        self._console.print()
        for line in lines:
            self._console.print(Text(_MARGIN).append_text(line), soft_wrap=True)

    def save_screenshot(self, path: Path) -> None:
        """Write the current screen of ``orbit-net top`` to an SVG file."""
        save_screenshot(cluster_screen(overview(self._nodes, anyio.current_time())), path)


class _LiveView:
    """The live view, below the steps."""

    def __init__(self, screen: Screen, command: str) -> None:
        self._picture = Picture(screen, f"in another terminal: {command}")

    def __rich_console__(self, console: Console, options: ConsoleOptions) -> RenderResult:
        height = max(6, min(_HEIGHT, console.height // 2 + 1))
        yield Rule(style="dim")
        yield from self._picture.__rich_console__(console, options.update(height=height))
