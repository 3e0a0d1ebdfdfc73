"""The table of durable actors: their rate against bare writes and stateless actors, for each store and event loop.

Each node is a process, :mod:`.durable_worker`. The workloads of one store and loop take turns in every round.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from contextlib import ExitStack
from statistics import median
from typing import Any

from .machine import this_machine
from .processes import Worker
from .text import figure, piped

STORES = {"sqlite": "SQLite", "keyspace": "key space", "etcd": "etcd", "postgres": "PostgreSQL"}
LOOPS = ("asyncio", "trio")
_LIMIT = 120.0


def measure(rounds: int, seconds: float, sizes: tuple[int, int], say: Callable[[str], None]) -> list[dict[str, Any]]:
    """Return the samples of each store and loop. Only asyncio measures the larger number of stored actors."""
    rows = []
    for store, title in STORES.items():
        for loop in LOOPS:
            say(f"durable: {title} on {loop}")
            with ExitStack() as stack:
                workers = [
                    stack.enter_context(Worker(store, loop, str(size), command=("-m", "benchmarks.durable_worker")))
                    for size in (sizes if loop == "asyncio" else sizes[:1])
                ]
                missing, *_ = [worker.answer(limit=_LIMIT).get("missing") for worker in workers]
                if missing:
                    say(f"{title} on {loop} is left out: {missing}")
                else:
                    rows.append({"store": title, "loop": loop, **_rounds(workers, rounds, seconds)})
    return rows


def _rounds(workers: Sequence[Worker], rounds: int, seconds: float) -> dict[str, dict[str, list[float]]]:
    """Return the rates and CPU times by workload. ``crowded`` is the durable workload of the second worker."""
    turns = {name: (workers[0], name) for name in ("bare", "stateless", "durable")}
    if len(workers) > 1:
        turns["crowded"] = workers[1], "durable"
    samples: dict[str, dict[str, list[float]]] = {name: {"rate": [], "cpu_us": []} for name in turns}
    for worker, workload in turns.values():
        worker.ask(limit=_LIMIT, workload=workload, seconds=seconds)  # warm up
    for _ in range(rounds):
        for name, (worker, workload) in turns.items():
            for kind, value in worker.ask(limit=_LIMIT + seconds, workload=workload, seconds=seconds).items():
                samples[name][kind].append(round(value, 1))
    return samples


def document(
    rows: list[dict[str, Any]], rounds: int, seconds: float, sizes: tuple[int, int], date: str
) -> dict[str, Any]:
    """Return the whole run as JSON values."""
    machine = str(this_machine())
    return {"date": date, "machine": machine, "rounds": rounds, "seconds": seconds, "sizes": sizes, "rows": rows}


def markdown(report: dict[str, Any]) -> str:
    """Return the section of the benchmark page."""
    few, many = (f"{size:,}" for size in report["sizes"])
    rates, costs = [], []
    for row in report["rows"]:
        bare, stateless, durable = (row[name]["rate"] for name in ("bare", "stateless", "durable"))
        ratio = median(one / min(others) for one, *others in zip(durable, bare, stateless, strict=True))
        figures = [figure(median(samples)) for samples in (bare, stateless, durable)]
        rates.append([row["store"], row["loop"], *figures, f"{ratio:.2f}"])
        if "crowded" in row:
            cells = [median(row[name][kind]) for kind in ("cpu_us", "rate") for name in ("durable", "crowded")]
            costs.append([row["store"], *map(figure, cells[:2]), f"{cells[1] / cells[0]:.2f}", *map(figure, cells[2:])])
    blocks = [
        "# Durable invocations over 64 actors",
        (
            "One node with its metrics, and 64 callers in its process. A bare write saves a record of the same size "
            "through the same batching store. The key space has one member; etcd and PostgreSQL run on this machine."
        ),
        piped(["store", "loop", "bare writes /s", "stateless /s", "durable /s", "durable ÷ the lower"], rates),
        "A durable call by the number of stored actors, on asyncio. CPU is that of the node's process.",
        piped(["store", f"CPU µs, {few}", f"CPU µs, {many}", "ratio", f"rate /s, {few}", f"rate /s, {many}"], costs),
        f"{report['date']}. {report['machine']}. Median of {report['rounds']} rounds of {report['seconds']:g} s.",
    ]
    return "\n\n".join(blocks) + "\n"
