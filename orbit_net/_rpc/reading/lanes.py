"""The order in which the expensive messages of one event loop are decoded.

Decoding many at once would finish none sooner, and hold the memory of all. So a *lane* decodes one message at a time.
Its waiting messages take turns by peer address, and by connection within one address. There is a lane for each class of
sizes, so that 200 kB of rows do not wait for another client's 4 MB.
"""

from __future__ import annotations

from bisect import bisect
from collections import deque
from typing import TYPE_CHECKING, Final, Literal, NamedTuple

import anyio
import anyio.lowlevel

if TYPE_CHECKING:
    from orbit_net._rpc.reading.slices import SlicedDecoding

_SIZES: Final = (262_144, 2_097_152)
"""The bytes from which a message is in the next class. Each lane that is busy adds one slice to a pass of the loop."""


class Sender(NamedTuple):
    """The origin of a message. Each ``kind`` has its own lanes, so clients cannot delay the process's own calls."""

    kind: Literal["request", "essential request", "response"]
    host: str
    connection: object


class Lane:
    """A lock whose waiters take turns by sender.

    Attributes:
        last: The latest decoding. It may outlive its turn, in code that cannot be interrupted.
    """

    def __init__(self) -> None:
        self.last: SlicedDecoding | None = None
        self._is_taken = False
        self._waiting: dict[str, dict[object, deque[anyio.Event]]] = {}

    async def acquire(self, sender: Sender) -> None:
        """Wait for a turn. Does not yield if the lane is free."""
        if not self._is_taken:
            self._is_taken = True
            return
        turn = anyio.Event()
        self._waiting.setdefault(sender.host, {}).setdefault(sender.connection, deque()).append(turn)
        try:
            await turn.wait()
        except BaseException:
            if turn.is_set():
                self.release()
            else:
                self._remove(sender.host, sender.connection, turn)
            raise

    def release(self) -> None:
        """End a turn, and give the next one to the first sender, which then moves to the back."""
        if not self._waiting:
            self._is_taken = False
            return
        host, connections = next(iter(self._waiting.items()))
        connection, turns = next(iter(connections.items()))
        self._waiting[host] = self._waiting.pop(host)
        connections[connection] = connections.pop(connection)
        turn = turns[0]
        self._remove(host, connection, turn)
        turn.set()

    def _remove(self, host: str, connection: object, turn: anyio.Event) -> None:
        connections = self._waiting[host]
        connections[connection].remove(turn)
        if not connections[connection]:
            del connections[connection]
        if not connections:
            del self._waiting[host]


_lanes: Final = anyio.lowlevel.RunVar[dict[tuple[str, int], Lane]]("orbit_net_lanes")


def lane_for(sender: Sender, size: int) -> Lane:
    """Return the running event loop's lane for a message of ``size`` bytes, uncompressed."""
    lanes = _lanes.get(None)
    if lanes is None:
        _lanes.set(lanes := {})
    key = sender.kind, bisect(_SIZES, size)
    if key not in lanes:
        lanes[key] = Lane()
    return lanes[key]
