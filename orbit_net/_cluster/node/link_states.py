"""How the connections of this process to others are, by their targets."""

from __future__ import annotations

from collections import Counter
from typing import Final

from orbit_net._base.lru import BoundedDict
from orbit_net.observe import BreakerMoved, Observation, SubchannelChanged, observe

_MOST: Final = 1_000
"""Targets that are remembered."""
_BEST_FIRST: Final = ("ready", "connecting", "transient failure", "idle")


class LinkStates:
    """Remembers what :mod:`orbit_net.observe` tells of connections while it is open."""

    def __init__(self) -> None:
        self.breakers: BoundedDict[str, str] = BoundedDict(_MOST)
        """The states of the circuit breakers that have ever moved."""
        self._states: BoundedDict[str, Counter[str]] = BoundedDict(_MOST)
        self._observations: list[Observation] = []

    def open(self) -> None:
        """Begin."""
        self._observations = [observe(self._note, SubchannelChanged), observe(self._move, BreakerMoved)]

    def close(self) -> None:
        """End; may be called more than once."""
        while self._observations:
            self._observations.pop().close()

    def _note(self, event: SubchannelChanged) -> None:
        states = self._states.get(event.target)
        if states is None:
            states = self._states[event.target] = Counter()
        # Several connections to one target each have a state; nobody tells of the one that they begin in.
        if states[event.before]:
            states[event.before] -= 1
        if event.after != "shutdown":
            states[event.after] += 1

    def _move(self, event: BreakerMoved) -> None:
        self.breakers[event.target] = event.after

    def of(self, target: str) -> str:
        """Return the best state of the connections to a target; ``shutdown`` where there is none any more."""
        states = self._states.get(target)
        if states is None:
            return "idle"
        return next((state for state in _BEST_FIRST if states[state]), "shutdown")

    def __repr__(self) -> str:
        return f"<LinkStates of {len(self._states)} targets>"
