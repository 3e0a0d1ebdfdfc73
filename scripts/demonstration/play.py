"""Begins the demo and ends it, whatever happens."""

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

from .customers import Customers
from .etcd import start_etcd
from .expectation import Surprise
from .narrator import Narrator
from .nodes import LOOPS, Nodes
from .story import Story

_BEGIN = """\
Three servers ("nodes") run a small shop together. Customers use it while one
node is killed, and while all are restarted: no call may be lost. This takes
about a minute, stays on this machine, and leaves nothing behind."""
_END = """
That was all, in {seconds:.0f} s. Try next, in two terminals:

   ORBIT_NET_NODE_NAME=mine {command} serve
   {command} top --plaintext 127.0.0.1:50051

This is a node of your own, and what it does, live. docs/cluster/node.md makes it three,
and docs/tutorial/index.md begins with a first service."""


def main() -> int:
    """Play the demo; return 0, or 1 at the first surprise."""
    options = _options()
    logging.getLogger("orbit_net").setLevel(logging.ERROR)  # nodes go away on purpose, and it would tell of that
    folder, began = Path(tempfile.mkdtemp(prefix="orbit-demo-")), time.monotonic()
    print(_BEGIN, flush=True)
    try:
        anyio.run(_play, folder, options.directory, options.picture)
    except KeyboardInterrupt:
        shutil.rmtree(folder, ignore_errors=True)
        return 130
    except Exception as error:  # noqa: BLE001 - whatever it is, the reader wants to know where to look
        print(f"\nThis did not go as it should. Expected was {_first(error)}.\nThe logs of the nodes: {folder}/*.log")
        return 1
    shutil.rmtree(folder, ignore_errors=True)
    print(_END.format(seconds=time.monotonic() - began, command=_command()))
    return 0


def _options() -> argparse.Namespace:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("directory", nargs="?", choices=["raft", "etcd"], default="raft", help="who knows the actors")
    parser.add_argument("--picture", type=Path, metavar="FILE", help="write an SVG of orbit-net top amid the demo")
    return parser.parse_args()


def _first(error: BaseException) -> str:
    """Return what was expected instead of an error."""
    while isinstance(error, BaseExceptionGroup):
        error = error.exceptions[0]
    return str(error) if isinstance(error, Surprise) else f"no error, and not {type(error).__name__}: {error}"


def _command() -> str:
    """Return what starts ``orbit-net`` here."""
    found = Path(sys.executable).with_name("orbit-net")
    return str(found.relative_to(Path.cwd()) if found.is_relative_to(Path.cwd()) else found)


async def _play(folder: Path, directory: str, picture: Path | None) -> None:
    with Processes() as processes:
        endpoint = await start_etcd(processes, folder) if directory == "etcd" else None
        async with Nodes(folder, endpoint) as nodes, anyio.create_task_group() as tasks:
            target = nodes.targets["a"]
            narrator = Narrator(list(nodes.targets.values()), f"{_command()} top --plaintext {target}")
            tasks.start_soon(narrator.run)
            await _start(nodes, narrator, folder)
            async with connect(list(nodes.targets.values())) as shop:
                await Story(nodes, Customers(shop), narrator, picture).tell()
            tasks.cancel_scope.cancel()


async def _start(nodes: Nodes, narrator: Narrator, folder: Path) -> None:
    """Start all nodes, which choose their leader."""
    etcd = "An etcd beside them stores the actors and their placement. " if nodes.has_etcd else ""
    await narrator.announce(
        "Start three nodes",
        f"Each is a process of its own; a and c run on asyncio, b on trio. {etcd}Their files and logs are in "
        f"{folder}, and the first is started by",
        "orbit-net serve shop:application --config a.toml --loop asyncio",
    )
    began = anyio.current_time()
    for name in LOOPS:
        nodes.start(name)
    for name in LOOPS:
        await nodes.wait_ready(name)
    leader = await nodes.leader()
    role = "" if nodes.has_etcd else ": the leader puts in order what all of them write"
    narrator.note(f"all are ready after {anyio.current_time() - began:.1f} s, and have elected {leader}{role}")
