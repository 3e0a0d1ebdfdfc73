"""The actors that clients have brought to life, and which of them make room for others."""

from __future__ import annotations

from collections import OrderedDict
from itertools import islice
from typing import TYPE_CHECKING, Final

if TYPE_CHECKING:
    from collections.abc import Callable

    from orbit_net._cluster.actors.activation import Activation


_SEEN: Final = 16
"""Actors that are looked at for one that is quiet: enough to find one, and no more work however many there are."""

_SPARE: Final = 8
"""When less than this part of a node's actors is free, the clients' quiet ones make room for everybody's."""


class Guests:
    """Counts them by client. Nobody may fill a node by calling one actor after the other.

    A client may have as many as there is room for others beside them. From then on its quiet ones go for its new ones,
    and with twice as many as there is room for it gets none. ``has_room`` says whether the node may have another one
    beside so many. What nodes ask for themselves is not counted.
    """

    def __init__(self, has_room: Callable[[int], bool]) -> None:
        self._has_room = has_room
        self._of: dict[str, OrderedDict[Activation, None]] = {}

    def admit(self, client: str | None, active: int) -> bool:
        """Whether an actor may be activated for a client, or a node (None), beside the ``active`` ones."""
        mine = self._of.get(client) if client is not None else None
        if mine is not None and not self._has_room(active + len(mine)):
            _dismiss(mine)
            return self._has_room(active + len(mine) // 2)
        if self._of and not self._has_room(active + active // _SPARE):
            _dismiss(max(self._of.values(), key=len))
        return True

    def enter(self, client: str, activation: Activation) -> None:
        """Count an actor that was activated for a client."""
        self._of.setdefault(client, OrderedDict())[activation] = None

    def leave(self, client: str, activation: Activation) -> None:
        """Count one less."""
        mine = self._of[client]
        del mine[activation]
        if not mine:
            del self._of[client]

    def count(self, client: str) -> int:
        """Return how many actors live because of a client."""
        return len(self._of.get(client, ()))

    def __repr__(self) -> str:
        return f"<Guests: {sum(map(len, self._of.values()))} actors of {len(self._of)} clients>"


def _dismiss(guests: OrderedDict[Activation, None]) -> None:
    """Deactivate the one of the oldest few that was not called for longest, if one of them is quiet."""
    seen = list(islice(guests, _SEEN))
    for activation in seen:
        guests.move_to_end(activation)  # others are looked at next time
    quiet = [(activation.quiet_since, index) for index, activation in enumerate(seen) if activation.is_quiet]
    if quiet:
        seen[min(quiet)[1]].close()
