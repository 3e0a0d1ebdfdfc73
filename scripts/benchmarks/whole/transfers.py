"""The benchmark of transactions between two PostgreSQL databases. Its nodes have the roles of :mod:`.bank`."""

from __future__ import annotations

import sys
from collections.abc import AsyncGenerator, Awaitable, Callable
from contextlib import ExitStack, asynccontextmanager
from functools import partial
from pathlib import Path
from typing import Any

import pg8000.dbapi

from benchmarks.processes import Missing
from benchmarks.workloads import Figures, Workloads, check, repeat

from .bank import PAYEE, PAYER
from .nodes import Place, ask, cpu, started

UPDATE = "UPDATE accounts SET amount = amount + %s WHERE key = %s"
_CALLERS = 32


def url(place: Place, database: str) -> str:
    """Return the connection string of a database. A node's variant starts with the server's port."""
    return f"postgresql://orbit@127.0.0.1:{place.variant.split()[0]}/{database}?sslmode=disable"


def open_connection(place: Place) -> Any:
    """Connect to a node's own database."""
    port = int(place.variant.split()[0])
    return pg8000.dbapi.connect("orbit", host="127.0.0.1", port=port, database=place.name, ssl_context=False)


def commands(transfer: Callable[[str], Awaitable[None]]) -> Workloads:
    """Return the commands of a node. ``transfer`` takes an account that both databases have."""
    return {
        "one": partial(repeat, lambda caller: transfer("0"), 1),
        "many": partial(repeat, lambda caller: transfer(str(caller)), _CALLERS),
        "hot": partial(repeat, lambda caller: transfer("0"), _CALLERS),
    }


@asynccontextmanager
async def connect(kind: str) -> AsyncGenerator[Workloads, None]:
    async def sample(work: str, seconds: float) -> Figures:
        nonlocal moved
        before = cpu(*participants)
        figures = ask(coordinator, work, seconds)
        served = (cpu(*participants) - before) / figures["calls"]
        moved += figures["calls"]
        check([int(server.sql("SELECT sum(amount) FROM accounts", name)) for name in (PAYER, PAYEE)], [-moved, moved])
        return {**figures, "total_us": figures["cpu_us"] + served}

    sys.path.append(str(Path(__file__).resolve().parents[3] / "tests"))
    from support import postgres_server

    if missing := postgres_server.missing_postgres():
        raise Missing(missing)
    moved = 0.0
    module, _, variant = kind.partition(" ")
    with ExitStack() as stack:
        rules = "host all all 127.0.0.1/32 trust"
        server = stack.enter_context(postgres_server.postgres(rules=rules, max_prepared_transactions=4 * _CALLERS))
        for name in (PAYER, PAYEE):
            server.sql(f"CREATE DATABASE {name}")
            server.sql("CREATE TABLE accounts (key text PRIMARY KEY, amount bigint NOT NULL)", name)
            server.sql(f"INSERT INTO accounts SELECT n::text, 0 FROM generate_series(0, {_CALLERS - 1}) AS n", name)
        coordinator, *participants = stack.enter_context(started(f"{module} {server.port} {variant}"))
        yield {work: partial(sample, work) for work in ("one", "many", "hot")}
