"""Shared simulation runner: seed ranges, failure reports, and checks of determinism and bug detection."""

from __future__ import annotations

import argparse
import os
import secrets
import subprocess
import sys
import time
from collections import Counter
from contextlib import contextmanager
from pathlib import Path

import pytest

from support.simulation.violation import InvariantViolation

__all__ = ["annotate_failure", "assert_detected", "assert_deterministic", "command", "format_failure", "run_seeds"]

TESTS = Path(__file__).parents[2]

SEEDS = 20
"""How many seeds may be tried before a bug counts as not seen: a change of the code changes what happens at a seed."""


@contextmanager
def annotate_failure(world, replay):
    """Attach the end of the trace and the replay command to any exception from the block."""
    try:
        yield
    except Exception as error:
        error.add_note(f"{world.story()}\n{replay}")
        raise


def format_failure(error, where=""):
    """Format the trace, the error and the replay command of a failed run."""
    story, _, replay = error.__notes__[-1].rpartition("\n")
    return f"{story}\n{where}{type(error).__name__}: {error}\n{replay}"


def run_seeds(simulate, count, summary, seed, runs, say):
    """Run ``runs`` seeds starting at ``seed``; return whether all passed.

    ``summary`` is a format string over the totals of the counters that ``count`` returns for each run.
    """
    started = time.perf_counter()
    totals = Counter()
    for number in range(seed, seed + runs):
        try:
            done = simulate(number)
        except Exception as error:  # noqa: BLE001 - any exception is a defect
            say(format_failure(error))
            return False
        totals.update(count(done))
    seconds = time.perf_counter() - started
    say(f"seeds {seed} to {seed + runs - 1} in {seconds:.1f} s: {summary.format(**totals)}")
    return True


def seed_number(text):
    """Parse ``--seed``."""
    return secrets.randbits(32) if text == "fresh" else int(text)


def command(run, description, unit, default, meaning, arguments=None):
    """Parse the arguments, call ``run`` and return the exit status. ``unit`` names the run-length option."""
    parser = argparse.ArgumentParser(description=description)
    parser.add_argument("--seed", type=seed_number, default=1, help="the first seed, or 'fresh' for a random one")
    parser.add_argument(f"--{unit}", type=int, default=default, help=meaning)
    options = parser.parse_args(arguments)
    print(f"first seed: {options.seed}", flush=True)  # before the run, which may hang
    return 0 if run(options.seed, getattr(options, unit), lambda text: print(text, flush=True)) else 1


def assert_deterministic(program):
    """Assert that a program prints the same output under two hash seeds."""
    command = [sys.executable, "-c", f"import sys; sys.path.append(sys.argv[1])\n{program}", str(TESTS)]
    first, second = (
        subprocess.run(
            command,
            env={**os.environ, "PYTHONHASHSEED": seed, "PYTHONPATH": os.pathsep.join(sys.path)},
            capture_output=True,
            check=True,
            text=True,
        ).stdout
        for seed in "12"
    )
    assert first
    assert first == second


def assert_detected(simulate, bug):
    """Assert that the simulation detects an injected bug within ``SEEDS`` seeds of its recorded one."""
    for seed in range(bug.seed, bug.seed + SEEDS):
        try:
            simulate(seed)
        except InvariantViolation:
            return
    pytest.fail(f"the bug was not detected in {SEEDS} seeds starting at {bug.seed}")
