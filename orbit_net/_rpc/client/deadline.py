"""When a call has to be over, of all who have a say in it."""

from __future__ import annotations

from typing import TYPE_CHECKING

from orbit_net._base.validation import Timeout, remaining, timeout_of

if TYPE_CHECKING:
    from grpclib.metadata import Deadline


def earliest(now: float, until: float | None, timeout: Timeout, deadline: Deadline | None = None) -> float | None:
    """Return the first of ``until``, ``timeout`` seconds from ``now``, and ``deadline``, in the event loop's time."""
    if timeout is not None:
        # Each call with a timeout comes here, most with a float. The one float that has to be refused is not itself:
        # NaN.
        if type(timeout) is not float or timeout != timeout:
            timeout = timeout_of(timeout)
        if until is None or now + timeout < until:
            until = now + timeout
    if deadline is not None:
        end = now + remaining(deadline)
        if until is None or end < until:
            until = end
    return until
