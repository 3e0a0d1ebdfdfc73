"""Fixtures and options of the whole suite.

Properties are tested with the same examples every time. ``pytest --hypothesis-profile=search`` looks for others, and
prints how to repeat what it finds. The library's jitter is the same too; ``TEST_ORBIT_NET_SEED`` gives another.
"""

import gc
import sys

import pytest
from hypothesis import settings

from support.seeding import SEED, seed_randomness

collect_ignore = ["sdks", "web_clients"]  # each needs its own environment and network namespace: see the Makefile
pytest_plugins = ["support.skips", "support.tiers"]

settings.register_profile("fixed", derandomize=True, database=None, deadline=None)
settings.register_profile("search", derandomize=False, max_examples=1_000, deadline=None, print_blob=True)
settings.load_profile("fixed")


def pytest_addoption(parser):
    """Add ``--record``."""
    parser.addoption(
        "--record",
        action="store_true",
        help="rewrite the Raft transcripts, the generated parts of pages and the API lists",
    )


def pytest_report_header():
    """Print the seed."""
    return f"TEST_ORBIT_NET_SEED={SEED}"


def pytest_collection_modifyitems(items):
    """Skip the tests with the marker ``cpython`` on other interpreters."""
    if sys.implementation.name != "cpython":
        for item in items:
            if item.get_closest_marker("cpython"):
                item.add_marker(pytest.mark.skip(reason="not applicable: about CPython itself"))


def pytest_collection_finish():
    """Leave what was imported and collected out of each garbage collection: it stays to the end."""
    gc.collect()
    if sys.implementation.name == "cpython":
        gc.freeze()


@pytest.fixture(autouse=True)
def seeded_randomness(request):
    """What the library leaves to chance follows from the seed and the name of the test."""
    with pytest.MonkeyPatch.context() as monkeypatch:
        seed_randomness(monkeypatch, request.node.nodeid)
        yield


@pytest.fixture(params=["asyncio", "trio"])
def anyio_backend(request):
    """Every async test runs on both event loops."""
    return request.param


@pytest.fixture(scope="session")
def site(tmp_path_factory):
    """An authority with a server and a client of it: see :class:`support.certificates.Site`."""
    from support.certificates import Site

    return Site(tmp_path_factory.mktemp("certificates"))
