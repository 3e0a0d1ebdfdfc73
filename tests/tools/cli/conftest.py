"""A server for commands that is not ours.

Slow tests get one of grpcio, with descriptors from protoc. Other tests run against that in the slow tier, and in the
quick tier against one of grpclib, with descriptors from our compiler.
"""

from contextlib import ExitStack
from functools import cache

import pytest

from support.library import library, write_protoset
from support.tiers import is_long


def pytest_generate_tests(metafunc):
    if "peer" in metafunc.fixturenames:
        pure = [] if is_long(metafunc.definition) else ["grpclib"]
        metafunc.parametrize("peer", [*pure, pytest.param("grpcio", marks=pytest.mark.slow)])


@pytest.fixture(scope="session")
def protoset_of(tmp_path_factory):
    """Return the descriptor set for a peer, written at the first use."""
    return cache(lambda peer: write_protoset(tmp_path_factory.mktemp(peer) / "library.protoset", peer))


@pytest.fixture(scope="session")
def server_of(protoset_of):
    """Return the target of a peer's server, started at the first use."""
    with ExitStack() as stack:
        yield cache(lambda peer: stack.enter_context(library(protoset_of(peer), f"--peer={peer}")))


@pytest.fixture
def protoset(protoset_of, peer):
    """The descriptors of what the server has."""
    return protoset_of(peer)


@pytest.fixture
def foreign(server_of, peer):
    """The target of the server, in plain text."""
    return server_of(peer)
