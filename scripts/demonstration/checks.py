"""Assertions and timeouts that fail the demo."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager

import anyio

TIMEOUT = 60.0
"""Timeout of each wait, in seconds. It allows for a busy machine."""


class DemoError(Exception):
    """A step of the demo failed."""


def check(condition: bool, message: str) -> None:
    """Raise :class:`DemoError` unless ``condition`` holds."""
    if not condition:
        raise DemoError(message)


@contextmanager
def waiting_for(what: str) -> Iterator[None]:
    """Raise :class:`DemoError` if the block times out."""
    try:
        with anyio.fail_after(TIMEOUT):
            yield
    except TimeoutError:
        raise DemoError(f"timed out after {TIMEOUT:.0f} s waiting for {what}") from None
