"""The progress of a long command."""

import sys
from typing import Self

from orbit_net._base.log.escape import printable


class Progress:
    """A line on standard error that counts bytes or actors, if that is a terminal."""

    def __init__(self, action: str) -> None:
        self._action = printable(action)

    def __enter__(self) -> Self:
        self._show(self._action)
        return self

    def __exit__(self, *details: object) -> None:
        self._show("\n")

    def update(self, size: int) -> None:
        """Show the number of bytes so far."""
        self._show(f"\r{self._action}: {size / 1e6:.1f} MB")

    def count(self, done: int, total: int | None = None) -> None:
        """Show the number of actors so far."""
        of_total = "" if total is None else f" of {total}"
        self._show(f"\r{self._action}: {done}{of_total} actors")

    def _show(self, text: str) -> None:
        if sys.stderr.isatty():
            print(text, end="", file=sys.stderr, flush=True)
