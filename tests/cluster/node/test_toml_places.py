"""Each key of a TOML file is found on its line."""

import pytest

from orbit_net._cluster.node.toml_places import lines_of

pytestmark = pytest.mark.once

TEXT = '''\
# a comment with [brackets]
top = 1

[node] # a comment
name = "a"
tags = { zone = "x", rack = "y" }
long = """
[peers]
name = 3
"""
list = [
  1, # ]
  "]",
]
a.b."c d" = 1

[ peers . inner ]
"odd key" = 'x'
[[many]]
x = 1
[[many]]
x = 2'''


def test_the_lines():
    """Comments, strings, lists and tables over several lines do not mislead."""
    assert lines_of(TEXT) == {
        ("top",): 2,
        ("node",): 4,
        ("node", "name"): 5,
        ("node", "tags"): 6,
        ("node", "tags", "zone"): 6,
        ("node", "tags", "rack"): 6,
        ("node", "long"): 7,
        ("node", "list"): 11,
        ("node", "a"): 15,
        ("node", "a", "b"): 15,
        ("node", "a", "b", "c d"): 15,
        ("peers", "inner"): 17,
        ("peers", "inner", "odd key"): 18,
        ("many",): 19,
        ("many", "x"): 20,
    }


def test_windows_lines():
    """So it is with the other end of a line."""
    assert lines_of("[a]\r\n\r\nb = 1\r\n") == {("a",): 1, ("a", "b"): 3}
