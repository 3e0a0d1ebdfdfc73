"""A pytest plugin that makes a hanging test fail promptly, with its name and the line where it waits.

pytest-timeout raises its error from a signal handler, which is outside the task of an async test. That task can then
go on waiting, and the teardown waits for it. So this plugin prints the name at once, and ends the process if the test
does not end. xdist then reports the test as failed, and replaces the worker.

The configured timeout must suit the longest test on a busy machine. A cheap test that only waits gets a shorter one.
Without signals, as on Windows, pytest-timeout itself ends the process.
"""

import faulthandler
import gc
import os
import signal
import threading
from time import process_time
from types import CoroutineType

import pytest

from support.tiers import is_long

IDLE_TIMEOUT = 60.0
"""Seconds after which a cheap test hangs if it is idle: 60 times its usual duration or more."""
IDLE_SHARE = 0.1
"""The share of a core below which a test is idle. One that computes gets more, also on a busy machine."""
GRACE = 15.0
"""Seconds for the teardown of a test that has already timed out."""

_STDERR = pytest.StashKey()
_SETTINGS = pytest.StashKey()
_EXIT_TIMER = pytest.StashKey()


def pytest_configure(config):
    config.stash[_STDERR] = stderr = os.dup(2)  # during a test, descriptor 2 is captured
    config.add_cleanup(lambda: os.close(stderr))


@pytest.hookimpl(wrapper=True)
def pytest_timeout_set_timer(item, settings):
    result = yield
    item.stash[_SETTINGS] = settings
    if settings.method != "signal" or threading.current_thread() is not threading.main_thread():
        return result
    fail, started = signal.getsignal(signal.SIGALRM), process_time()

    def on_timeout(number, frame):
        try:
            fail(number, frame)  # returns under a debugger
        except pytest.fail.Exception:
            _report(item)

    def on_idle_timeout(number, frame):
        signal.signal(signal.SIGALRM, on_timeout)
        signal.setitimer(signal.ITIMER_REAL, settings.timeout - IDLE_TIMEOUT)
        if process_time() - started < IDLE_SHARE * IDLE_TIMEOUT and _is_cheap(item):
            on_timeout(number, frame)

    signal.signal(signal.SIGALRM, on_idle_timeout if settings.timeout > IDLE_TIMEOUT else on_timeout)
    signal.setitimer(signal.ITIMER_REAL, min(settings.timeout, IDLE_TIMEOUT))
    return result


@pytest.hookimpl(wrapper=True)
def pytest_exception_interact(node):
    """Restart the timer, which pytest-timeout stops at any failure: the teardown can still hang."""
    result = yield
    if _SETTINGS in node.stash:
        node.config.hook.pytest_timeout_set_timer(item=node, settings=node.stash[_SETTINGS])
    return result


@pytest.hookimpl(wrapper=True)
def pytest_runtest_protocol(item):
    try:
        return (yield)
    finally:
        if _EXIT_TIMER in item.stash:
            item.stash[_EXIT_TIMER].cancel()


def _is_cheap(item):
    return not (is_long(item) or item.get_closest_marker("timeout") or item.config.getoption("timeout"))


def _report(item):
    text = f"Timeout: {item.nodeid} hangs{''.join(_awaits(item))}"
    os.write(item.config.stash[_STDERR], f"\n{text}\n".encode())
    if _EXIT_TIMER not in item.stash and not item.config.getoption("usepdb"):
        item.stash[_EXIT_TIMER] = timer = threading.Timer(GRACE, _exit, [item])
        timer.start()
    raise pytest.fail.Exception(text) from None


def _awaits(item):
    """Yield the places where an async test is suspended, which no thread's stack shows."""
    code = getattr(item.function, "__code__", None)
    found = (one for one in gc.get_objects() if type(one) is CoroutineType and one.cr_code is code and one.cr_frame)
    coroutine = next(found, None)
    while frame := getattr(coroutine, "cr_frame", None):
        yield f"\n  {frame.f_code.co_filename}:{frame.f_lineno} in {frame.f_code.co_name}"
        coroutine = coroutine.cr_await


def _exit(item):
    stderr = item.config.stash[_STDERR]
    faulthandler.dump_traceback(stderr)
    os.write(stderr, f"\nFAILED {item.nodeid} - it still hangs after its timeout, so the process exits\n".encode())
    os._exit(pytest.ExitCode.INTERRUPTED)
