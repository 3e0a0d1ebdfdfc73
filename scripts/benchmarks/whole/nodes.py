"""Three nodes in worker processes, whose workloads serve as their commands."""

from __future__ import annotations

import json
import random
import tempfile
from collections.abc import Generator
from contextlib import ExitStack, contextmanager
from dataclasses import asdict, dataclass

import anyio
import sniffio
from clusters.processes import cpu_seconds

from benchmarks.processes import Worker
from benchmarks.workloads import Figures

NAMES = ("a", "b", "c")
PORT = 7200
LIMIT = 40.0
"""Seconds for a command: below the limit of the whole sample, so that a failure shows the node's own traceback."""


@dataclass(frozen=True, slots=True)
class Place:
    """The argument of a node's program. Each node has its own loopback address, so that ports do not collide."""

    name: str
    hosts: dict[str, str]
    folder: str
    variant: str

    @classmethod
    def parse(cls, text: str) -> Place:
        return cls(**json.loads(text))

    def address(self, name: str | None = None) -> str:
        """Return the address of a node, by default this one."""
        return self.addresses()[name or self.name]

    def addresses(self) -> dict[str, str]:
        return addresses(self.hosts)


def new_hosts() -> dict[str, str]:
    """Return a loopback address for each node, in a random network."""
    net = f"127.{random.randrange(1, 255)}.{random.randrange(1, 255)}"
    return {name: f"{net}.{number}" for number, name in enumerate(NAMES, 1)}


def addresses(hosts: dict[str, str]) -> dict[str, str]:
    return {name: f"{host}:{PORT}" for name, host in hosts.items()}


def ask(node: Worker, work: str, seconds: float = 0) -> Figures:
    """Run a workload on a node. Blocks."""
    return node.ask(limit=LIMIT, work=work, seconds=seconds)


async def find_leader(nodes: list[Worker]) -> Worker:
    """Wait for a node whose command ``role`` reports that it is the leader."""
    while True:
        for node in nodes:
            if ask(node, "role")["leader"]:
                return node
        await anyio.sleep(0.3)


def cpu(*nodes: Worker) -> float:
    """Return the CPU microseconds of the nodes so far, without waking them."""
    return cpu_seconds([node.pid for node in nodes]) * 1e6


@contextmanager
def started(kind: str, hosts: dict[str, str] | None = None) -> Generator[list[Worker], None, None]:
    """Run the nodes of a ``kind``, which is "MODULE" or "MODULE VARIANT", on the caller's kind of event loop."""
    module, _, variant = kind.partition(" ")
    hosts = hosts or new_hosts()
    with ExitStack() as stack:
        nodes = []
        for name in NAMES:
            place = Place(name, hosts, stack.enter_context(tempfile.TemporaryDirectory()), variant)
            arguments = f"{__package__}.{module}", sniffio.current_async_library(), json.dumps(asdict(place))
            nodes.append(stack.enter_context(Worker(*arguments)))
        for node in nodes:
            node.answer(limit=LIMIT)
        yield nodes
