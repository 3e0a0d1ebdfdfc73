"""Run a script with an adjustable wall clock: ``year_ahead.py SCRIPT ARGUMENT…``.

SIGUSR1 moves the process's clock a year ahead, and SIGUSR2 restores it.
"""

from __future__ import annotations

import runpy
import signal
import sys
import time
from typing import Final

_YEAR: Final = 365 * 86_400.0


class Clock:
    """A replacement for :func:`time.time`."""

    def __init__(self) -> None:
        self.ahead = 0.0
        self._real = time.time

    def __call__(self) -> float:
        return self._real() + self.ahead

    def set(self, number: int, frame: object) -> None:
        """Handle SIGUSR1 and SIGUSR2."""
        self.ahead = _YEAR if number == signal.SIGUSR1 else 0.0


if __name__ == "__main__":
    clock = Clock()
    time.time = clock  # before any module imports it
    signal.signal(signal.SIGUSR1, clock.set)
    signal.signal(signal.SIGUSR2, clock.set)
    del sys.argv[0]
    runpy.run_path(sys.argv[0], run_name="__main__")
