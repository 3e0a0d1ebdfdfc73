"""The size-bounded dict."""

import pytest

from orbit_net._base.lru import BoundedDict

pytestmark = pytest.mark.once


def test_bounded_dict_evicts_the_least_recently_written_key():
    recent = BoundedDict(3)
    for key in "abcad":
        recent[key] = key.upper()
    assert list(recent.items()) == [("c", "C"), ("a", "A"), ("d", "D")]
    assert recent.pop("a") == "A"
    assert recent.setdefault("e", "E") == "E"
    recent["f"] = "F"
    assert list(recent) == ["d", "e", "f"]
