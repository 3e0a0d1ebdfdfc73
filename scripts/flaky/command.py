"""Run the test suite repeatedly under load, and list the tests that fail."""

from __future__ import annotations

import argparse
import os
import subprocess
import sys
import tempfile
import time
from collections import Counter
from pathlib import Path
from random import Random
from xml.etree import ElementTree

from flaky.conditions import Load, Stops

MAIN = ("--dist", "worksteal", "--ignore=tests/interop", "-m", "not stress", "-q", "--no-header")
"""All tiers on the main interpreter, without interop and stress tests."""
SHOWN = 30
"""Failed tests that are named; where more fail, it is one reason."""


def main(root: Path) -> int:
    """Return 0 when no test has failed in any run."""
    options = parse(sys.argv[1:])
    seed = options.seed if options.seed is not None else int(time.time())
    failures: Counter[str] = Counter()
    for number in range(options.runs):
        began = time.monotonic()
        failed, counted = run(root, options, seed + number)
        failures.update(failed)
        took = time.monotonic() - began
        print(
            f"run {number + 1} of {options.runs}, seed {seed + number}: {counted} tests, {len(failed)} failed, "
            f"{took:.0f} s",
            flush=True,
        )
        for name in failed[:SHOWN]:
            print(f"    {name}", flush=True)
        if not counted:
            print("no test was run", file=sys.stderr)
            return 2
    for name, times in failures.most_common(SHOWN):
        print(f"{times} of {options.runs}: {name}")
    print(f"{options.runs} runs, {'none' if not failures else len(failures)} of the tests failed")
    return 1 if failures else 0


def parse(arguments: list[str]) -> argparse.Namespace:
    """Return the options; what follows ``--`` is for pytest."""
    at = arguments.index("--") if "--" in arguments else len(arguments)
    arguments, pytest = arguments[:at], arguments[at + 1 :]
    parser = argparse.ArgumentParser(prog="flaky", description=__doc__)
    cores = os.cpu_count() or 1
    parser.add_argument("runs", type=int, nargs="?", default=1, help="number of runs (default 1)")
    parser.add_argument("--seed", type=int, help="seed of the first run, incremented for each run")
    parser.add_argument("--workers", type=int, default=4 * cores, help=f"parallel tests (default {4 * cores})")
    parser.add_argument("--load", type=int, default=0, help="extra busy-looping processes (default 0)")
    parser.add_argument(
        "--stop", type=float, default=1.0, help="longest process pause in seconds (default 1); 0 disables pauses"
    )
    parser.add_argument("--keep", type=Path, help="a folder for the output of runs in which a test has failed")
    options = parser.parse_args(arguments)
    options.pytest = pytest or ["-n", str(options.workers), *MAIN]
    return options


def run(root: Path, options: argparse.Namespace, seed: int) -> tuple[list[str], int]:
    """Run the suite once under load; return the failed tests' names and the test count."""
    with tempfile.TemporaryDirectory() as folder:
        report, output = Path(folder) / "report.xml", Path(folder) / "output.txt"
        command = [sys.executable, "-P", "-m", "pytest", *options.pytest, f"--junitxml={report}"]
        env = os.environ | {"TEST_ORBIT_NET_SEED": str(seed)}
        with output.open("w") as out, Load(options.load):
            tests = subprocess.Popen(command, cwd=root, stdout=out, stderr=subprocess.STDOUT, env=env)
            with Stops(tests.pid, options.stop, Random(seed)):
                tests.wait()
        failed, counted = read(report)
        # An interrupted or crashed run reports no failure, but has not run all tests.
        if tests.returncode and counted and not failed:
            failed = [f"pytest exited with {tests.returncode}"]
        if (failed or not counted) and options.keep is not None:
            options.keep.mkdir(parents=True, exist_ok=True)
            kept = options.keep / f"{time.time_ns()}.txt"
            kept.write_text(output.read_text())
            print(f"the output is in {kept}", flush=True)
        return failed, counted


def read(report: Path) -> tuple[list[str], int]:
    """Return the failed tests' names and the test count; both are empty if pytest crashed."""
    if not report.exists():
        return [], 0
    cases = list(ElementTree.parse(report).iter("testcase"))
    bad = [case for case in cases if case.find("failure") is not None or case.find("error") is not None]
    return [f"{case.get('classname')}::{case.get('name')}" for case in bad], len(cases)
