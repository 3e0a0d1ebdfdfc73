"""Decides which pooled connection a call uses, and which connections the pool opens or closes.

It is one synchronous function of a snapshot, so the pool needs no locks.
"""

from __future__ import annotations

from dataclasses import dataclass
from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from collections.abc import Sequence


@dataclass(frozen=True, slots=True)
class ConnectionLoad:
    """A snapshot of one connection: its open calls, its stream limit, and its times in seconds."""

    active: int
    capacity: int
    created: float
    last_used: float


@dataclass(frozen=True, slots=True)
class Plan:
    """The indexes of the connections to close and of the one to use. One past the last means a new connection."""

    close: tuple[int, ...]
    use: int | None = None


def plan(
    connections: Sequence[ConnectionLoad],
    now: float,
    *,
    limit: int,
    max_age: float,
    max_idle: float | None = None,
    call: bool = False,
) -> Plan:
    """Decide which connections of an endpoint to close and, if ``call`` is set, which one the call uses.

    A connection without calls is closed if it is older than ``max_age`` or has been idle for ``max_idle``. One that is
    too old takes no new calls. A call uses the first connection with a free stream, so that later ones go idle. If all
    are full it gets a new one, up to ``limit``, and then queues on the least loaded.
    """
    old = {number for number, one in enumerate(connections) if now - one.created >= max_age}
    close = tuple(
        number
        for number, one in enumerate(connections)
        if not one.active and (number in old or (max_idle is not None and now - one.last_used >= max_idle))
    )
    if not call:
        return Plan(close)
    # Expired connections do not count toward the limit, or a long-lived stream could block their replacement.
    usable = [number for number in range(len(connections)) if number not in old and number not in close]
    for number in usable:
        if connections[number].active < connections[number].capacity:
            return Plan(close, number)
    if len(usable) < limit:
        return Plan(close, len(connections))
    return Plan(close, min(usable, key=lambda number: connections[number].active))
