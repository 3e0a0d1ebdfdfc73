"""Decides whether it is the requests that fill a nearly full process, or the application's own memory.

Requests fill the process if they hold more than the *ceiling*. That is the default budget, or 80% of the memory that
the application leaves if that is less. So beside a model that takes 91%, requests may take another 7.2%.

If the application grows, the ceiling falls, but it stays a little above what the requests already hold. So only the
requests' own growth can take them over it.

A handler that has dropped a message may have kept a part, such as its ``bytes`` field. That cannot be seen. Dropped
messages therefore count only as far as the process grew, for no other known reason, while their total grew. That growth
counts for their calls while they are open, up to the size of each call's last request.
"""

from __future__ import annotations

from typing import Final

_FILLED: Final = 0.8
"""The share that requests may take of what the application leaves. The rest covers errors of the estimate."""


class Ceiling:
    """The ceiling of one server, at most ``highest``. It falls no nearer than ``margin`` to what requests hold.

    Attributes:
        size: The ceiling in bytes.
        held: The bytes that requests held at the last update.
    """

    def __init__(self, highest: int, margin: int) -> None:
        self.size = highest
        self.held = 0
        self._highest = highest
        self._margin = margin
        self._kept = 0
        self._dropped = 0
        self._available = 0

    @property
    def kept_share(self) -> float:
        """The share of dropped messages that handlers seem to have kept."""
        return self._kept / max(1, self._dropped)

    def update(self, *, held: int, dropped: int, free: int) -> None:
        """Take in a survey: the bytes that calls hold, those of their dropped messages, and the free ones."""
        available = held + free
        other_growth = max(0, self._available - available)
        self._kept = max(0, self._kept + min(dropped - self._dropped, other_growth))
        self._dropped = dropped
        self._available = available
        held += self._kept
        lowest = min(self.size, held + self._margin)
        self.size = min(self._highest, max(lowest, int((held + free) * _FILLED)))
        self.held = held
