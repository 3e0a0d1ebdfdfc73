"""The command line of ``scripts/bench_scale.py``: rounds of all rows, each in a process of its own, and their table."""

from __future__ import annotations

import argparse
import json
import subprocess
import sys
from collections.abc import Sequence
from contextlib import suppress
from pathlib import Path
from statistics import median

import anyio

from .growth import ROWS, Row
from .machine import this_machine, time_of_day
from .page import PAGE, write_section
from .workers import measure

_SCRIPT = Path(__file__).resolve().parents[1] / "bench_scale.py"
_LIMIT = 120.0
_LOOPS = ("asyncio", "trio")

Figures = dict[tuple[str, str], tuple[float, float]]
"""By row and event loop: CPU microseconds of one unit with few and with many."""

_HEAD = """\
# Scaling

CPU per unit of work at small and large scale, with client and server in one process. A growth of 1 means that the
cost per unit is constant.

| work | unit | few | many | loop | CPU µs, few | CPU µs, many | growth |
| --- | --- | --: | --: | --- | --: | --: | --: |
"""

_WORKERS = """
## More than one process

`serve_workers` with one and two workers, and two client processes with 256 calls in flight. All share the same
cores, so compare server CPU rather than rates.

| loop | server processes | calls a second | server CPU µs a call |
| --- | --: | --: | --: |
"""


def main(arguments: Sequence[str] | None = None) -> int:
    """Measure, print, write; 1 when a row could not be measured."""
    parser = argparse.ArgumentParser(prog="bench_scale", description="Measure what a call costs when there are many.")
    parser.add_argument("--rounds", type=int, default=3, help="rounds of all rows; the figure is the median (3)")
    parser.add_argument("--quick", action="store_true", help="one round; writes nothing")
    parser.add_argument("--row", help="only rows whose title has this text; writes nothing")
    parser.add_argument("--one", nargs=3, metavar=("ROW", "LOOP", "NUMBER"), help=argparse.SUPPRESS)
    options = parser.parse_args(arguments)
    if options.one:
        _allow_files()
        index, loop, number = options.one
        print(json.dumps(anyio.run(ROWS[int(index)].measure, int(number), backend=loop)))
        return 0
    rows = [row for row in ROWS if options.row is None or options.row in row.title]
    if options.quick:
        options.rounds = 1
    figures = {(row.title, loop): _figure(row, loop, options) for row in rows for loop in _LOOPS}
    text = _HEAD + "".join(_line(row, loop, figures) for row in rows for loop in _LOOPS)
    if options.row is None:
        text += _WORKERS + "".join(_processes(number, loop, options.rounds) for loop in _LOOPS for number in (1, 2))
    text += _foot(options.rounds)
    print(text)
    if not (options.quick or options.row):
        write_section("scale", text)
        print(f"wrote {PAGE.name}", file=sys.stderr)
    return 0


def _allow_files() -> None:
    """Raise the open file limit as far as the system permits."""
    with suppress(ImportError, ValueError, OSError):
        import resource

        _, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
        resource.setrlimit(resource.RLIMIT_NOFILE, (hard, hard))


def _figure(row: Row, loop: str, options: argparse.Namespace) -> tuple[float, float]:
    print(f"{row.title}, {loop}", file=sys.stderr)
    # In turn, so that what else the machine does falls on both.
    pairs = [(_one(row, loop, row.few), _one(row, loop, row.many)) for _ in range(options.rounds)]
    few, much = (median(pair[side] for pair in pairs) for side in (0, 1))
    return few * 1e6, much * 1e6


def _one(row: Row, loop: str, number: int) -> float:
    command = [sys.executable, str(_SCRIPT), "--one", str(ROWS.index(row)), loop, str(number)]
    done = subprocess.run(command, check=True, timeout=_LIMIT, stdout=subprocess.PIPE, text=True)
    return float(json.loads(done.stdout))


def _line(row: Row, loop: str, figures: Figures) -> str:
    few, many = figures[row.title, loop]
    title, unit, least, most = (row.title, row.unit, f"{row.few:,}", f"{row.many:,}") if loop == _LOOPS[0] else [""] * 4
    return f"| {title} | {unit} | {least} | {most} | {loop} | {few:,.0f} | {many:,.0f} | {many / few:.2f} |\n"


def _processes(number: int, loop: str, rounds: int) -> str:
    print(f"{number} server processes, {loop}", file=sys.stderr)
    measured = [measure(number, loop) for _ in range(rounds)]
    rate, cost = (median(values) for values in zip(*measured, strict=True))
    return f"| {loop} | {number} | {rate:,.0f} | {cost * 1e6:.1f} |\n"


def _foot(rounds: int) -> str:
    date = time_of_day()
    return f"\n{date}. {this_machine()}. Median of {rounds} rounds.\n\nRepeat with `make bench-scale`.\n"
