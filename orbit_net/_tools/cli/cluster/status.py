"""``orbit-net status``: print the current state of all nodes of a cluster."""

import json as json_format
import sys
from dataclasses import asdict
from functools import partial
from typing import Annotated, Final

import anyio
import typer
from rich.console import Console

from orbit_net._tools.cli.cluster import NodeList
from orbit_net._tools.cli.cluster.cluster_screen import cluster_screen
from orbit_net._tools.cli.cluster.connectivity import STARTUP, may_serve_soon
from orbit_net._tools.cli.cluster.overview import Overview, overview
from orbit_net._tools.cli.cluster.picture import heading_line, table_lines
from orbit_net._tools.cli.cluster.watch import ClusterWatch
from orbit_net._tools.cli.connection import ConnectionOptions, open_channel
from orbit_net._tools.cli.parameters import Json
from orbit_net._transports.common.silence import PeerKind

Targets = Annotated[
    list[str], typer.Argument(metavar="TARGET...", help="One or more nodes; the others are discovered.")
]
"""The type of the parameter that names nodes of a cluster."""
Patience = Annotated[float, typer.Option(min=0.001, metavar="SECONDS", help="The timeout of each status request.")]
"""The type of the parameter ``patience``."""

_REPOLL: Final = 0.5
"""Seconds between polls with ``--interval 0``, while the command waits for a node that is slow or starting."""


def run(
    targets: Targets,
    connection: ConnectionOptions,
    *,
    interval: Annotated[
        float, typer.Option(min=0, metavar="SECONDS", help="Poll twice, this far apart, for rates; 0: poll once.")
    ] = 1.0,
    patience: Patience = 3.0,
    strict: Annotated[bool, typer.Option("--strict", help="Also fail if a Raft voter is not running.")] = False,
    json: Json = False,
) -> int:
    """Show the nodes of a cluster, their problems, their links and their actors.

    One target is enough: the other nodes are discovered from its report. The exit status is 1 if no node can
    serve, if running nodes cannot reach each other, if Raft has no quorum, or if a node does not respond or is
    degraded.

    Example::

        orbit-net status --plaintext localhost:7001
        orbit-net status --plaintext localhost:7001 --json | jq '.nodes[] | select(.answers | not) | .name'
    """
    found = anyio.run(_ask, targets, connection, interval, patience)
    print_overview(found, json=json)
    return int(found.is_failing(strict=strict))


def watch_of(targets: list[str], connection: ConnectionOptions, interval: float, patience: float) -> ClusterWatch:
    """Return a poller for the cluster. Call it inside the event loop."""
    return ClusterWatch(
        NodeList(targets, anyio.current_time()),
        partial(open_channel, options=connection, peer=PeerKind.NODE),
        interval=interval,
        patience=patience,
        metadata=connection.for_calls().get("metadata"),
    )


async def _ask(targets: list[str], connection: ConnectionOptions, interval: float, patience: float) -> Overview:
    watch = watch_of(targets, connection, interval or _REPOLL, patience)
    census, times = watch.census, 2 if interval else 1
    with anyio.move_on_after(connection.max_time):
        async with anyio.create_task_group() as tasks:
            tasks.start_soon(watch.run)
            while not census.has_polled(times):
                await watch.changed.wait()
            with anyio.move_on_after(STARTUP):
                while may_serve_soon(census):
                    await watch.changed.wait()
            while not census.has_polled(1):  # the nodes that it has discovered meanwhile
                await watch.changed.wait()
            await _rule_out_shutdowns(watch)
            tasks.cancel_scope.cancel()
    return overview(census, anyio.current_time())


async def _rule_out_shutdowns(watch: ClusterWatch) -> None:
    """If a discovered node does not respond, poll the others again: it may have shut down since they listed it."""
    census, now = watch.census, anyio.current_time()
    if all(sighting.answers or sighting.is_named for sighting in census):
        return
    while any(sighting.answers and sighting.since <= now for sighting in census) or not census.has_polled(1):
        await watch.changed.wait()
    census.hide_departed()


def print_overview(found: Overview, *, json: bool) -> None:
    """Print a cluster as one line of JSON or as tables. Tables are cut to width only on a terminal."""
    if json:
        print(json_format.dumps(asdict(found)), flush=True)
        return
    console = Console(highlight=False)
    width = console.width if sys.stdout.isatty() else None
    screen = cluster_screen(found)
    console.print(heading_line(screen.heading), soft_wrap=True)
    for table in screen.tables:
        lines = table_lines(table, width)
        for line in [*([""] if lines else []), *lines]:
            console.print(line, soft_wrap=True)
