"""A test meets the same jitter each time that it runs with the same seed."""

from random import Random

import pytest

from orbit_net.client import Channel
from orbit_net.server import Server
from support.chance import fix_chance


def drawn(name, source):
    """Return a number from each of two sources, in a test called ``name``."""
    with pytest.MonkeyPatch.context() as monkeypatch:
        fix_chance(monkeypatch, name)
        return [source().random(), source().random()]


@pytest.mark.parametrize(
    "source", [lambda: Channel("a:1").retries.random, lambda: Server([])._random], ids=["shared", "its own"]
)
def test_the_chance_of_the_library_is_repeated(source):
    """It is another in another test, and two channels or servers of one test do not move in step."""
    assert drawn("a", source) == drawn("a", source)
    assert len({*drawn("a", source), *drawn("b", source)}) == 4


def test_that_of_others_is_left_alone():
    """Hypothesis would find the same examples in each search."""
    assert drawn("a", Random) != drawn("a", Random)
