"""The rows of the comparison of replicated stores, by their labels on the page."""

from __future__ import annotations

from typing import Literal, NamedTuple


class Row(NamedTuple):
    call: Literal["actor transfer", "actor read", "key-value put", "key-value get"]
    callers: int
    place: Literal["a leader", "a follower", "a client", "four clients"]
    """The processes that have the callers."""

    @property
    def label(self) -> str:
        return f"{self.call}, {self.callers} on {self.place}"

    @property
    def is_on_node(self) -> bool:
        return self.place in ("a leader", "a follower")

    @property
    def is_transfer(self) -> bool:
        return self.call == "actor transfer"


ROWS = {
    row.label: row
    for row in (
        Row("actor transfer", 64, "a client"),
        Row("actor transfer", 64, "four clients"),
        Row("actor transfer", 1, "a client"),
        Row("actor read", 64, "a client"),
        Row("actor read", 64, "four clients"),
        Row("actor read", 1, "a client"),
        Row("actor transfer", 64, "a leader"),
        Row("actor transfer", 64, "a follower"),
        Row("actor transfer", 1, "a leader"),
        Row("actor read", 64, "a leader"),
        Row("actor read", 1, "a leader"),
        Row("key-value put", 64, "a leader"),
        Row("key-value get", 64, "a leader"),
    )
}
IDLE = "idle"
PYSYNCOBJ_SETTINGS = ("5 ms", "unbatched", "shipped")
"""In the order of their runs. The shipped one is last, so that an idle cluster has it."""


def figure_with(setting: str, figure: str) -> str:
    """Return the name under which a figure of one of PySyncObj's settings is stored."""
    return f"{figure}, {setting}"
