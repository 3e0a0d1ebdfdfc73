"""The live progress line of a running benchmark."""

from __future__ import annotations

import sys
from contextlib import contextmanager
from typing import TYPE_CHECKING, Any, Final

import anyio
from rich.console import Console
from rich.live import Live
from rich.text import Text

from orbit_net._tools.cli.bench.summary import bar
from orbit_net._tools.cli.figures import count, latency, rate

if TYPE_CHECKING:
    from collections.abc import Callable, Coroutine, Iterator

    from orbit_net.benchmark import Run


_INTERVAL: Final = 0.25
"""Seconds between updates; each takes CPU time from the benchmark."""


def progress_line(run: Run) -> Text:
    """Return the progress line of a run."""
    load, results, elapsed = run.load, run.results, run.elapsed
    done = results.count
    share = max(done / load.most, 0.0 if load.duration is None else min(elapsed / load.duration, 1.0))
    line = Text(f"{count(done)} calls, {rate(done / elapsed if elapsed else 0.0)} a second, {latency(elapsed)}  ")
    line.append(f"{share:4.0%} ").append(bar(share), "cyan")
    errors = results.errors.total()
    return line.append(f"  {count(errors)} errors", "red") if errors else line


@contextmanager
def show_progress(run: Run) -> Iterator[Callable[[], Coroutine[Any, Any, None]]]:
    """Yield a task that updates a transient progress line on standard error, if that is a terminal."""
    if not sys.stderr.isatty():
        yield anyio.sleep_forever
        return
    with Live(console=Console(stderr=True), auto_refresh=False, transient=True) as live:

        async def show() -> None:
            while True:
                live.update(progress_line(run), refresh=True)
                await anyio.sleep(_INTERVAL)

        yield show
