"""Run the demo: three nodes under load, a leader failure and a rolling restart."""

from __future__ import annotations

import argparse
import logging
import shutil
import sys
import tempfile
import time
from pathlib import Path

import anyio
from clusters.processes import Processes

from orbit_net.actors import connect

from .checks import DemoError
from .etcd import start_etcd
from .nodes import LOOPS, Nodes
from .reporter import Reporter
from .scenario import Scenario
from .workload import Workload

_INTRODUCTION = """\
A three-node cluster runs a small shop. Under load, the leader is killed and then
every node is restarted. No call may fail or be applied twice. The demo takes
about a minute, uses only loopback, and removes its files."""
_SUMMARY = """
Finished in {seconds:.0f} s. To run and monitor a node of your own, in two terminals:

   ORBIT_NET_NODE_NAME=mine {command} serve
   {command} top --plaintext 127.0.0.1:50051

The tutorial, docs/tutorial/index.md, goes from a first service to a cluster."""


def main() -> int:
    """Run the demo, and return its exit status."""
    options = _options()
    logging.getLogger("orbit_net").setLevel(logging.ERROR)  # warnings about lost nodes are expected
    folder, started = Path(tempfile.mkdtemp(prefix="orbit-demo-")), time.monotonic()
    print(_INTRODUCTION, flush=True)
    try:
        anyio.run(_run, folder, options.directory, options.picture)
    except KeyboardInterrupt:
        shutil.rmtree(folder, ignore_errors=True)
        return 130
    except Exception as error:  # noqa: BLE001 - report any failure with the location of the logs
        print(f"\nThe demo failed: {_describe(error)}\nNode logs: {folder}/*.log")
        return 1
    shutil.rmtree(folder, ignore_errors=True)
    print(_SUMMARY.format(seconds=time.monotonic() - started, command=_command()))
    return 0


def _options() -> argparse.Namespace:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("directory", nargs="?", choices=["raft", "etcd"], default="raft", help="the actor directory")
    parser.add_argument("--picture", type=Path, metavar="FILE", help="write an SVG of orbit-net top during failover")
    return parser.parse_args()


def _describe(error: BaseException) -> str:
    """Return the message of an error, or of the first one in a group."""
    while isinstance(error, BaseExceptionGroup):
        error = error.exceptions[0]
    return str(error) if isinstance(error, DemoError) else f"{type(error).__name__}: {error}"


def _command() -> str:
    """Return the path of this environment's ``orbit-net``."""
    found = Path(sys.executable).with_name("orbit-net")
    return str(found.relative_to(Path.cwd()) if found.is_relative_to(Path.cwd()) else found)


async def _run(folder: Path, directory: str, picture: Path | None) -> None:
    with Processes() as processes:
        endpoint = await start_etcd(processes, folder) if directory == "etcd" else None
        async with Nodes(folder, endpoint) as nodes, anyio.create_task_group() as tasks:
            target = nodes.targets["a"]
            reporter = Reporter(list(nodes.targets.values()), f"{_command()} top --plaintext {target}")
            tasks.start_soon(reporter.run)
            await _start(nodes, reporter, folder)
            async with connect(list(nodes.targets.values())) as shop:
                await Scenario(nodes, Workload(shop), reporter, picture).run()
            tasks.cancel_scope.cancel()


async def _start(nodes: Nodes, reporter: Reporter, folder: Path) -> None:
    """Start all nodes, and wait for a leader."""
    etcd = "etcd stores the actors' state and placement. " if nodes.has_etcd else ""
    await reporter.start_step(
        "Start three nodes",
        f"Each node is a process: a and c run on asyncio, b on trio. {etcd}Their files and logs are in "
        f"{folder}. The command for node a:",
        "orbit-net serve shop:application --config a.toml --loop asyncio",
    )
    started = anyio.current_time()
    for name in LOOPS:
        nodes.start(name)
    for name in LOOPS:
        await nodes.wait_ready(name)
    leader = await nodes.leader()
    reporter.result(f"all nodes are ready after {anyio.current_time() - started:.1f} s; the Raft leader is {leader}")
