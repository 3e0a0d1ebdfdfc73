"""Fixtures and options of the whole suite.

Property tests are deterministic. ``pytest --hypothesis-profile=search`` tries new examples and prints how to reproduce
a failure. The library's jitter is seeded too; ``TEST_ORBIT_NET_SEED`` changes the seed.
"""

import gc
import os
import re
import sys
import tempfile
from inspect import isfunction
from math import frexp
from pathlib import Path
from random import Random

import pytest
from hypothesis import is_hypothesis_test, seed, settings

from support import cpu_limits
from support.platforms import WINDOWS, WINE
from support.seeding import FIXED_SEED, SEED, seed_randomness

CPYTHON = sys.implementation.name == "cpython"
MAX_SOCKET_FOLDER = 80
"""The longest path, in bytes, that leaves room for the name of a socket."""
SHELL_SETTINGS = re.compile(
    r"COLUMNS|LINES|TERM|COLORTERM|FORCE_COLOR|NO_COLOR|TTY_\w+|NOTIFY_SOCKET|WATCHDOG_\w+"
    r"|PG(?!BOUNCER)[A-Z]+|OTEL_\w+|GRPC_\w+|grpc_proxy|ORBIT_NET_(?!PB2_CODEC)\w+"
)
"""The variables of a user's shell that would configure the code under test. The exceptions configure the tests."""

collect_ignore = ["grpcio_sdks", "grpclib_sdks", "hosts", "web_clients"]  # each needs its own environment
pytest_plugins = ["support.skips", "support.tiers", "support.hangs"]

settings.register_profile("fixed", derandomize=True, database=None, deadline=None)
settings.register_profile("search", derandomize=False, max_examples=1_000, deadline=None, print_blob=True)
settings.load_profile("fixed")


def pytest_addoption(parser):
    parser.addoption(
        "--record",
        action="store_true",
        help="rewrite the Raft transcripts and the generated parts of pages",
    )


def pytest_sessionstart():
    for name in list(os.environ):
        if SHELL_SETTINGS.fullmatch(name):
            del os.environ[name]


def pytest_report_header():
    return f"TEST_ORBIT_NET_SEED={SEED}"


def pytest_collection_modifyitems(items):
    """Skip the tests whose markers exclude this interpreter or system."""
    for item in items:
        if not CPYTHON and item.get_closest_marker("cpython"):
            item.add_marker(pytest.mark.skip(reason="not applicable: about CPython itself"))
        for name, where, applies in (("posix", "on Windows", WINDOWS), ("wine_gap", "under Wine", WINE)):
            for marker in item.iter_markers(name):
                [reason] = marker.args
                item.add_marker(pytest.mark.skipif(applies, reason=f"not applicable {where}: {reason}"))


@pytest.hookimpl(wrapper=True)
def pytest_collection():
    """Pause the garbage collector, which would scan the growing list of cases again and again."""
    if CPYTHON:
        gc.disable()
    try:
        return (yield)
    finally:
        gc.enable()
        _freeze_survivors()


@pytest.hookimpl(wrapper=True)
def pytest_runtest_teardown(item, nextitem):
    """Keep the reports and imports of finished files out of later garbage collections."""
    yield
    if nextitem and nextitem.path != item.path:
        _freeze_survivors()


def pytest_sessionfinish():
    """Collect what became garbage while it was frozen, so that an unclosed resource still warns."""
    if CPYTHON:
        gc.unfreeze()
    _freeze_survivors()


def _freeze_survivors():
    if CPYTHON:
        gc.collect()
        gc.freeze()


@pytest.fixture(autouse=True)
def seeded_randomness(request):
    """Seed the library's random generators and Hypothesis from the test's name, so that its file can move."""
    if isfunction(request.function) and is_hypothesis_test(request.function) and settings.default.derandomize:
        seed(request.node.name)(request.function)  # its own seed for a test with parameters includes the path
    with pytest.MonkeyPatch.context() as monkeypatch:
        run_seed = FIXED_SEED if "repeatable" in request.fixturenames else SEED
        seed_randomness(monkeypatch, request.node.name, run_seed)
        yield


def pytest_runtest_setup(item):
    cpu_limits.may_measure_time = any(marker.name in ("stress", "timed") for marker in item.iter_markers())


@pytest.fixture(params=["asyncio", "trio"])
def anyio_backend(request):
    """Every async test runs on both event loops."""
    return request.param


@pytest.fixture(scope="session")
def site(tmp_path_factory):
    """A CA with server and client certificates: see :class:`support.certificates.Site`."""
    from support.certificates import Site

    return Site(tmp_path_factory.mktemp("certificates"))


@pytest.fixture
def free_tcp_port():
    """A port of 127.0.0.1 that refuses connections.

    anyio's fixture of this name never returns if IPv6 is disabled. A socket that is merely bound is no substitute:
    macOS leaves connections to it unanswered.
    """
    from support.etcd_server import free_ports

    return free_ports(1)[0]


@pytest.fixture
def socket_folder():
    """A folder for Unix sockets. Their paths have at most 103 bytes on macOS, which ``tmp_path`` can exceed."""
    parent = "/tmp" if not WINDOWS and os.access("/tmp", os.W_OK) else None
    with tempfile.TemporaryDirectory(dir=parent) as folder:
        if len(os.fsencode(folder)) > MAX_SOCKET_FOLDER:
            pytest.skip("needs /tmp, or a TMPDIR that is short enough for Unix sockets")
        yield Path(folder)


@pytest.fixture
def repeatable(monkeypatch):
    """Make the figures of a test in virtual time the same in each run, whatever its seed.

    They depend on the order in which trio runs ready tasks. They also depend on the time at which the clock starts,
    because its rounding decides which of two timers is first. That is a power of two, and fixed for 12 days of uptime.
    A channel checks for a process freeze every 50 ms of wall time, and may then delay a call by a pass of the loop. So
    the clocks of that check are stopped.
    """
    monkeypatch.setattr("orbit_net._rpc.transport.freeze.time", float)
    monkeypatch.setattr("orbit_net._rpc.transport.freeze.monotonic", float)
    monkeypatch.setattr("orbit_net.testing.clock._round_instant", lambda now: 2.0 ** max(20, frexp(now)[1]))
    monkeypatch.setattr("trio._core._run._ALLOW_DETERMINISTIC_SCHEDULING", True)
    monkeypatch.setattr("trio._core._run._r", Random(FIXED_SEED))


@pytest.fixture
def unpaced(monkeypatch):
    """Stop the pacer's clock, so that counts of calls and writes do not depend on the machine's speed."""
    monkeypatch.setattr("orbit_net._base.observe.topics.stopwatch.now", float)


@pytest.fixture
def exact_counts(repeatable, unpaced):
    """Make an async test call the same functions in each run, however fast or busy the machine is.

    The order in which trio runs ready tasks decides how often a reader has to wait, so ``repeatable`` fixes it.
    """
