"""Run the demo: three nodes under load, a lost disk and a rolling restart."""

from __future__ import annotations

import argparse
import logging
import shutil
import sys
import tempfile
import time
from pathlib import Path

import anyio

from orbit_net.actors import connect

from .checks import DemoError
from .nodes import LOOPS, Nodes
from .reporter import Reporter
from .scenario import Scenario
from .workload import Workload

_INTRODUCTION = """\
Three nodes run a small bank. Under load, the leader loses its disk, and then
every node is restarted. No payment may fail, be lost or be applied twice. The
demo takes under a minute, uses only loopback, and removes its files."""
_SUMMARY = """
Finished in {seconds:.0f} s. The nodes' program is scripts/demonstration/bank.py.
The README has a shorter one, and docs/actors/web-shop.md a web shop."""


def main() -> int:
    """Run the demo, and return its exit status."""
    options = _options()
    logging.getLogger("orbit_net").setLevel(logging.ERROR)  # warnings about lost nodes are expected
    folder, started = Path(tempfile.mkdtemp(prefix="orbit-demo-")), time.monotonic()
    print(_INTRODUCTION, flush=True)
    try:
        anyio.run(_run, folder, options.picture)
    except KeyboardInterrupt:
        shutil.rmtree(folder, ignore_errors=True)
        return 130
    except Exception as error:  # noqa: BLE001 - report any failure with the location of the logs
        print(f"\nThe demo failed: {_describe(error)}\nNode logs: {folder}/*.log")
        return 1
    shutil.rmtree(folder, ignore_errors=True)
    print(_SUMMARY.format(seconds=time.monotonic() - started))
    return 0


def _options() -> argparse.Namespace:
    parser = argparse.ArgumentParser(description=__doc__)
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


async def _run(folder: Path, picture: Path | None) -> None:
    async with Nodes(folder) as nodes, anyio.create_task_group() as tasks:
        targets = list(nodes.targets.values())
        reporter = Reporter(targets, f"{_command()} top --plaintext {targets[0]}")
        tasks.start_soon(reporter.run)
        await _start(nodes, reporter, folder)
        async with connect(targets) as bank:
            await Scenario(nodes, Workload(bank), reporter, picture).run()
        tasks.cancel_scope.cancel()


async def _start(nodes: Nodes, reporter: Reporter, folder: Path) -> None:
    """Start all nodes, and wait for a leader."""
    await reporter.start_step(
        "Start three nodes",
        "Each is a process with an EmbeddedNode: a and c run on asyncio, b on trio. The accounts are actors, which "
        f"Raft replicates. The nodes' files and logs are in {folder}. The command for node a:",
        "python bank.py a asyncio",
    )
    started = anyio.current_time()
    for name in LOOPS:
        nodes.start(name)
    for name in LOOPS:
        await nodes.wait_ready(name)
    leader = await nodes.leader()
    seconds = anyio.current_time() - started
    reporter.result(f"all nodes pass their health check after {seconds:.1f} s; the Raft leader is {leader}")
