"""What ``orbit-net serve`` runs: a node, or the services of a module, until the process is told to stop."""

from __future__ import annotations

import logging
import sys
from functools import partial
from math import inf
from typing import TYPE_CHECKING, Any, Final

import anyio

from orbit_net._cluster.node.application import new_server
from orbit_net._cluster.node.readiness import LIVENESS, Stage
from orbit_net._cluster.node.systemd import notify, watchdog_pause
from orbit_net.health import ServingStatus
from orbit_net.server import serve_workers

if TYPE_CHECKING:
    from contextlib import AbstractAsyncContextManager

    from orbit_net._cluster.node.orbit_node import OrbitNode
    from orbit_net.server import Server


_log: Final = logging.getLogger("orbit_net.node")


def log_to_stderr(level: str = "info", form: str = "text") -> None:
    """Have the whole process log to standard error, where containers and systemd take it from."""
    handler = logging.StreamHandler(sys.stderr)
    if form == "json":
        from orbit_net.telemetry.logging import JsonFormatter  # noqa: PLC0415 - few want it

        handler.setFormatter(JsonFormatter())
    else:
        handler.setFormatter(logging.Formatter("%(asctime)s %(levelname)-7s %(message)s"))
    logging.basicConfig(level=level.upper(), handlers=[handler])


async def serve_node(node: OrbitNode) -> None:
    """Run a node until a signal, and tell systemd when it is ready and when it leaves."""
    async with node, anyio.create_task_group() as tasks:
        tasks.start_soon(_tell, node)
        await node.run()
        tasks.cancel_scope.cancel()


async def _tell(node: OrbitNode) -> None:
    await node.wait_ready()
    notify("READY=1", f"STATUS={node.node_id} serves on {node.address}")
    pause = watchdog_pause()
    while node.stage is Stage.SERVING:
        with anyio.move_on_after(inf if pause is None else pause):
            await node.wait_stage(Stage.LEAVING, Stage.GONE)
        # An event loop that hangs says nothing, and neither does a node that only a new start can help.
        if pause is not None and node.health.get(LIVENESS) is ServingStatus.SERVING:
            notify("WATCHDOG=1")
    notify("STOPPING=1", f"STATUS={node.node_id} leaves")


class _Begun:
    """Hears that a server listens: a ``task_status``."""

    def started(self, value: Any = None) -> None:
        """Tell the log and systemd."""
        where = " and ".join(value)
        _log.info("it serves on %s", where)
        notify("READY=1", f"STATUS=it serves on {where}")


def _worker_server(place: str, form: str) -> AbstractAsyncContextManager[Server]:
    """Return the server of a process that has inherited nothing."""
    log_to_stderr(form=form)
    return new_server(place)


async def serve_module(place: str, address: str, *, workers: int = 1, form: str = "text") -> None:
    """Serve what is at ``MODULE:OBJECT`` until a signal, with as many processes as there are ``workers``.

    ``form`` is that of their logs, as in :func:`log_to_stderr`.
    """
    if workers > 1:
        new_server(place)  # for what it raises: here it is told once
        await serve_workers(partial(_worker_server, place, form), address, workers=workers, task_status=_Begun())
    else:
        async with new_server(place) as server:
            await server.serve(address, task_status=_Begun())
    notify("STOPPING=1")
