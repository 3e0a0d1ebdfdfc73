"""One ``EmbeddedNode`` of the benchmark of actor classes."""

from __future__ import annotations

from collections.abc import AsyncGenerator
from contextlib import asynccontextmanager
from functools import partial

from benchmarks.workloads import Figures, Workloads, repeat
from orbit_net.node import EmbeddedNode

from . import orders, wallets
from .group_rows import ROWS
from .nodes import Place


@asynccontextmanager
async def connect(argument: str) -> AsyncGenerator[Workloads, None]:
    async def role(_: float) -> Figures:
        await node.wait_ready()
        return {"leader": node.raft.is_leader()}

    place = Place.parse(argument)
    classes = [*wallets.ACTORS, orders.Order]
    async with EmbeddedNode(place.name, place.addresses(), data=place.folder, actors=classes) as node:
        calls = wallets.calls_through(node) | orders.calls_through(node)
        rows = {work: row for work, row in ROWS.items() if row.interface == "node"}
        yield {"role": role} | {work: partial(repeat, calls[row.call], row.callers) for work, row in rows.items()}
