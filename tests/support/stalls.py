"""A pytest plugin that repeats each async test with simulated process pauses: ``make stalls``.

A random pause rarely hits the few milliseconds that matter. So each test first runs normally, to record the loop
iterations in which a stall would make a timer expire. It then runs with all clocks jumping in some of those iterations,
and again with jumps in arbitrary ones, because a test may read a clock without a timer. A test that fails depends on
timing or has found a race. Virtual time and other processes are not affected.
"""

import asyncio
import threading
import time
from random import Random

from _pytest.runner import runtestprotocol
from trio._core import _run as trio_run

STALL = 1.1
"""Seconds: a little more than ``make flaky`` stops a process for."""
STALLS = 3
"""In one run of a test."""
REPEATS = 6
"""Of a test at the most, for each choice of turns; fewer of one that takes long, and one at least."""
BUDGET = 1.0
"""Seconds for those repeats."""
POLL = 0.002
"""Seconds. A shorter timer is treated as polling."""
NEAREST = 12
"""Timers at the top of a loop's heap that are looked at."""


class Clocks:
    """The clock offset and the loop iterations of the running test."""

    def __init__(self):
        self.real = time.monotonic
        self.ahead = 0.0
        self.begin(())

    def begin(self, stalls):
        """Reset the counter and the wall clock, and stall in the iterations ``stalls``."""
        self.stalls, self.turns, self.exposed, self.wall_ahead = stalls, 0, [], 0.0

    def turn(self, now, deadlines):
        """Count an iteration of a real-time loop. Other threads are ignored, for determinism."""
        if threading.current_thread() is not threading.main_thread():
            return
        self.turns += 1
        if self.turns in self.stalls:
            self.ahead += STALL
            self.wall_ahead += STALL
        for deadline in deadlines:
            if POLL < deadline - now < STALL:
                self.exposed.append(self.turns)
                break

    def install(self):
        """Patch the clocks for all later imports, and hook the iterations of both event loops."""
        counter, wall = time.perf_counter, time.time
        time.monotonic = lambda: self.real() + self.ahead
        time.perf_counter = trio_run.perf_counter = lambda: counter() + self.ahead
        time.time = lambda: wall() + self.wall_ahead
        run_once, expire = asyncio.BaseEventLoop._run_once, trio_run.Deadlines.expire

        def turn_of_asyncio(loop):
            if not hasattr(loop.time, "advance"):
                self.turn(loop.time(), [timer._when for timer in loop._scheduled[:NEAREST] if not timer._cancelled])
            run_once(loop)

        def turn_of_trio(deadlines, _):
            clock = trio_run.GLOBAL_RUN_CONTEXT.runner.clock
            if getattr(clock, "rate", 1):
                near = [when for when, _, scope in deadlines._heap[:NEAREST] if when == scope._registered_deadline]
                self.turn(clock.current_time(), near)
            return expire(deadlines, clock.current_time())

        asyncio.BaseEventLoop._run_once, trio_run.Deadlines.expire = turn_of_asyncio, turn_of_trio


clocks = Clocks()
clocks.install()  # before orbit_net is imported, as a plugin of pytest too


def pytest_addoption(parser):
    parser.addoption("--stall-seed", default="1", help="seed that selects the loop iterations to stall")


def pytest_report_header(config):
    return f"stalls of {STALL} s, seed {config.getoption('stall_seed')}"


def pytest_collection_modifyitems(items):
    """Keep the async tests, but for those that hypothesis repeats."""
    items[:] = [item for item in items if "anyio_backend" in item.fixturenames and not hasattr(item.obj, "hypothesis")]


def plans(among, took, random):
    """Return the turns of the stalls for each repeat: all of them together are spread evenly over ``among``."""
    repeats = min(len(among), REPEATS, max(1, int(BUDGET / took)))
    count = repeats * STALLS
    turns = [among[int((number + random.random()) * len(among) / count)] for number in range(count)]
    return [sorted({*turns[repeat::repeats]}) for repeat in range(repeats)]


def pytest_runtest_protocol(item, nextitem):
    """Run a test as it is, then with stalls until it fails; report the last run."""
    item.ihook.pytest_runtest_logstart(nodeid=item.nodeid, location=item.location)
    clocks.begin(())
    began = clocks.real()
    reports = runtestprotocol(item, nextitem=nextitem, log=False)
    random = Random(item.config.getoption("stall_seed") + item.name)
    took = clocks.real() - began
    for stalls in plans(clocks.exposed, took, random) + plans(range(1, clocks.turns + 1), took, random):
        if not all(report.passed for report in reports):
            break
        clocks.begin(stalls)
        reports = runtestprotocol(item, nextitem=nextitem, log=False)
    for report in reports:
        if report.failed:
            report.sections.append(("stalls", f"in the turns {list(clocks.stalls)} of {clocks.turns}"))
        item.ihook.pytest_runtest_logreport(report=report)
    item.ihook.pytest_runtest_logfinish(nodeid=item.nodeid, location=item.location)
    return True
