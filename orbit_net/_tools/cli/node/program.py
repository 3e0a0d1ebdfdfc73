"""The main loop of ``orbit-net serve``: run a node or a module's services until a signal arrives."""

from __future__ import annotations

import logging
import os
import socket
import sys
from functools import partial
from math import inf
from typing import TYPE_CHECKING, Any, Final

import anyio

from orbit_net._orbit_node.node.readiness import LIVENESS, Stage
from orbit_net._tools.cli.node.application import new_node, new_server, yielded
from orbit_net._tools.cli.node.startup import CommandStartup
from orbit_net.errors import ConfigurationError
from orbit_net.health import ServingStatus
from orbit_net.server import serve_workers

if TYPE_CHECKING:
    from collections.abc import Callable
    from contextlib import AbstractAsyncContextManager

    from orbit_net._orbit_node.node.configuration.config import NodeConfig
    from orbit_net._orbit_node.node.orbit_node import OrbitNode
    from orbit_net.server import Server, WebSettings

    Check = Callable[[NodeConfig], None]
    """Raises if a node must not start with this configuration."""


_log: Final = logging.getLogger("orbit_net.node")


def log_to_stderr(level: str = "info", form: str = "text") -> None:
    """Send the process's logs to standard error, where container runtimes and systemd collect them."""
    handler = logging.StreamHandler(sys.stderr)
    if form == "json":
        from orbit_net.telemetry.logging import JsonFormatter  # noqa: PLC0415 - few want it

        handler.setFormatter(JsonFormatter())
    else:
        handler.setFormatter(logging.Formatter("%(asctime)s %(levelname)-7s %(message)s"))
    logging.basicConfig(level=level.upper(), handlers=[handler])


async def serve_node(node: OrbitNode, check: Check = lambda config: None) -> None:
    """Run a node until a signal arrives, and notify systemd when it is ready and when it stops."""
    check(node.config)
    startup = CommandStartup()
    await startup.run(_run_node, node, startup)


async def serve_lifespan(
    config: NodeConfig, lifespan: AbstractAsyncContextManager[Any], check: Check = lambda config: None
) -> None:
    """Run a node for the application that ``lifespan`` yields. Its resources close after the node has stopped."""

    async def main() -> None:
        async with lifespan as found:
            with startup.stoppable():
                node = new_node(config, yielded(found))
                check(node.config)
                await _run_node(node, startup)

    startup = CommandStartup()
    await startup.run(main)


async def _run_node(node: OrbitNode, startup: CommandStartup) -> None:
    async with node, anyio.create_task_group() as tasks:
        tasks.start_soon(_notify_systemd, node)
        startup.finish()
        await node.run()
        tasks.cancel_scope.cancel()


async def _notify_systemd(node: OrbitNode) -> None:
    try:
        await node.wait_ready()
    except ConfigurationError:  # run() raises it too, after the shutdown
        return
    notify("READY=1", f"STATUS={node.node_id} is serving on {node.address}")
    pause = watchdog_pause()
    while node.stage is Stage.SERVING:
        with anyio.move_on_after(inf if pause is None else pause):
            await node.wait_stage(Stage.LEAVING, Stage.GONE)
        # A blocked event loop sends no watchdog ping, and neither does a node that needs a restart.
        if pause is not None and node.health.get(LIVENESS) is ServingStatus.SERVING:
            notify("WATCHDOG=1")
    notify("STOPPING=1", f"STATUS={node.node_id} is shutting down")


class _Listening:
    """A ``task_status`` that announces that the server is listening."""

    def __init__(self, startup: CommandStartup | None = None) -> None:
        self._startup = startup

    def started(self, value: Any = None) -> None:
        """Log the addresses and notify systemd."""
        if self._startup is not None:
            self._startup.finish()
        where = " and ".join(value)
        _log.info("serving on %s", where)
        notify("READY=1", f"STATUS=serving on {where}")


def _worker_server(place: str, form: str, web: WebSettings | None) -> AbstractAsyncContextManager[Server]:
    """Set up logging and create the server in a freshly spawned worker process."""
    log_to_stderr(form=form)
    return new_server(place, web)


async def serve_module(
    place: str,
    address: str,
    *,
    workers: int = 1,
    threads: bool = False,
    form: str = "text",
    web: WebSettings | None = None,
) -> None:
    """Serve the application ``MODULE:OBJECT`` in ``workers`` processes or threads until a signal arrives.

    ``form`` is the workers' log format, as in :func:`log_to_stderr`.
    """
    if workers > 1:
        new_server(place, web)  # report an invalid application once, not in each worker
        factory = partial(new_server, place, web) if threads else partial(_worker_server, place, form, web)
        await serve_workers(factory, address, workers=workers, threads=threads, task_status=_Listening())
    else:
        startup = CommandStartup()
        await startup.run(_run_server, new_server(place, web), address, startup)
    notify("STOPPING=1")


async def _run_server(opening: AbstractAsyncContextManager[Server], address: str, startup: CommandStartup) -> None:
    async with opening as server:
        with startup.stoppable():
            await server.serve(address, task_status=_Listening(startup))


def notify(*lines: str) -> None:
    """Send lines such as ``READY=1``, ``STOPPING=1`` and ``STATUS=…``. Does nothing without ``$NOTIFY_SOCKET``.

    Never blocks or raises: a failed notification must not stop the service.
    """
    address = os.environ.get("NOTIFY_SOCKET", "")
    if not address or not hasattr(socket, "AF_UNIX"):
        return
    # In the abstract namespace of Linux the name begins with a NUL, for which the variable has an "@".
    address = f"\0{address[1:]}" if address.startswith("@") else address
    try:
        with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as line:
            line.setblocking(False)
            line.sendto("\n".join(lines).encode(), address)
    except OSError as error:
        _log.warning("failed to notify systemd at %s of %s: %s", os.environ["NOTIFY_SOCKET"], lines[0], error)


def watchdog_pause() -> float | None:
    """Return the seconds between ``WATCHDOG=1`` pings, half of the watchdog timeout (sd_watchdog_enabled(3)).

    Returns None if the watchdog is not enabled for this process.
    """
    microseconds, process = os.environ.get("WATCHDOG_USEC", ""), os.environ.get("WATCHDOG_PID", "")
    if not microseconds.isdecimal() or not int(microseconds) or process not in ("", str(os.getpid())):
        return None
    return int(microseconds) / 2_000_000
