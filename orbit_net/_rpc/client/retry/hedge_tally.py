"""What hedging has cost, counted for a call and for its channel."""

from __future__ import annotations

from orbit_net._base.public import set_module


@set_module("orbit_net.client")
class HedgeTally:
    """What has become of the attempts beside the ones that won, of one call or of a channel.

    ``hedges`` were sent after first attempts. ``cancelled`` attempts lost while they were under way: their servers were
    told to stop. ``duplicates`` are the losers, among them or not, that are known to have succeeded all the same: their
    calls ran to completion more than once. One that was cancelled in time never shows up there; one whose answer was
    under way does as soon as that arrives, even if its call is over.
    """

    __slots__ = ("_whole", "cancelled", "duplicates", "hedges")

    def __init__(self, whole: HedgeTally | None = None) -> None:
        self.hedges = 0
        self.cancelled = 0
        self.duplicates = 0
        self._whole = whole

    def add(self, *, hedges: int = 0, cancelled: int = 0, duplicates: int = 0) -> None:
        """Count for the call, and for its channel."""
        self.hedges += hedges
        self.cancelled += cancelled
        self.duplicates += duplicates
        if self._whole is not None:
            self._whole.add(hedges=hedges, cancelled=cancelled, duplicates=duplicates)

    def __repr__(self) -> str:
        return f"<HedgeTally {self.hedges} hedges, {self.cancelled} cancelled, {self.duplicates} duplicates>"
