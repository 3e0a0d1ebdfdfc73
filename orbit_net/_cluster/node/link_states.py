"""The connectivity and circuit breaker states of this process's outgoing connections, by target, for status reports."""

from __future__ import annotations

from collections import Counter
from typing import Final

from orbit_net._base.lru import BoundedDict
from orbit_net.observe import BreakerStateChanged, Observation, SubchannelChanged, observe

_MAX_TARGETS: Final = 1_000
"""The maximum number of targets that are tracked."""
_BEST_FIRST: Final = ("ready", "connecting", "transient failure", "idle")


class LinkStates:
    """Tracks the connectivity events of :mod:`orbit_net.observe` while it is open."""

    def __init__(self) -> None:
        self.breakers: BoundedDict[str, str] = BoundedDict(_MAX_TARGETS)
        """The state of each circuit breaker that has ever changed state."""
        self._states: BoundedDict[str, Counter[str]] = BoundedDict(_MAX_TARGETS)
        self._observations: list[Observation] = []

    def open(self) -> None:
        """Start observing."""
        self._observations = [observe(self._note, SubchannelChanged), observe(self._move, BreakerStateChanged)]

    def close(self) -> None:
        """Stop observing. Idempotent."""
        while self._observations:
            self._observations.pop().close()

    def _note(self, event: SubchannelChanged) -> None:
        states = self._states.get(event.target)
        if states is None:
            states = self._states[event.target] = Counter()
        # Each connection to a target has its own state. No event reports the initial one.
        if states[event.before]:
            states[event.before] -= 1
        if event.after != "shutdown":
            states[event.after] += 1

    def _move(self, event: BreakerStateChanged) -> None:
        self.breakers[event.target] = event.after

    def of(self, target: str) -> str:
        """Return the best state of the connections to a target. Without any it is ``idle``: the next call connects."""
        states = self._states.get(target) or Counter()
        return next((state for state in _BEST_FIRST if states[state]), "idle")

    def __repr__(self) -> str:
        return f"<LinkStates of {len(self._states)} targets>"
