"""A pytest plugin that splits the suite into two tiers: ``--tier=quick`` and ``--tier=slow``.

Each case is in exactly one tier; without the option all cases run. The slow tier has:

- the tests marked ``slow`` or ``stress``, and the folders in :data:`SLOW_FOLDERS`;
- of a case that runs on several event loops, all loops but one, except in :data:`ALL_LOOPS` and :data:`NETWORK_LAYER`;
- of a test with many combinations of parameters, all but a sample in which each value occurs;
- of an async test, all cases but one, except in those two lists and if it depends on the interpreter. Such cases are
  expensive: most start a server or a cluster.

``--tier=windows`` is the quick tier plus the tests marked ``windows``. ``--one-loop`` spares the tests marked
``slow(all_loops=True)``.

The loop and the sample follow from the test's name and ``TEST_ORBIT_NET_SEED``.

The quick tier runs without compiled packages and the slow tier with them, so the unmarked cases of a module must not
depend on what is installed. ``make slow`` checks this by comparing the files that ``--list-quick`` writes.
"""

import re
from collections import defaultdict
from functools import cache
from hashlib import blake2b
from inspect import iscoroutinefunction
from itertools import islice
from pathlib import Path

import pytest

from support.seeding import SEED

TESTS = Path(__file__).parents[1]
SLOW_FOLDERS = ("interop/", "system/chaos/")
"""Folders that the quick tier does not even import."""
SLOW_FILE = re.compile(rb"^pytestmark = [^(#\n]*pytest\.mark\.(slow|stress)\b", re.MULTILINE)
"""Nor does it import a file that is marked as a whole."""
ALL_LOOPS = ("base/aio/", "rpc/transport/", "testing/")
"""Folders whose subject differs between the event loops."""
NETWORK_LAYER = (
    "cluster/actors/routing/test_connection_service.py",
    "cluster/raft/test_grpc_transport.py",
    "cluster/transactions/test_grpc_transport.py",
    "cluster/transactions/test_orbit_docs_examples.py",
    "cluster/transactions/test_service.py",
    "compiler/test_services.py",
    "rpc/client/test_pool",
    "rpc/client/test_transports.py",
    "rpc/services/health/",
)
"""Path prefixes of the core: streaming, health, the transaction and Raft transports, the pool and generated code."""
SAMPLE_ABOVE = 24
"""The number of cases above which a test is sampled."""
INTERPRETER = re.compile(r"/sync/|/test_(host_loop|letting_go|macos|reference_cycles|threads|windows)\.py")
"""With the markers ``cpython`` and ``jit``, the tests that depend on the interpreter or the system."""
LOOP = "anyio_backend"


def pytest_addoption(parser):
    parser.addoption("--tier", choices=["quick", "slow", "windows"], help="run one tier (default: all cases)")
    parser.addoption("--sample", type=int, default=1, metavar="N", help="run one in N of the selected cases")
    parser.addoption("--one-loop", default="", metavar="REGEX", help="run matching cases marked slow on one loop each")
    parser.addoption("--list-quick", type=Path, metavar="FILE", help="with --tier: write the quick tier's cases there")


def pytest_configure():
    for prefix in ALL_LOOPS + NETWORK_LAYER:
        if not any(TESTS.glob(f"{prefix}*")):
            raise pytest.UsageError(f"{__file__} lists {prefix}, which does not exist")


def pytest_ignore_collect(collection_path, config):
    tier = config.getoption("tier")
    if tier in ("quick", "windows") and _is_in(collection_path, SLOW_FOLDERS):
        return True
    if tier == "quick" and collection_path.match("test_*.py") and SLOW_FILE.search(collection_path.read_bytes()):
        return True
    return None


@pytest.hookimpl(wrapper=True)
def pytest_collection_modifyitems(config, items):
    _select_tier(config, items)  # before -m and -k, which must not change the tiers
    yield
    pattern, chosen = config.getoption("one_loop"), {}
    for item in sorted(items, key=lambda item: _shuffled(item.name)):
        slow = item.get_closest_marker("slow")
        is_shared = pattern and slow and not slow.kwargs.get("all_loops") and re.search(pattern, item.nodeid)
        chosen.setdefault((item.nodeid.partition("[")[0], *_values(item, loops=False)) if is_shared else item, item)
    kept = set([*chosen.values()][:: config.getoption("sample")])
    config.hook.pytest_deselected(items=[item for item in items if item not in kept])
    items[:] = [item for item in items if item in kept]


def _select_tier(config, items):
    tier = config.getoption("tier")
    if tier is None:
        return
    quick, selected, deselected = quick_cases(items), [], []
    listing = config.getoption("list_quick")
    if listing and getattr(config, "workerinput", {}).get("workerid", "gw0") == "gw0":  # all xdist workers agree
        listing.write_text("".join(sorted(f"{item.nodeid}\n" for item in quick)), "utf-8")
    for item in items:
        is_added = tier == "windows" and item.get_closest_marker("windows")
        (selected if is_added or (item in quick) == (tier != "slow") else deselected).append(item)
    config.hook.pytest_deselected(items=deselected)
    items[:] = selected


def quick_cases(items):
    """Return the set of the items that belong to the quick tier."""
    tests = defaultdict(list)
    for item in items:
        marked = item.get_closest_marker("slow") or item.get_closest_marker("stress")
        if not marked and not _is_in(item.path, SLOW_FOLDERS):
            tests[item.nodeid.partition("[")[0]].append(item)
    return {item for cases in tests.values() for item in islice(_sample(cases), _limit(cases[0]))}


def _limit(case):
    """Return the most cases that the quick tier takes from the test of ``case``, or None for no limit."""
    is_exempt = (
        _is_in(case.path, ALL_LOOPS + NETWORK_LAYER)
        or INTERPRETER.search(case.nodeid)
        or any(marker.name in ("cpython", "jit") for marker in case.iter_markers())
    )
    return 1 if iscoroutinefunction(case.function) and not is_exempt else None


def _sample(cases):
    """Yield each case of one test that adds something to those before it, in a shuffled order."""
    all_loops, seen = _is_in(cases[0].path, ALL_LOOPS + NETWORK_LAYER), set()
    for case in sorted(cases, key=lambda case: _shuffled(case.name)):
        values = _values(case, loops=all_loops)
        features = set(values) if len(cases) > SAMPLE_ABOVE else {tuple(values)}
        if not features <= seen:
            seen |= features
            yield case


def _values(case, *, loops):
    parameters = case.callspec.params if hasattr(case, "callspec") else {}
    return [(name, id(value)) for name, value in parameters.items() if loops or name != LOOP]


def _shuffled(name):
    return blake2b(f"{SEED} {name}".encode()).digest()


@cache
def _is_in(path, folders):
    return TESTS in path.parents and f"{path.relative_to(TESTS).as_posix()}/".startswith(folders)
