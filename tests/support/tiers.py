"""A pytest plugin that splits the suite into three tiers: ``--tier=quick``, ``--tier=slow`` and ``--tier=release``.

Each case is in exactly one tier; without the option all cases run. ``make test`` runs the quick tier, the gate adds the
slow tier, and the release check the rest. A test's tier follows from its folder and its marks:

======================  ====================  ==========================  ====================
Folder                  no mark               ``slow``                    :data:`RELEASE_MARKS`
======================  ====================  ==========================  ====================
in :data:`QUICK`        a sample is quick     not quick                   release
in :data:`GATE`         gate, on one loop     gate, on one loop           release
any other               gate, on one loop     one case runs in the gate   release
======================  ====================  ==========================  ====================

The gate uses all loops in :data:`ALL_LOOPS` and :data:`NETWORK_LAYER`, and for a case marked ``gate``, which always
runs there.

The sample of the quick tier leaves out:

- of a case that runs on several event loops, all loops but one, except in :data:`ALL_LOOPS` and :data:`NETWORK_LAYER`;
- of a test with many combinations of parameters, all but some in which each value occurs;
- of an async test, all cases but one, except in those two lists and if it depends on the interpreter. Such cases are
  expensive: most start a server or a cluster.

``--all-folders`` samples the other folders too, which gives a larger quick tier for other interpreters and systems.
``--tier=windows`` is that plus the tests marked ``windows``. ``--one-loop`` spares the mark ``slow(all_loops=True)``.

The loop and the samples follow from the test's name and ``TEST_ORBIT_NET_SEED``.

The quick tier runs without compiled packages and the others with them, so the unmarked cases of a module must not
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
QUICK = (
    "actors/replicated/",
    "compiler/",
    "docs/test_readme",
    "node/",
    "rpc/client/",
    "rpc/codec/",
    "rpc/http2/",
    "rpc/server/",
    "rpc/services/",
    "rpc/transport/sockets/",
    "transports/model/",
    "transports/raft/",
    "transports/streams/",
    "transports/transactions/",
)
"""Path prefixes of ``make test``: the README's programs, and what they run on. It imports no other test file."""
SLOW_FOLDERS = ("grpcio_sdks/", "grpclib_sdks/", "hosts/", "interop/", "system/chaos/", "web_clients/")
"""Folders whose tests run other programs. They count as long without a mark, and are never quick."""
SLOW_FILE = re.compile(rb"^pytestmark = [^(#\n]*pytest\.mark\.(slow|stress|timed|release)\b", re.MULTILINE)
"""The quick tier does not import a file that is marked as a whole."""
ALL_LOOPS = ("base/aio/", "rpc/transport/", "testing/")
"""Folders whose subject differs between the event loops."""
NETWORK_LAYER = (
    "transports/streams/test_connection_service.py",
    "transports/raft/test_grpc_transport.py",
    "transports/raft/test_peer",
    "transports/raft/test_snapshot_intake.py",
    "transports/transactions/test_exchange_stream.py",
    "transports/transactions/test_grpc_transport.py",
    "transports/transactions/test_orbit_docs_examples.py",
    "transports/transactions/test_service.py",
    "transports/transactions/test_shortcuts.py",
    "compiler/test_services.py",
    "rpc/client/test_breaker.py",
    "rpc/client/test_pool",
    "rpc/client/test_transports.py",
    "rpc/services/health/",
)
"""Path prefixes of the core: streaming, health, the transaction and Raft transports, the pool and generated code."""
TRANSPORTS = (
    *NETWORK_LAYER,
    "transports/streams/",
    "orbit_node/routing/test_departures.py",
    "orbit_node/test_fuzz.py",
    "node/",
    "orbit_node/node/test_silence.py",
    "transports/orbit_rs/",
    "transports/postgres/",
    "transports/raft/",
    "transports/test_transport_cost.py",
    "transports/transactions/",
    "interop/test_tonic",
    "rpc/client/load_balancing/test_health_checks.py",
    "rpc/client/test_attempt_timeouts.py",
    "rpc/client/test_cancelled_uploads.py",
    "rpc/client/test_default_keepalive.py",
    "rpc/client/test_outage_recovery.py",
    "rpc/client/test_transport_config.py",
    "rpc/http2/test_small_frames.py",
    "rpc/interceptors/test_pool_and_cluster_clients.py",
    "rpc/server/test_drain.py",
    "rpc/transport/test_lagging_peer.py",
    "system/simulation/test_own_participants.py",
    "system/simulation/test_raft_disks.py",
    "system/simulation/test_raft_life.py",
    "system/simulation/test_transaction_procedures.py",
    "system/test_block_errors.py",
    "system/test_failing_loops.py",
)
"""Path prefixes of all tests of the four transports and the pool."""
GATE = (
    *TRANSPORTS,
    "actors/replicated/",
    # The README, the last release's names, generated code and nodes, and the stored data of every release.
    "docs/test_readme",
    "releases/test_actor_records.py",
    "releases/test_documented_names.py",
    "releases/test_generated_code.py",
    "releases/test_public_classes.py",
    "releases/test_rolling_upgrade.py",
    "releases/test_stored_",
    # Rules for the whole source and manual, which any change can break.
    "base/test_log_filter.py",
    "base/test_strict_json.py",
    "base/test_tricks.py",
    "docs/test_examples.py",
    "docs/test_pages.py",
    "docs/test_tables.py",
    "system/test_imports.py",
    "system/test_layout.py",
    # A host that forks from C.
    "system/frameworks/test_uwsgi.py",
)
"""Path prefixes of the tests of which the gate runs each combination of parameters."""
RELEASE_MARKS = frozenset({"stress", "timed", "release"})
SAMPLE_ABOVE = 24
"""The number of cases above which a test is sampled."""
INTERPRETER = re.compile(r"/sync/|/test_(host_loop|letting_go|macos|reference_cycles|threads|windows)\.py")
"""With the markers ``cpython`` and ``jit``, the tests that depend on the interpreter or the system."""
LOOP = "anyio_backend"


def pytest_addoption(parser):
    parser.addoption("--tier", choices=["quick", "slow", "release", "windows"], help="run one tier (default: all)")
    parser.addoption("--transports", action="store_true", help="collect only the four transports and the pool")
    parser.addoption("--all-folders", action="store_true", help="with --tier=quick: sample all folders")
    parser.addoption("--shard", metavar="I/N", help="collect only the I-th of every N test files, from 1")
    parser.addoption("--sample", type=int, default=1, metavar="N", help="run one in N of the selected cases")
    parser.addoption("--one-loop", default="", metavar="REGEX", help="run each matching long case on only one loop")
    parser.addoption("--list-quick", type=Path, metavar="FILE", help="with --tier: write the quick tier's cases there")


def pytest_configure():
    for prefix in QUICK + ALL_LOOPS + GATE:
        if not any(TESTS.glob(f"{prefix}*")):
            raise pytest.UsageError(f"{__file__} lists {prefix}, which does not exist")


def pytest_ignore_collect(collection_path, config):
    tier = config.getoption("tier")
    is_test_file = collection_path.match("test_*.py")
    if tier in ("quick", "windows") and _is_in(collection_path, SLOW_FOLDERS):
        return True
    if tier == "quick" and is_test_file and not _is_quick_file(collection_path, config):
        return True
    if config.getoption("transports") and is_test_file and not _is_in(collection_path, TRANSPORTS):
        return True
    if (shard := config.getoption("shard")) and is_test_file:
        number, count = map(int, shard.split("/"))
        return True if _file_numbers(config)[collection_path] % count != number - 1 else None
    return None


def _is_quick_folder(path, config):
    return config.getoption("all_folders") or config.getoption("tier") == "windows" or _is_in(path, QUICK)


def _is_quick_file(path, config):
    return _is_quick_folder(path, config) and not SLOW_FILE.search(path.read_bytes())


@cache
def _file_numbers(config):
    """Number the test files in order of size, so that dealing them out gives shards of a similar duration."""
    files = sorted(TESTS.rglob("test_*.py"), key=lambda path: (_is_quick_file(path, config), path.stat().st_size, path))
    return {path: number for number, path in enumerate(files)}


@pytest.hookimpl(wrapper=True)
def pytest_collection_modifyitems(config, items):
    _select_tier(config, items)  # before -m and -k, which must not change the tiers
    yield
    pattern, chosen = config.getoption("one_loop"), {}
    for item in sorted(items, key=lambda item: _shuffled(item.name)):
        slow = item.get_closest_marker("slow") or item.get_closest_marker("release")
        is_shared = pattern and slow and not slow.kwargs.get("all_loops") and re.search(pattern, item.nodeid)
        chosen.setdefault((item.nodeid.partition("[")[0], *_values(item, loops=False)) if is_shared else item, item)
    kept = set([*chosen.values()][:: config.getoption("sample")])
    config.hook.pytest_deselected(items=[item for item in items if item not in kept])
    items[:] = [item for item in items if item in kept]


def _select_tier(config, items):
    tier = config.getoption("tier")
    if tier is None:
        return
    quick = _quick_cases(item for item in items if _is_quick_folder(item.path, config))
    listing = config.getoption("list_quick")
    if listing and getattr(config, "workerinput", {}).get("workerid", "gw0") == "gw0":  # all xdist workers agree
        listing.write_text("".join(sorted(f"{item.nodeid}\n" for item in quick)), "utf-8")
    if tier == "quick":
        selected = quick
    elif tier == "windows":
        selected = quick | {item for item in items if item.get_closest_marker("windows")}
    else:
        slow = _slow_cases(items, quick)
        selected = slow if tier == "slow" else set(items) - quick - slow
    config.hook.pytest_deselected(items=[item for item in items if item not in selected])
    items[:] = [item for item in items if item in selected]


def is_long(item):
    """Return whether the marks or the folder of a case keep it out of the quick tier."""
    return bool(_marks(item) & (RELEASE_MARKS | {"slow"})) or _is_in(item.path, SLOW_FOLDERS)


def _quick_cases(items):
    """Return the set of the items that belong to the quick tier."""
    tests = _by_test(item for item in items if not is_long(item))
    return {case for cases in tests.values() for case in islice(_sample(cases), _limit(cases[0]))}


def _slow_cases(items, quick):
    """Return the set of the items that belong to the slow tier."""
    candidates = [item for item in items if not _marks(item) & RELEASE_MARKS]
    slow = {item for item in candidates if "gate" in _marks(item)}
    whole = (item for item in candidates if "slow" not in _marks(item) or _is_in(item.path, GATE))
    for cases in _by_test(whole).values():
        slow.update(_on_one_loop(cases, quick))
    for cases in _by_test(item for item in candidates if "slow" in _marks(item)).values():
        if slow.isdisjoint(cases):
            slow.add(min(cases, key=lambda case: _shuffled(case.name)))
    return slow - quick


def _on_one_loop(cases, quick):
    """Return one case for each combination of the parameters other than the loop, by preference a quick one."""
    if _is_in(cases[0].path, ALL_LOOPS + NETWORK_LAYER):
        return cases
    chosen = {}
    for case in sorted(cases, key=lambda case: (case not in quick, _shuffled(case.name))):
        chosen.setdefault(tuple(_values(case, loops=False)), case)
    return chosen.values()


def _by_test(items):
    tests = defaultdict(list)
    for item in items:
        tests[item.nodeid.partition("[")[0]].append(item)
    return tests


def _marks(item):
    return {marker.name for marker in item.iter_markers()}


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
