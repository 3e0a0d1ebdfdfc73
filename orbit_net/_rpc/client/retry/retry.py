"""The retry policy applied to one call: whether to retry, and after what delay (gRFC A6). Does no I/O.

A *transparent retry* needs no retry policy, because the call has provably reached no handler:

===============================================  ========  ==========================================
The call…                                        Retries   gRFC A6 specifies
===============================================  ========  ==========================================
never left the client                            up to 20  no limit
got REFUSED_STREAM, or was excluded by a GOAWAY  up to 5   one, which is too few when a proxy reloads
===============================================  ========  ==========================================

The first transparent retry is immediate, and the next three wait about 10, 30 and 90 ms. Each later one waits about
250 ms.

Transparent retries stop when their number reaches the limit above, or when the next delay would outlast the deadline.
The attempt then fails with UNAVAILABLE, and the call's retry policy, if it has one, decides whether to try again.

If the single request message of a call is too large for the retry buffer, the call still gets transparent retries, but
no retries under its retry policy. That does not hold for hedged calls, which follow the buffer limits as gRFC A6
specifies.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

from orbit_net._rpc.client.settings import MAX_ATTEMPTS
from orbit_net._rpc.http2.grpc_timeout import encode_timeout

if TYPE_CHECKING:
    from collections.abc import Sequence
    from random import Random

    from orbit_net._rpc.client.config.retry_policy import RetryPolicy
    from orbit_net._rpc.client.retry.budget import Throttle
    from orbit_net._rpc.http2 import HeaderBlock
    from orbit_net._rpc.http2.header_block import Field
    from orbit_net._rpc.transport.stream import Failure
    from orbit_net._rpc.transport.timers import Timers
    from orbit_net.status import Status


def attempt_headers(timers: Timers, deadline: float | None, previous: int) -> Sequence[Field]:
    """Return the ``grpc-timeout`` and ``grpc-previous-rpc-attempts`` headers of an attempt, where they apply."""
    before = ((b"grpc-previous-rpc-attempts", b"%d" % previous),) if previous else ()
    if deadline is None:
        return before
    # If the deadline has just passed, send the attempt anyway: the timer ends it.
    return (b"grpc-timeout", encode_timeout(max(deadline - timers.now(), 1e-9))), *before


_JITTER: Final = 0.2
_NEVER: Final = -1.0
_MAX_REFUSED: Final = 5
"""Transparent retries of a call that reached the server's transport. gRFC A6 allows one, but a proxy that reloads can
refuse a call on two connections in a row."""
_MAX_UNSENT: Final = 20
"""Transparent retries of a call that never left the client. gRFC A6 has no limit, so a call without a deadline would
never end if the server dropped each new connection."""
_TRANSPARENT_DELAYS: Final = (0.0, 0.01, 0.03, 0.09, 0.25)
"""Seconds before each transparent retry of one kind. The last value repeats."""


def backoff(policy: RetryPolicy, retry: int, random: Random) -> float:
    """Return the seconds to wait before the ``retry``-th retry (>= 1): ± 20 % around the policy's value."""
    delay, longest = policy.backoffs
    for _ in range(retry - 1):
        delay *= policy.backoff_multiplier  # a power could overflow
    return min(delay, longest) * random.uniform(1 - _JITTER, 1 + _JITTER)


def read_pushback(trailers: HeaderBlock | None) -> float | None:
    """Return ``grpc-retry-pushback-ms`` in seconds; negative means "do not retry", None that it is absent."""
    value = None if trailers is None else trailers.get(b"grpc-retry-pushback-ms")
    if value is None:
        return None
    digits = value.strip()
    # A negative or malformed value means "do not retry" (gRFC A6). Twelve digits are 30 years, and int() is slow on
    # very long input.
    return int(digits) / 1_000 if digits.isdigit() and len(digits) <= 12 else _NEVER


class RetryState:
    """The retry bookkeeping of one call.

    ``previous`` counts earlier attempts, excluding transparent retries. ``max_attempts`` is the channel's cap on the
    policy.
    """

    __slots__ = ("_attempts", "_policy", "_refused", "_since_pushback", "_throttle", "_unsent", "previous")

    def __init__(self, policy: RetryPolicy | None, throttle: Throttle | None, max_attempts: int = MAX_ATTEMPTS) -> None:
        self._attempts = 1 if policy is None else min(policy.max_attempts, max_attempts)
        self.previous = 0
        self._refused = self._unsent = 0
        self._policy = policy
        self._throttle = throttle
        self._since_pushback = 0

    def transparent_delay(self, failure: Failure, now: float, deadline: float | None, random: Random) -> float | None:
        """Count a transparent retry after ``failure``, and return the seconds until it starts.

        Return None if the server may have processed the attempt, no such retry is left, or it would miss ``deadline``.
        """
        used, limit = (self._unsent, _MAX_UNSENT) if failure.unsent else (self._refused, _MAX_REFUSED)
        if not failure.unprocessed or used == limit:
            return None
        delay = _TRANSPARENT_DELAYS[min(used, len(_TRANSPARENT_DELAYS) - 1)]
        if delay:
            delay *= random.uniform(1 - _JITTER, 1 + _JITTER)
            if deadline is not None and now + delay >= deadline:
                return None
        if failure.unsent:
            self._unsent += 1
        else:
            self._refused += 1
        return delay

    def eligible(self, status: Status) -> bool:
        """Return whether the policy allows a retry after ``status``, ignoring the throttle and pushback."""
        policy = self._policy
        return policy is not None and status in policy.retryable_status_codes and self.previous + 1 < self._attempts

    def delay(self, status: Status, pushback: float | None, random: Random) -> float | None:
        """Count a failure, and return the seconds until the next attempt, or None when there is none."""
        policy, throttle = self._policy, self._throttle
        refused = pushback is not None and pushback < 0
        retryable = policy is not None and status in policy.retryable_status_codes
        if throttle is not None and (retryable or refused):
            # Count the failure even if no attempt is left, and before checking the throttle: the failure that reaches
            # the threshold is not retried (gRFC A6).
            throttle.failed()
        if refused or policy is None or not self.eligible(status) or (throttle is not None and not throttle.open):
            return None
        self.previous += 1
        if pushback is not None:
            # Pushback replaces this delay and resets the exponential backoff (gRFC A6).
            self._since_pushback = 0
            return pushback
        self._since_pushback += 1
        return backoff(policy, self._since_pushback, random)
