"""What terminals send for keys."""

import pytest

from orbit_net._tools.cli.cluster.keyboard import keys_in


@pytest.mark.parametrize(
    ("data", "keys"),
    [
        (b"q", ["q"]),
        (b"\x1b[A\x1bOBj\r", ["up", "down", "j", "enter"]),
        (b"\x1b", ["escape"]),
        (b"\x1b[6~\x1b[15~\x1b[1;5Cx", ["page down", "x"]),
        ("ü\x01\x00".encode(), []),
        (b"", []),
    ],
)
def test_keys(data, keys):
    """Several may come at once; those that have no name here are left out whole, not as their letters."""
    assert keys_in(data) == keys
