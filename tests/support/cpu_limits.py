"""Limits of CPU time, on machines of any speed, which may have other work."""

from __future__ import annotations

import gc
import math
import time
from contextlib import contextmanager

__all__ = ["Stopwatch", "best", "cheap", "slowness", "traced", "within"]

_NOMINAL = 0.015
"""Seconds that the yardstick takes on the machines that the limits of the tests were written down on."""


class Stopwatch:
    """The CPU seconds of a block, of its own work alone: what earlier tests have left is not collected in it."""

    seconds = 0.0

    def __enter__(self):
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


def _yardstick():
    """Do what our own code does most: small objects, attributes, dictionaries, bytes."""
    began = time.process_time()
    table = {}
    for number in range(60_000):
        key = number & 1_023
        table[key] = table.get(key, 0) + len(b"%d" % number)
    return time.process_time() - began


def slowness():
    """Return how many times as long as on those machines anything takes here and now; 1 at least."""
    return max(1.0, sorted(_yardstick() for _ in range(5))[2] / _NOMINAL)


def within(seconds, limit):
    """Whether CPU time, in any unit, is below ``limit`` on a machine of that speed."""
    return seconds < limit or seconds < limit * slowness()


@contextmanager
def traced():
    """Give a function that returns how many bytes the block has, and the most that it had at any time."""
    import tracemalloc  # which PyPy has in name only

    tracemalloc.start()
    try:
        yield tracemalloc.get_traced_memory
    finally:
        tracemalloc.stop()


@contextmanager
def cheap(what="CPU", *, seconds=1.0, mib=32):
    """Expect a block to take no more CPU than that, or (``what`` is "memory") to have no more bytes at any time.

    One of the two at a time, because to look at the memory takes a multiple of the time.
    """
    if what == "CPU":
        with Stopwatch() as watch:
            yield
        print(f"{watch.seconds:.2f} s of CPU")
        assert within(watch.seconds, seconds), f"{watch.seconds:.2f} s"
        return
    with traced() as memory:
        yield
        _, peak = memory()
    assert peak <= mib * 1_048_576, f"{peak / 1_048_576:.1f} MiB"
