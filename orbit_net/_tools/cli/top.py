"""``orbit-net top``: a cluster, live."""

import sys
from dataclasses import replace
from typing import Annotated

import anyio
import typer
from rich.console import Console
from rich.live import Live

from orbit_net._tools.cli import status
from orbit_net._tools.cli.cluster import Screen, View
from orbit_net._tools.cli.cluster.cluster_screen import cluster_screen
from orbit_net._tools.cli.cluster.keyboard import Keyboard
from orbit_net._tools.cli.cluster.node_screen import node_screen
from orbit_net._tools.cli.cluster.overview import overview
from orbit_net._tools.cli.cluster.picture import Picture
from orbit_net._tools.cli.cluster.view import KEYS
from orbit_net._tools.cli.cluster.watch import ClusterWatch
from orbit_net._tools.cli.connection import ConnectionOptions
from orbit_net._tools.cli.parameters import Json
from orbit_net._tools.cli.signals import stopping

_PAUSE = 0.05
"""Seconds between two pictures at least: a hundred nodes answer in the same moment."""


def run(
    targets: status.Targets,
    connection: ConnectionOptions,
    *,
    interval: Annotated[float, typer.Option(min=0.1, metavar="SECONDS", help="How often each node is asked.")] = 1.0,
    patience: status.Patience = 3.0,
    json: Json = False,
) -> int:
    """Show a cluster live: nodes, leader, lag, rates, latencies, errors, links, actors, transactions in doubt.

    One node is enough: the others are found by what it reports. Arrows choose a node, Enter looks into it, Esc goes
    back, s and r sort, q ends. Where there is no terminal it prints one table, as status does; with --json it prints a
    line each time.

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
    """The terminal: what is on it, and the keys."""

    def __init__(self, watch: ClusterWatch) -> None:
        self._watch = watch
        self._view = View()

    async def run(self) -> None:
        """Show the cluster until somebody wants no more of it."""
        with Live(console=Console(), screen=True, auto_refresh=False) as live:
            async with anyio.create_task_group() as tasks:
                tasks.start_soon(self._watch.run)
                tasks.start_soon(self._obey)
                while not self._view.is_over:
                    picture = self._picture()
                    live.update(picture, refresh=True)
                    if self._view.inside:  # the next key goes on from what is seen, and not from beyond the end
                        self._view = replace(self._view, line=picture.first)
                    await self._watch.changed.wait()
                    await anyio.sleep(_PAUSE)
                tasks.cancel_scope.cancel()

    async def _obey(self) -> None:
        """Do what keys say."""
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
