"""The benchmark of the everyday calls of three ``EmbeddedNode``s."""

from __future__ import annotations

from collections.abc import AsyncGenerator
from contextlib import asynccontextmanager
from functools import partial

from benchmarks.processes import Worker
from benchmarks.workloads import Figures, Workloads

from .embedded_rows import ROWS, Row
from .nodes import ask, cpu, find_leader, started


async def _measure(nodes: list[Worker], work: str, row: Row, seconds: float) -> Figures:
    leader = await find_leader(nodes)
    follower = next(node for node in nodes if node is not leader)
    caller = {"leader": leader, "follower": follower, "a": nodes[0]}[row.caller]
    before = cpu(*nodes)
    figures = ask(caller, work, seconds)
    return {"rate": figures["rate"], "total_us": (cpu(*nodes) - before) / figures["calls"]}


@asynccontextmanager
async def connect(kind: str) -> AsyncGenerator[Workloads, None]:
    with started(kind) as nodes:
        yield {work: partial(_measure, nodes, work, row) for work, row in ROWS.items()}
