"""A call's way to a stream: connecting, the deadline, failing, and beginning again."""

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
    from orbit_net._rpc.transport.timers import Timers
    from orbit_net.status import Status


def attempt_headers(timers: Timers, deadline: float | None, previous: int) -> Sequence[Field]:
    """Return the fields of an attempt that has to be over at ``deadline`` and that ``previous`` ones came before."""
    before = ((b"grpc-previous-rpc-attempts", b"%d" % previous),) if previous else ()
    if deadline is None:
        return before
    # One whose time has just passed is sent all the same: its timer ends it.
    return (b"grpc-timeout", encode_timeout(max(deadline - timers.now(), 1e-9))), *before


# Whether and when a failed call is tried again: pure policy, with chance as an argument.
#
# Source: gRFC A6. What is never sent twice is in :mod:`orbit_net._rpc.client.retry.budget`.

_JITTER: Final = 0.2
_NEVER: Final = -1.0


def backoff(policy: RetryPolicy, retry: int, random: Random) -> float:
    """Return the seconds to wait before the ``retry``-th retry (>= 1): ± 20 % around the policy's value."""
    delay, longest = policy.backoffs
    for _ in range(retry - 1):
        delay *= policy.backoff_multiplier  # not a power, which overflows
    return min(delay, longest) * random.uniform(1 - _JITTER, 1 + _JITTER)


def read_pushback(trailers: HeaderBlock | None) -> float | None:
    """Return the seconds that ``grpc-retry-pushback-ms`` asks for, below 0 for "do not retry", None without it.

    What is no number means "do not retry" too.
    """
    value = None if trailers is None else trailers.get(b"grpc-retry-pushback-ms")
    if value is None:
        return None
    digits = value.strip()
    # gRFC A6: a negative number, or none at all, is "do not retry". Twelve digits are 30 years; more is no delay that
    # anybody means, and int() of a very long text is slow.
    return int(digits) / 1_000 if digits.isdigit() and len(digits) <= 12 else _NEVER


class RetryState:
    """What the attempts of one call have used up.

    ``previous`` attempts are those that counted, which transparent ones do not. ``max_attempts`` is all that the
    channel allows, whatever the policy says.
    """

    __slots__ = ("_attempts", "_policy", "_since_pushback", "_throttle", "previous", "transparent")

    def __init__(self, policy: RetryPolicy | None, throttle: Throttle | None, max_attempts: int = MAX_ATTEMPTS) -> None:
        self._attempts = 1 if policy is None else min(policy.max_attempts, max_attempts)
        self.previous = 0
        self.transparent = False
        self._policy = policy
        self._throttle = throttle
        self._since_pushback = 0

    def take_transparent(self, *, unsent: bool) -> bool:
        """Whether a call that the server's application never saw is tried again at once.

        Always if it never left the client, and once if it reached the server's transport.
        """
        if unsent:
            return True
        used, self.transparent = self.transparent, True
        return not used

    def eligible(self, status: Status) -> bool:
        """Whether the policy would try again after ``status``, tokens and pushback aside."""
        policy = self._policy
        return policy is not None and status in policy.retryable_status_codes and self.previous + 1 < self._attempts

    def delay(self, status: Status, pushback: float | None, random: Random) -> float | None:
        """Count a failure, and return the seconds until the next attempt, or None when there is none."""
        policy, throttle = self._policy, self._throttle
        refused = pushback is not None and pushback < 0
        retryable = policy is not None and status in policy.retryable_status_codes
        if throttle is not None and (retryable or refused):
            # Counted whether or not there is another attempt (gRFC A6): a failure that used up the
            # last one says as much of the server. Before it is asked whether it is open, so the
            # failure that halves the tokens is not tried again.
            throttle.failed()
        if refused or policy is None or not self.eligible(status) or (throttle is not None and not throttle.open):
            return None
        self.previous += 1
        if pushback is not None:
            # gRFC A6: a server that says when takes over, and the backoff begins anew behind it.
            #
            #     UNAVAILABLE                   retry after about initial_backoff
            #     UNAVAILABLE                   … times the multiplier
            #     UNAVAILABLE, pushback 2000    after 2 s, exactly
            #     UNAVAILABLE                   after about initial_backoff again
            self._since_pushback = 0
            return pushback
        self._since_pushback += 1
        return backoff(policy, self._since_pushback, random)
