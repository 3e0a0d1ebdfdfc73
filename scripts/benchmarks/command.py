"""The command line of the benchmark."""

from __future__ import annotations

import argparse
import json
import re
import sys
import tempfile
import time
from collections.abc import Sequence
from dataclasses import replace
from functools import partial
from pathlib import Path
from typing import Any

from . import page, plot
from .generated import generate
from .machine import describe
from .repetitions import Plan, measure
from .sections import SECTIONS

ROOT = Path(__file__).resolve().parents[2]
DATA = Path("docs/bench/samples.json")
PLOT = Path("docs/bench/overload.svg")
DETAILS = Path("docs/bench/details.md")
PAGE = Path("docs/reference/benchmarks.md")

_log = partial(print, file=sys.stderr, flush=True)


def main(arguments: Sequence[str] | None = None, root: Path = ROOT) -> int:
    """Measure, print and write; return 1 if a peer failed."""
    parser = argparse.ArgumentParser(
        prog="bench", description=f"Measure orbit_net and its peers, and write {DATA}, {PAGE} and the README's table."
    )
    add = parser.add_argument
    add("--quick", action="store_true", help="one short repetition, which is only printed")
    add("--only", action="append", choices=SECTIONS, help="one section, which is only printed; repeatable")
    add("--rows", type=re.compile, metavar="REGEX", help="with --only: measure only the rows whose label matches")
    add("--write", action="store_true", help="with --quick or --only: replace the measured sections in the files")
    add("--render", action="store_true", help="measure nothing, and write the pages from the data file")
    for flag, name in (("--pypy", "PyPy"), ("--free-threaded", "free-threaded CPython")):
        add(flag, type=lambda path: str(Path(path).absolute()), metavar="PATH", help=f"also measure on this {name}")
    options = parser.parse_args(arguments)
    writes = options.write or options.render or not (options.quick or options.only)
    if options.rows and (writes or not options.only):
        parser.error("--rows needs --only, and cannot be written: a stored section comes from one run")
    if options.render or (writes and options.only):
        data = json.loads((root / DATA).read_text("utf-8"))
    else:
        repetitions, seconds = (1, 0.02) if options.quick else (25, 0.25)
        data = {
            **describe(options.pypy, options.free_threaded),
            "repetitions": repetitions,
            "seconds": seconds,
            "sections": {},
        }
    failed = [] if options.render else _run(data, options, root / DATA if writes else None)
    if writes:
        readme = root / "README.md"
        (root / PAGE).write_text(page.benchmarks(data), "utf-8")
        (root / DETAILS).write_text(page.details(data), "utf-8")
        (root / PLOT).write_text(plot.goodput(data["sections"].get("overload", {})), "utf-8")
        readme.write_text(page.readme(data, readme.read_text("utf-8")), "utf-8")
    for name in failed:
        _log(f"failed: {name}")
    return int(bool(failed))


def _run(data: dict[str, Any], options: argparse.Namespace, file: Path | None) -> list[str]:
    """Measure into ``data``, which is saved after each section. Return the peers that failed."""
    failed, names = [], options.only or SECTIONS
    with tempfile.TemporaryDirectory() as folder:
        plan = Plan(data["repetitions"], data["seconds"], Path(folder), options.pypy, options.free_threaded)
        if any(SECTIONS[name].has_protos for name in names):
            generate(Path(folder), large="large" in names)
        for name in names:
            started = time.monotonic()
            section = SECTIONS[name]
            if options.rows:
                section = replace(section, peers=[peer for peer in section.peers if options.rows.search(peer.label)])
            data["sections"][name], peers = measure(section, plan, _log)
            failed += [f"{name}: {peer}" for peer in peers]
            if file is not None:
                if options.only and data["sections"][name]:
                    data.setdefault("later", {})[name] = describe(options.pypy, options.free_threaded)
                # One line for each peer and workload.
                file.write_text(re.sub(r"\n {5,}|\n {4}(?=\})", "", json.dumps(data, indent=1)) + "\n", "utf-8")
            print(page.section(name, data["sections"][name]), flush=True)
            _log(f"{name} took {time.monotonic() - started:.0f} s")
    return failed
