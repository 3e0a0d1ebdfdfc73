"""The four client processes that share the callers of a row, in the comparison of replicated stores."""

from __future__ import annotations

import json
from collections.abc import Callable, Generator
from contextlib import ExitStack, contextmanager
from dataclasses import asdict, dataclass
from time import perf_counter

import anyio
import sniffio

from benchmarks.processes import Worker
from benchmarks.workloads import Figures

from .nodes import LIMIT, ask, cpu
from .store import Part, cost

_PROCESSES = 4


@dataclass(frozen=True, slots=True)
class Assignment:
    """The argument of a client's program."""

    number: int
    addresses: dict[str, str]
    """Of the nodes, by name."""

    @classmethod
    def parse(cls, text: str) -> Assignment:
        return cls(**json.loads(text))

    @property
    def part(self) -> Part:
        return Part(self.number, _PROCESSES)


@contextmanager
def started_clients(program: str, addresses: dict[str, str]) -> Generator[list[Worker], None, None]:
    """Run the clients on the caller's kind of event loop."""
    with ExitStack() as stack:
        clients = []
        for number in range(_PROCESSES):
            argument = json.dumps(asdict(Assignment(number, addresses)))
            clients.append(stack.enter_context(Worker(program, sniffio.current_async_library(), argument)))
        for client in clients:
            client.answer(limit=LIMIT)
        yield clients


async def cost_on_clients(
    clients: list[Worker], work: str, seconds: float, servers_cpu: Callable[[], float]
) -> Figures:
    """Measure a row whose callers run in all the clients at once."""

    async def run(client: Worker) -> None:
        figures = await anyio.to_thread.run_sync(ask, client, work, seconds)
        counts.append(figures["calls"])

    async def callers() -> Figures:
        began = perf_counter()
        async with anyio.create_task_group() as tasks:
            for client in clients:
                tasks.start_soon(run, client)
        return {"calls": sum(counts), "rate": sum(counts) / (perf_counter() - began)}

    counts: list[float] = []
    return await cost(callers, lambda: servers_cpu() + cpu(*clients))
