"""``orbit-net top``: an interactive live view of a cluster in the terminal."""

import os
import re
import sys
from collections.abc import Mapping
from dataclasses import replace
from typing import Annotated, Any, Final, Self

import anyio
import typer
from rich.console import Console
from rich.live import Live

from orbit_net._tools.cli.cluster import Screen, View, status
from orbit_net._tools.cli.cluster.cluster_screen import cluster_screen
from orbit_net._tools.cli.cluster.node_screen import node_screen
from orbit_net._tools.cli.cluster.overview import overview
from orbit_net._tools.cli.cluster.picture import Picture
from orbit_net._tools.cli.cluster.view import KEYS
from orbit_net._tools.cli.cluster.watch import ClusterWatch
from orbit_net._tools.cli.connection import ConnectionOptions
from orbit_net._tools.cli.parameters import Json
from orbit_net._tools.cli.signals import stopping

_PAUSE = 0.05
"""The minimum seconds between redraws: many nodes may respond at the same time."""
_SEQUENCE: Final = re.compile(rb"\x1b\[[0-?]*[ -/]*[@-~]|\x1bO.|.", re.DOTALL)
"""A key that is no letter sends a control sequence (ECMA-48, section 5.4), or one of a VT100's keypad."""
_NAMES: Final[Mapping[bytes, str]] = {
    b"\x1b[A": "up",
    b"\x1bOA": "up",
    b"\x1b[B": "down",
    b"\x1bOB": "down",
    b"\x1b[C": "right",
    b"\x1bOC": "right",
    b"\x1b[D": "left",
    b"\x1bOD": "left",
    b"\x1b[5~": "page up",
    b"\x1b[6~": "page down",
    b"\r": "enter",
    b"\n": "enter",
    b"\x1b": "escape",
    b"\x7f": "backspace",
    b"\x08": "backspace",
}


def run(
    targets: status.Targets,
    connection: ConnectionOptions,
    *,
    interval: Annotated[float, typer.Option(min=0.1, metavar="SECONDS", help="The polling interval.")] = 1.0,
    patience: status.Patience = 3.0,
    json: Json = False,
) -> int:
    """Monitor a cluster live: nodes, leader, lag, rates, latencies, errors, links, actors, in-doubt transactions.

    One target is enough: the other nodes are discovered from its report. Arrow keys select a node, Enter shows its
    details, Esc goes back, s and r sort, and q quits. Without a terminal it prints one table, like status; with --json
    it prints one line per interval.

    Example::

        orbit-net top --plaintext localhost:7001
    """
    if json:
        return anyio.run(_lines, targets, connection, interval, patience)
    if not sys.stdout.isatty():
        return status.run(targets, connection, interval=interval, patience=patience)
    return anyio.run(_live, targets, connection, interval, patience)


async def _lines(targets: list[str], connection: ConnectionOptions, interval: float, patience: float) -> int:
    watch = status.watch_of(targets, connection, interval, patience)
    with anyio.move_on_after(connection.max_time):
        async with stopping(), anyio.create_task_group() as tasks:
            tasks.start_soon(watch.run)
            while True:
                await anyio.sleep(interval)
                status.print_overview(overview(watch.census, anyio.current_time()), json=True)
    return 0


async def _live(targets: list[str], connection: ConnectionOptions, interval: float, patience: float) -> int:
    display = _Display(status.watch_of(targets, connection, interval, patience))
    with anyio.move_on_after(connection.max_time):
        async with stopping():
            await display.run()
    return 0


class _Display:
    """Draws the screen and handles key presses."""

    def __init__(self, watch: ClusterWatch) -> None:
        self._watch = watch
        self._view = View()

    async def run(self) -> None:
        """Show the cluster until the user quits."""
        with Live(console=Console(), screen=True, auto_refresh=False) as live:
            async with anyio.create_task_group() as tasks:
                tasks.start_soon(self._watch.run)
                tasks.start_soon(self._handle_keys)
                while not self._view.is_over:
                    picture = self._picture()
                    live.update(picture, refresh=True)
                    if self._view.inside:  # clamp the scroll position to what was drawn
                        self._view = replace(self._view, line=picture.first)
                    await self._watch.changed.wait()
                    await anyio.sleep(_PAUSE)
                tasks.cancel_scope.cancel()

    async def _handle_keys(self) -> None:
        """Apply key presses to the view."""
        if not sys.stdin.isatty():
            return
        with Keyboard(sys.stdin.fileno()) as keyboard:
            while not self._view.is_over:
                for key in await keyboard.read() or ["q"]:
                    self._view = self._view.press(key, self._screen().targets)
                self._watch.changed.set()

    def _screen(self) -> Screen:
        now, view, census = anyio.current_time(), self._view, self._watch.census
        inside = census.find(view.inside)
        if inside is not None:
            return node_screen(inside, now)
        return cluster_screen(overview(census, now), sort=view.sort, is_reversed=view.is_reversed)

    def _picture(self) -> Picture:
        view = self._view
        return Picture(self._screen(), KEYS, chosen="" if view.inside else view.chosen, first=view.line)


def keys_in(data: bytes) -> list[str]:
    """Return the keys that a terminal has sent: letters as themselves, others by name; unknown ones are left out."""
    found = (_NAMES.get(key, key.decode("ascii", "replace")) for key in _SEQUENCE.findall(data))
    return [key for key in found if key in _NAMES.values() or (len(key) == 1 and key.isascii() and key.isprintable())]


class Keyboard:
    """A context manager that puts the terminal into cbreak mode: keys are read immediately and not echoed.

    Without :mod:`termios` (Windows), no keys are read, and only Ctrl-C ends the program.
    """

    def __init__(self, descriptor: int) -> None:
        self._descriptor = descriptor
        self._before: list[Any] | None = None

    def __enter__(self) -> Self:
        try:
            import termios  # noqa: PLC0415 - not everywhere
            import tty  # noqa: PLC0415
        except ModuleNotFoundError:
            return self
        self._before = termios.tcgetattr(self._descriptor)
        tty.setcbreak(self._descriptor)
        return self

    def __exit__(self, *_: object) -> None:
        if self._before is not None:
            import termios  # noqa: PLC0415 - as above

            termios.tcsetattr(self._descriptor, termios.TCSADRAIN, self._before)

    async def read(self) -> list[str]:
        """Wait for key presses. An empty list means that the terminal was closed."""
        if self._before is None:
            await anyio.Event().wait()
        while True:
            await anyio.wait_readable(self._descriptor)
            try:
                data = os.read(self._descriptor, 1_024)
            except OSError:
                data = b""
            keys = keys_in(data)
            if keys or not data:
                return keys
