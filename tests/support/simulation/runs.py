"""Simulating seed after seed, telling how to repeat the one that breaks, and which planted bugs are seen."""

from __future__ import annotations

import argparse
import os
import subprocess
import sys
import time
from collections import Counter
from contextlib import contextmanager
from pathlib import Path

import pytest

from support.simulation.broken import Broken

__all__ = ["assert_repeated", "assert_seen", "command", "retold", "run_seeds", "told"]

TESTS = Path(__file__).parents[2]

SEEDS = 20
"""How many seeds may be tried before a bug counts as not seen: a change of the code changes what happens at a seed."""


@contextmanager
def retold(world, replay):
    """Add the end of the story, and how to repeat it, to what is raised inside."""
    try:
        yield
    except Exception as error:
        error.add_note(f"{world.story()}\n{replay}")
        raise


def told(error, where=""):
    """Return the story of a run that broke, what is wrong, and how to repeat it."""
    story, _, replay = error.__notes__[-1].rpartition("\n")
    return f"{story}\n{where}{type(error).__name__}: {error}\n{replay}"


def run_seeds(simulate, count, summary, seed, runs, say):
    """Run ``runs`` seeds from ``seed`` on; return whether everything held.

    ``summary`` is a text with the names of what ``count`` returns for each run, which is added up.
    """
    started = time.perf_counter()
    totals = Counter()
    for number in range(seed, seed + runs):
        try:
            done = simulate(number)
        except Exception as error:  # noqa: BLE001 - any exception is a defect
            say(told(error))
            return False
        totals.update(count(done))
    seconds = time.perf_counter() - started
    say(f"seeds {seed} to {seed + runs - 1} in {seconds:.1f} s: {summary.format(**totals)}")
    return True


def command(run, description, unit, default, meaning, arguments=None):
    """Return 0, or 1 when something did not hold; ``unit`` is what ``run`` is given beside the seed."""
    parser = argparse.ArgumentParser(description=description)
    parser.add_argument("--seed", type=int, default=1)
    parser.add_argument(f"--{unit}", type=int, default=default, help=meaning)
    options = parser.parse_args(arguments)
    return 0 if run(options.seed, getattr(options, unit), lambda text: print(text, flush=True)) else 1


def assert_repeated(program):
    """See two processes print the same: what each randomises for itself, as the order of sets, changes nothing."""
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


def assert_seen(simulate, bug):
    """See a planted bug at its seed, or at one of the next."""
    for seed in range(bug.seed, bug.seed + SEEDS):
        try:
            simulate(seed)
        except Broken:
            return
    pytest.fail(f"{SEEDS} seeds from {bug.seed} on do not show it")
