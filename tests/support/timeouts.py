"""A retry helper for deadlines that must expire during an operation, which a busy machine may start too late."""

from __future__ import annotations

__all__ = ["HANG", "retry_until_started"]

HANG = 120.0
"""Seconds after which something hangs: a limit for that alone, on a machine that has other work, and no verdict."""


async def retry_until_started(call, begun, *, first=0.05):
    """Repeat ``call(timeout)``, which asserts that its deadline expires, until ``begun`` shows that it started.

    The timeout doubles with each attempt. The test's own timeout bounds the retries.
    """
    timeout = first
    await call(timeout)
    while not begun():
        timeout *= 2
        await call(timeout)
