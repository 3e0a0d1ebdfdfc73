"""A dictionary that forgets."""

import pytest

from orbit_net._base.lru import BoundedDict

pytestmark = pytest.mark.once


def test_the_oldest_is_forgotten():
    """It is the one that was set first; to set a key again makes it the youngest."""
    recent = BoundedDict(3)
    for key in "abcad":
        recent[key] = key.upper()
    assert list(recent.items()) == [("c", "C"), ("a", "A"), ("d", "D")]
    assert recent.pop("a") == "A"
    assert recent.setdefault("e", "E") == "E"
    recent["f"] = "F"
    assert list(recent) == ["d", "e", "f"]
