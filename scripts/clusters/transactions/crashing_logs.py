"""Transaction logs that kill their process with SIGKILL at a chosen crash point."""

from __future__ import annotations

import os
import signal
from collections.abc import Sequence
from typing import Any

from orbit_net._transports.transactions.core.records import Applied, Decided, Voted
from orbit_net.transactions import DiskLog, DiskVoteLog

MOMENTS = ("before the decision", "after the decision", "after the vote", "before the commit", "after the commit")
"""A coordinator with all votes, its decision not written, or written and not said; a participant whose yes is written
and not said, that has heard of the commit and not written it, or whose new state is written and not acknowledged."""


class CrashPoint:
    """Kills the process at an armed crash point."""

    def __init__(self) -> None:
        self.moment = ""

    def arm(self, moment: str) -> None:
        """Crash the next time that ``moment`` is reached."""
        assert moment in MOMENTS, moment
        self.moment = moment

    def burn(self, moment: str, kind: type, records: Sequence[Any]) -> None:
        """Crash if this point is armed."""
        if self.moment == moment and any(isinstance(record, kind) for record in records):
            os.kill(os.getpid(), signal.SIGKILL)


class CrashingLog(DiskLog):
    """A decision log with crash points."""

    def __init__(self, path: str, fuse: CrashPoint) -> None:
        super().__init__(path)
        self._fuse = fuse

    def write(self, records: Sequence[Any]) -> None:
        self._fuse.burn("before the decision", Decided, records)
        super().write(records)
        self._fuse.burn("after the decision", Decided, records)


class CrashingVoteLog(DiskVoteLog):
    """A vote log with crash points."""

    def __init__(self, path: str, fuse: CrashPoint) -> None:
        super().__init__(path)
        self._fuse = fuse

    def write(self, records: Sequence[Any]) -> None:
        self._fuse.burn("before the commit", Applied, records)
        super().write(records)
        self._fuse.burn("after the vote", Voted, records)
        self._fuse.burn("after the commit", Applied, records)
