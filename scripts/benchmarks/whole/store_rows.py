"""The rows of the comparison of replicated stores, by their labels on the page."""

from __future__ import annotations

from typing import Literal, NamedTuple


class Row(NamedTuple):
    call: Literal["transfer", "put", "read"]
    callers: int
    place: Literal["leader", "follower", "client"]
    """The process that has the callers."""


_PLACES = {"transfer": ("leader", "follower", "client"), "put": ("leader", "follower"), "read": ("leader", "follower")}
ROWS = {
    f"{call}, {callers} on a {place}": Row(call, callers, place)
    for call, places in _PLACES.items()
    for callers in (64, 1)
    for place in places
}
IDLE = "idle"
