"""Limits on CPU time, function calls and memory. Time limits scale with the machine's speed and load.

A busy machine can still break a time limit, so only tests outside the gate may measure time.
"""

from __future__ import annotations

import gc
import math
import time
from contextlib import contextmanager

__all__ = ["Stopwatch", "best", "cheap", "few_calls", "slowness", "traced", "within"]

_NOMINAL = 0.015
"""Seconds that the yardstick takes on the machines that the limits of the tests were written down on."""
may_measure_time = True
"""False while a test runs that is marked neither ``timed`` nor ``stress``."""


class Stopwatch:
    """Measures a block's CPU seconds, excluding the collection of earlier tests' garbage."""

    seconds = 0.0

    def __enter__(self):
        assert may_measure_time, "limit a count instead, or mark the test as timed"
        gc.collect()
        self._collected = gc.isenabled()
        gc.disable()
        self._began = time.process_time()
        return self

    def __exit__(self, *_):
        self.seconds = time.process_time() - self._began
        if self._collected:
            gc.enable()


def best(work, rounds):
    """Return the CPU seconds of ``work()``, in the best of some rounds."""
    least = math.inf
    with Stopwatch():
        for _ in range(rounds):
            began = time.process_time()
            work()
            least = min(least, time.process_time() - began)
    return least


def _calibration_work():
    """Run a calibration workload: small objects, attributes, dictionaries and bytes."""
    began = time.process_time()
    table = {}
    for number in range(60_000):
        key = number & 1_023
        table[key] = table.get(key, 0) + len(b"%d" % number)
    return time.process_time() - began


def slowness():
    """Return the current slowdown relative to the reference machines, at least 1."""
    return max(1.0, sorted(_calibration_work() for _ in range(5))[2] / _NOMINAL)


def within(seconds, limit):
    """Return whether a CPU time is below ``limit``, scaled by the machine's slowdown."""
    return seconds < limit or seconds < limit * slowness()


@contextmanager
def traced():
    """Yield a function that returns the block's current and peak allocated bytes."""
    import tracemalloc  # which PyPy has in name only

    tracemalloc.start()
    try:
        yield tracemalloc.get_traced_memory
    finally:
        tracemalloc.stop()


@contextmanager
def few_calls(limit):
    """Assert a limit on a block's function calls, which do not depend on the machine's load.

    A call of a built-in function counts once, however long it takes: use :func:`cheap` for work on large values.
    """
    import cProfile

    with cProfile.Profile() as profile:
        yield
    calls = sum(entry.callcount for entry in profile.getstats())
    print(f"{calls:,} function calls")
    assert calls < limit, f"{calls:,} function calls"


@contextmanager
def cheap(what="CPU", *, seconds=1.0, mib=32):
    """Assert a limit on a block's CPU time or, if ``what`` is "memory", on its peak memory.

    Only one is checked at a time, because tracing memory multiplies the CPU time.
    """
    if what == "CPU":
        # The speed of a shared core changes within a second, so it is measured on both sides of the block.
        limit_before = seconds * slowness()
        with Stopwatch() as watch:
            yield
        print(f"{watch.seconds:.2f} s of CPU")
        assert watch.seconds < limit_before or within(watch.seconds, seconds), f"{watch.seconds:.2f} s"
        return
    with traced() as memory:
        yield
        _, peak = memory()
    assert peak <= mib * 1_048_576, f"{peak / 1_048_576:.1f} MiB"
