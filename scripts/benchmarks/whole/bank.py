"""The benchmark of transactions. The first node coordinates, and moves units from the second node to the third."""

from __future__ import annotations

from collections.abc import AsyncGenerator, Awaitable, Callable
from contextlib import asynccontextmanager
from functools import partial

from benchmarks.workloads import Figures, Workloads, check, repeat

from .nodes import NAMES, ask, cpu, started

PAYER, PAYEE = NAMES[1:]
TIMEOUT = 30.0
"""Seconds for which a transaction may wait, so that none aborts in the queue of the hot account."""
_ACCOUNTS = [f"account-{number}" for number in range(64)]


def commands(transfer: Callable[[str, str], Awaitable[None]], balance: Callable[[str], int]) -> Workloads:
    """Return the commands of a node. ``transfer`` takes an account of each participant."""

    async def total(_: float) -> Figures:
        return {"total": sum(map(balance, _ACCOUNTS))}

    def separate(caller: int) -> Awaitable[None]:
        return transfer(_ACCOUNTS[caller], _ACCOUNTS[caller])

    return {
        "one": partial(repeat, separate, 1),
        "many": partial(repeat, separate, len(_ACCOUNTS)),
        "hot": partial(repeat, lambda caller: transfer(_ACCOUNTS[caller], _ACCOUNTS[0]), len(_ACCOUNTS)),
        "total": total,
    }


@asynccontextmanager
async def connect(kind: str) -> AsyncGenerator[Workloads, None]:
    async def sample(work: str, seconds: float) -> Figures:
        nonlocal moved
        before = cpu(*participants)
        figures = ask(coordinator, work, seconds)
        served = (cpu(*participants) - before) / figures["calls"]
        moved += figures["calls"]
        check([ask(node, "total")["total"] for node in participants], [-moved, moved])
        return {**figures, "server_us": served, "total_us": figures["cpu_us"] + served}

    moved = 0.0
    with started(kind) as (coordinator, *participants):
        yield {work: partial(sample, work) for work in ("one", "many", "hot")}
