"""The retry, hedging and retry throttling policies of a service config (gRFC A6)."""

from __future__ import annotations

from collections.abc import Iterable
from dataclasses import dataclass
from typing import TYPE_CHECKING, Any, cast

from orbit_net._base.public import set_module
from orbit_net._base.validation import Seconds, invalid_argument, number, seconds, settle, whole
from orbit_net._rpc.client.settings import MAX_ATTEMPTS
from orbit_net.status import Status

if TYPE_CHECKING:
    from datetime import timedelta


@set_module("orbit_net.client")
@dataclass(frozen=True, slots=True, kw_only=True)
class RetryPolicy:
    """A retry policy (gRFC A6). There are no defaults: only the method's owner knows whether retrying is safe.

    The n-th retry waits ``min(initial_backoff * backoff_multiplier ** (n - 1), max_backoff)``, with ±20 % jitter.

    Args:
        max_attempts: Attempts including the first; at least 2. Capped by ``RetrySettings.max_attempts`` (default 5).
        initial_backoff: The first delay, in seconds or as a timedelta.
        max_backoff: The longest delay, in seconds or as a timedelta.
        backoff_multiplier: The factor by which the delay grows.
        retryable_status_codes: The statuses that are retried.
    """

    max_attempts: int
    initial_backoff: float | timedelta
    max_backoff: float | timedelta
    backoff_multiplier: float
    retryable_status_codes: frozenset[Status]

    def __post_init__(self) -> None:
        whole("RetryPolicy.max_attempts", self.max_attempts, 2)
        settle(self, "initial_backoff", "max_backoff")
        number("RetryPolicy.backoff_multiplier", self.backoff_multiplier, 0, above=True)
        codes = _statuses("RetryPolicy.retryable_status_codes", self.retryable_status_codes, least=1)
        object.__setattr__(self, "retryable_status_codes", codes)

    @property
    def backoffs(self) -> tuple[float, float]:
        """``initial_backoff`` and ``max_backoff`` in seconds."""
        return cast("tuple[float, float]", (self.initial_backoff, self.max_backoff))

    @property
    def attempts(self) -> int:
        """The effective number of attempts with default channel settings: ``max_attempts``, capped at 5."""
        return min(self.max_attempts, MAX_ATTEMPTS)


@set_module("orbit_net.client")
@dataclass(frozen=True, slots=True, kw_only=True)
class HedgingPolicy:
    """A hedging policy (gRFC A6): send further attempts without waiting for earlier ones to fail.

    The first response wins, and the other attempts are cancelled. The server may still execute them, so hedge only
    idempotent methods.

    Args:
        max_attempts: Attempts including the first; at least 2, and capped at 5.
        hedging_delay: Time between attempts, in seconds or as a timedelta. 0 sends them all together.
        non_fatal_status_codes: Statuses that start the next attempt immediately. Any other failure ends the call.
    """

    max_attempts: int
    hedging_delay: Seconds = seconds(0.0)
    non_fatal_status_codes: frozenset[Status] = frozenset()

    def __post_init__(self) -> None:
        whole("HedgingPolicy.max_attempts", self.max_attempts, 2)
        settle(self, "hedging_delay", zero=True)
        codes = _statuses("HedgingPolicy.non_fatal_status_codes", self.non_fatal_status_codes, least=0)
        object.__setattr__(self, "non_fatal_status_codes", codes)

    @property
    def attempts(self) -> int:
        """The effective number of attempts: ``max_attempts``, capped at 5."""
        return min(self.max_attempts, MAX_ATTEMPTS)


@set_module("orbit_net.client")
@dataclass(frozen=True, slots=True, kw_only=True)
class RetryThrottling:
    """A per-channel token bucket that stops retries and hedges while too many calls fail (gRFC A6).

    Each retryable or non-fatal failure costs one token, and each success returns ``token_ratio`` (truncated to three
    decimals). Retries and hedges are allowed while more than half of ``max_tokens`` (1 to 1,000) remain.
    """

    max_tokens: int
    token_ratio: float

    def __post_init__(self) -> None:
        whole("RetryThrottling.max_tokens", self.max_tokens, 1, 1_000)
        number("RetryThrottling.token_ratio", self.token_ratio, 0, above=True)


def _statuses(name: str, given: Any, *, least: int) -> frozenset[Status]:
    codes: frozenset[Any] = frozenset(given) if isinstance(given, Iterable) else frozenset((None,))
    if len(codes) < least or not all(isinstance(code, Status) and code is not Status.OK for code in codes):
        raise invalid_argument(name, given, "statuses other than OK")
    return codes
